//! The steps of a change: begin, finish, undo (N6, N8, N15).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::acceptors::Acceptors;
use super::error::ChangeError;
use super::plan::Plan;
use super::survey::{Survey, quorum_of};
use super::{ballot, prefixes, transfer};
use crate::options::check_addresses;
use crate::protocol::set::agreed_view::{AgreedView, List};

/// The wait for leases is this much longer, for clocks that tick at different rates.
const RATE_MARGIN: f64 = 1.02;

/// Changes the set of nodes. Returned by [`RedlockBuilder::proposer`](crate::RedlockBuilder::proposer).
///
/// A step that lacks a quorum is repeated for the builder's connect timeout. The user needs the right `+scan`.
///
/// # Cancel safety
/// Each call may be dropped, and the process may be killed. Locks go on, and any proposer can finish or undo the change.
pub struct Proposer {
    acceptors: Acceptors,
    pins: Option<bool>,
    on_step: Box<dyn Fn(Step) + Send + Sync>,
}

/// The progress of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// The proposer waits this long, until old keys have expired on nodes that join again.
    WaitsForLeftovers(Duration),
    /// The proposer waits this long, until nodes are past their restart guard.
    WaitsForGuard(Duration),
    /// This view was decided.
    Decided(Arc<AgreedView>),
    /// The proposer reads the old nodes' counters, and copies the marks of periods.
    Transfers,
    /// The proposer waits this long, until each earlier lease has ended or is on the new nodes.
    WaitsForLeases(Duration),
}

impl Proposer {
    pub(crate) fn new(acceptors: Acceptors) -> Proposer {
        Proposer {
            acceptors,
            pins: None,
            on_step: Box::new(drop),
        }
    }

    /// Sets whether the new list is [pinned](AgreedView::is_pinned). Default: as the old list.
    #[must_use]
    pub fn pin(mut self, on: bool) -> Self {
        self.pins = Some(on);
        self
    }

    /// Lets a change, a finish or an undo go on without a quorum of the old nodes, and in spite of [`ChangeError::ClocksBehind`].
    /// A forced change also replaces one that is stuck, and takes nodes that have left another set. Off by default.
    /// [`Survey::way_out`] tells which step is needed.
    ///
    /// **Only for nodes that are lost for good**, old or new. If they still serve a client, or return with their data, a lock can
    /// have two holders. Tokens rise only if the remaining nodes' clocks are not behind those of the lost ones. Marks of periods
    /// are copied from every node that answers; the others are lost.
    #[must_use]
    pub fn force(mut self, on: bool) -> Self {
        self.acceptors.is_forced = on;
        self
    }

    /// Sets a function that is told of each step.
    #[must_use]
    pub fn on_step(mut self, report: impl Fn(Step) + Send + Sync + 'static) -> Self {
        self.on_step = Box::new(report);
        self
    }

    /// Reads the latest view, and the state of its nodes. Creates a node's record if there is none.
    pub async fn survey(&mut self) -> Survey {
        self.acceptors.survey(&[]).await
    }

    /// Checks a change to the nodes with these [addresses](crate::NodeConfig::name). Changes nothing, but starts the restart guard
    /// of new nodes.
    ///
    /// # Errors
    /// [`ChangeError`] if the change cannot begin. A change to the same nodes that is under way is no error.
    pub async fn plan(
        &mut self,
        target: impl IntoIterator<Item: Into<Arc<str>>>,
    ) -> Result<Plan, ChangeError> {
        let target: Vec<Arc<str>> = target.into_iter().map(Into::into).collect();
        check_addresses(&target)?;
        let survey = self.acceptors.survey(&target).await;
        let is_pinned = self.pins.unwrap_or(survey.view.destination().is_pinned);
        let mut plan = Plan::new(survey, target, is_pinned)?;
        if !plan.survey.view.members.has_addresses(&plan.target) {
            (plan.other_prefixes, plan.unsearched) = prefixes::search(&self.acceptors, &plan.survey).await;
        }
        Ok(plan)
    }

    /// Begins the change, unless it has begun, and finishes it. Returns the new view.
    ///
    /// # Errors
    /// Those of [`begin`](Self::begin) and [`finish`](Self::finish).
    pub async fn carry_out(&mut self, plan: &Plan) -> Result<Arc<AgreedView>, ChangeError> {
        let view = self.begin(plan).await?;
        self.finish_from(view).await
    }

    /// Begins the change, unless it has begun. Returns the joint view, or the final view if the change is finished.
    ///
    /// # Errors
    /// Those of [`plan`](Self::plan). [`ChangeError::OtherChange`] if another change was decided since the plan was made.
    pub async fn begin(&mut self, plan: &Plan) -> Result<Arc<AgreedView>, ChangeError> {
        // Not measured again: a client with an outdated list may keep registering on an added node.
        let left = plan.leftover_wait.saturating_sub(plan.made_at.elapsed());
        if !left.is_zero() {
            (self.on_step)(Step::WaitsForLeftovers(left));
            self.acceptors.sleep(left).await;
        }
        let mut give_up = None;
        while let Err(error) = self.try_begin(plan).await {
            self.pause(error, &mut give_up).await?;
        }
        let view = self.resume().await?;
        match plan.is_destination_of(&view) {
            true => Ok(view),
            false => Err(ChangeError::OtherChange(view)),
        }
    }

    /// Finishes the change that is under way, if any. Waits for earlier leases in full, even if another proposer has waited already.
    /// Returns the latest view, which is joint if the next change has begun since.
    ///
    /// # Errors
    /// [`ChangeError::NoQuorum`], [`ChangeError::ClocksBehind`]; [`ChangeError::OtherChange`] if the change is undone meanwhile.
    pub async fn finish(&mut self) -> Result<Arc<AgreedView>, ChangeError> {
        let view = self.view_to_end().await?;
        self.finish_from(view).await
    }

    /// Returns to the old nodes at once, if a change is under way. Needs none of the new nodes. Returns the view afterwards.
    ///
    /// With [force](Self::force), it first copies the marks back and waits for leases: the new nodes may have been the set.
    ///
    /// # Errors
    /// [`ChangeError::NoQuorum`]; [`ChangeError::OtherChange`] if the finish was proposed before.
    pub async fn undo(&mut self) -> Result<Arc<AgreedView>, ChangeError> {
        let view = self.view_to_end().await?;
        let floor = match self.acceptors.may_force() {
            true => self.carry_over(&view, &view.members).await?,
            false => view.floor,
        };
        self.end(&view, &view.members, floor).await
    }

    /// Returns the latest view. Completes a begin that was only proposed.
    async fn view_to_end(&mut self) -> Result<Arc<AgreedView>, ChangeError> {
        let view = self.survey().await.view;
        match view.target {
            Some(_) => Ok(view),
            None => self.resume().await,
        }
    }

    async fn try_begin(&mut self, plan: &Plan) -> Result<(), ChangeError> {
        loop {
            let survey = self.acceptors.survey(&plan.target).await;
            if plan.has_begun() || survey.view.id != plan.survey.view.id {
                return Ok(());
            }
            let plan = Plan::new(survey, plan.target.clone(), plan.is_pinned)?;
            if plan.is_done() || plan.has_begun() {
                return Ok(());
            }
            if plan.guard_wait.is_zero() {
                return self.decide_begin(&plan).await;
            }
            (self.on_step)(Step::WaitsForGuard(plan.guard_wait));
            self.acceptors.sleep(plan.guard_wait.mul_f64(RATE_MARGIN)).await;
        }
    }

    async fn decide_begin(&mut self, plan: &Plan) -> Result<(), ChangeError> {
        let (before, mut joint) = (&plan.survey.view, plan.joint_view());
        // The abandoned target is in no later view, so its marks and leases are dealt with now.
        if plan.replaces_change {
            joint.floor = self.carry_over(before, joint.destination()).await?;
            if self.survey().await.view.id != before.id {
                return Ok(());
            }
        }
        self.decide(joint.into()).await
    }

    async fn finish_from(&mut self, joint: Arc<AgreedView>) -> Result<Arc<AgreedView>, ChangeError> {
        let floor = self.carry_over(&joint, joint.destination()).await?;
        self.end(&joint, joint.destination(), floor).await
    }

    /// Copies the marks to `list` and waits for earlier leases, unless the change of `joint` has ended. Returns the next floor.
    async fn carry_over(&mut self, joint: &Arc<AgreedView>, list: &List) -> Result<u64, ChangeError> {
        let (mut give_up, mut floor) = (None, joint.floor);
        while joint.target.is_some() && self.resume().await?.id == joint.id {
            if give_up.is_none() {
                (self.on_step)(Step::Transfers);
            }
            let survey = self.acceptors.install(joint.clone()).await;
            let refuses_since = Instant::now();
            match transfer::transfer(&self.acceptors, &survey, list).await {
                Err(error) => self.pause(error, &mut give_up).await?,
                Ok(largest) => {
                    floor = floor.max(largest);
                    let wait = survey
                        .longest_lease()
                        .mul_f64(RATE_MARGIN)
                        .saturating_sub(refuses_since.elapsed());
                    (self.on_step)(Step::WaitsForLeases(wait));
                    self.acceptors.sleep(wait).await;
                    break;
                }
            }
        }
        Ok(floor)
    }

    /// Ends the change of `joint` with one of its lists, unless it has ended.
    async fn end(
        &mut self,
        joint: &AgreedView,
        list: &List,
        floor: u64,
    ) -> Result<Arc<AgreedView>, ChangeError> {
        // Another survey might find a change that has begun since, and return it unfinished.
        if joint.target.is_none() {
            return Ok(joint.clone().into());
        }
        let mut give_up = None;
        while let Err(error) = self.try_end(joint, list, floor).await {
            self.pause(error, &mut give_up).await?;
        }
        let view = self.resume().await?;
        // Two pinned lists may differ only in their incarnations.
        let is_reached = match view.is_pinned() || list.is_pinned {
            true => view.members == *list,
            false => view.members.has_addresses(&list.addresses()),
        };
        match is_reached {
            true => Ok(view),
            false => Err(ChangeError::OtherChange(view)),
        }
    }

    async fn try_end(&mut self, joint: &AgreedView, list: &List, floor: u64) -> Result<(), ChangeError> {
        let survey = self.survey().await;
        if survey.view.id != joint.id {
            return Ok(());
        }
        if *list != joint.members {
            survey.check_ready(list)?;
        }
        self.decide(joint.next(list.clone(), None, floor, fastrand::u64(..)).into())
            .await
    }

    /// Completes the step of a proposer that has stopped half way. Returns the latest view, once a quorum of its members stores it.
    async fn resume(&mut self) -> Result<Arc<AgreedView>, ChangeError> {
        let mut give_up = None;
        while let Err(error) = self.try_resume().await {
            self.pause(error, &mut give_up).await?;
        }
        Ok(self.acceptors.view.clone())
    }

    async fn try_resume(&mut self) -> Result<(), ChangeError> {
        // Force ends a stuck change as the user says, whatever was proposed.
        let is_ended_by_force = |survey: &Survey| survey.view.target.is_some() && survey.needs_force();
        let survey = self.survey().await;
        if let Some(proposed) = survey.proposed().filter(|_| !is_ended_by_force(&survey)) {
            self.decide(proposed).await?;
        }
        let survey = self.acceptors.install(self.acceptors.view.clone()).await;
        if !is_ended_by_force(&survey) {
            quorum_of(&survey.view.members, |member| {
                survey.installed(survey.of(&member.address)?)
            })?;
        }
        Ok(())
    }

    /// Decides the successor of the current view, and installs it.
    async fn decide(&mut self, proposal: Arc<AgreedView>) -> Result<(), ChangeError> {
        let survey = self.acceptors.install(self.acceptors.view.clone()).await;
        let next = if survey.needs_force() {
            // The lost nodes may have decided a successor. Skipping its version supersedes it wherever it turns up.
            let floor = survey.proposed().map_or(0, |proposed| proposed.floor);
            let (members, target) = (proposal.members.clone(), proposal.target.clone());
            proposal.next(members, target, floor, fastrand::u64(..)).into()
        } else {
            if let Some(finish) = survey.proposed_finish() {
                // The target may have lost the marks. Ignore a failed copy: the ballot is bound to this finish.
                let _ = transfer::transfer(&self.acceptors, &survey, &finish.members).await;
            }
            ballot::decide(&self.acceptors, &survey, proposal).await?
        };
        self.acceptors.install(next.clone()).await;
        (self.on_step)(Step::Decided(next));
        Ok(())
    }

    /// Waits before a failed step is repeated. Fails if the error is permanent, or has lasted too long.
    async fn pause(&self, error: ChangeError, give_up: &mut Option<Instant>) -> Result<(), ChangeError> {
        let now = Instant::now();
        if !error.is_transient() || now >= *give_up.get_or_insert(now + self.acceptors.times.timeout) {
            return Err(error);
        }
        // Random, so that two proposers do not outbid each other for ever.
        self.acceptors
            .sleep(Duration::from_millis(fastrand::u64(50..250)))
            .await;
        Ok(())
    }
}

impl fmt::Debug for Proposer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposer")
            .field("view", &self.acceptors.view)
            .finish_non_exhaustive()
    }
}
