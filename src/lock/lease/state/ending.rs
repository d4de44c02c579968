//! How a lease ends, once: lost, released or dropped.

use std::time::Duration;

use super::{Ended, LeaseState, Phase, State};
use crate::error::{ExtendError, LossReason, Lost};
use crate::lock::keys::claim::Claim;
use crate::node::votes::Votes;
use crate::options::LockSettings;
use crate::protocol::ttl::{is_tight, ttl_for_hold, whole_seconds};
use crate::sys::mutex::lock;
use crate::sys::timer::sleep_until;
use crate::sys::{metrics, millis};

const LOG_TARGET: &str = "quorlock::lease::state::ending";

impl LeaseState {
    /// Ends the lease as lost if its deadline has passed (E3).
    pub(crate) fn expire_if_due(&self) {
        self.apply_clock_steps();
        let reason = {
            let state = self.state.borrow();
            if !matches!(state.phase, Phase::Held) || self.context.clock.now() < state.deadline {
                return;
            }
            self.expiry(&state)
        };
        self.end_as(reason);
    }

    /// Returns how the lease was lost, or will be lost at its deadline.
    pub(crate) fn loss(&self) -> Lost {
        let state = self.state.borrow();
        match &state.phase {
            Phase::Lost(lost) => lost.clone(),
            Phase::Held | Phase::Released => Lost {
                resource: self.resource.clone(),
                reason: self.expiry(&state),
            },
        }
    }

    /// Returns the reason for a loss at the deadline.
    fn expiry(&self, state: &State) -> LossReason {
        if self.cap().is_some_and(|cap| state.deadline >= cap) {
            return LossReason::MaxHold;
        }
        let (undisturbed, slept) = state.renewed;
        let slept = self.context.clock.slept().saturating_sub(slept);
        let awake = self.context.clock.now().checked_sub(slept);
        if state.deadline < undisturbed {
            let nodes = state
                .expiries
                .shortened(|node| state.nodes[node].clock_advanced());
            return LossReason::ClockPutForward {
                nodes: nodes.map(|node| state.nodes[node].name().clone()).collect(),
            };
        }
        if !slept.is_zero() && awake.is_some_and(|awake| awake < state.deadline) {
            return LossReason::Suspended { slept };
        }
        LossReason::Expired {
            last_failure: state.last_failure.clone(),
        }
    }

    /// Ends the lease as lost, unless it has ended already. Returns how it ended.
    pub(crate) fn end_as(&self, reason: LossReason) -> ExtendError {
        let lost = Lost {
            resource: self.resource.clone(),
            reason,
        };
        let span = self.span();
        if self.leave_held(Phase::Lost(lost.clone())) {
            let (resource, reason, held_ms) = (&*self.resource, lost.reason.kind(), self.held_ms());
            metrics::lost(self.settings().label, reason);
            span.in_scope(|| tracing::warn!(target: LOG_TARGET, resource, reason, held_ms, cause = %lost.reason, "lease lost"));
            if lost.reason == LossReason::MaxHold {
                drop(self.take_claim());
            }
            // After any other loss, the remaining keys keep the next holder out while the work stops (E6).
            let observer = self.claim().as_ref().and_then(|claim| claim.observer());
            if let Some(observer) = observer {
                observer.lost();
            }
        }
        self.how_it_ended()
    }

    /// Ends the lease for its owner, and hands over the claim on its keys. Dropping a claim deletes the keys.
    pub(crate) fn end(&self) -> Ended {
        self.expire_if_due();
        if self.leave_held(Phase::Released) {
            return self.take_claim().map_or(Ended::NoKeys, Ended::Held);
        }
        // If another task has just released the lease, the claim is that task's.
        if !matches!(self.state.borrow().phase, Phase::Lost(_)) {
            return Ended::NoKeys;
        }
        self.take_claim().map_or(Ended::NoKeys, Ended::Lost)
    }

    /// Records the votes with which nodes have denied the lease, if they prove that another client has taken the lock (E7).
    pub(crate) fn record_denial(&self, votes: &Votes) {
        if votes.show_rival() && self.now() < self.deadline() {
            self.state.send_if_modified(|state| {
                state.taken_over = Some(Box::new(votes.clone()));
                false
            });
        }
    }

    /// Returns the loss, if nodes have proved that another client has taken the lock (E7).
    pub(crate) fn taken_over(&self) -> Option<Lost> {
        let votes = self.state.borrow().taken_over.clone()?;
        Some(Lost {
            resource: self.resource.clone(),
            reason: LossReason::Gone(*votes),
        })
    }

    /// Records how long the owner has kept the lease, also beyond its loss. Warns once for a label if its TTL is too short for that.
    pub(crate) fn record_hold(&self) {
        let LockSettings {
            ttl,
            label,
            watchdog,
            held_from: Some(held_from),
            ..
        } = self.settings()
        else {
            return;
        };
        let now = self.now();
        let held = now.since(self.started + held_from);
        // Locks without a label have nothing in common.
        if let Some(label) = label {
            self.context.history().record_hold(label, held);
        }
        // Check the deadline, too: the owner may have extended the lease by hand.
        let was_tight =
            || is_tight(held, ttl) && is_tight(ttl.saturating_sub(self.deadline().since(now)), ttl);
        if !watchdog && was_tight() && self.context.history().mark_warned(label) {
            let (resource, held_ms, ttl_ms) = (&*self.resource, millis(held), millis(ttl));
            let advised = humantime::format_duration(whole_seconds(ttl_for_hold(held)));
            tracing::warn!(
                target: LOG_TARGET,
                resource,
                label,
                held_ms,
                ttl_ms,
                "held for most of its TTL or longer: use the watchdog, or a TTL of {advised}"
            );
        }
    }

    /// Ends the lease. Returns whether this call did; false if it had ended already.
    fn leave_held(&self, end: Phase) -> bool {
        lock(&self.lease_count).take();
        let has_ended = self.state.send_if_modified(|state| {
            let held = matches!(state.phase, Phase::Held);
            if held {
                state.phase = end;
            }
            held
        });
        if has_ended {
            metrics::hold_ended(self.settings().label, self.now().since(self.started));
        }
        has_ended
    }

    /// Takes the claim out. Its drop sends requests, so it must run outside the mutex.
    fn take_claim(&self) -> Option<Box<Claim>> {
        self.claim().take()
    }

    pub(super) fn how_it_ended(&self) -> ExtendError {
        match &self.state.borrow().phase {
            Phase::Lost(lost) => ExtendError::Lost(lost.clone()),
            Phase::Held | Phase::Released => ExtendError::Released,
        }
    }

    /// Waits until the lease is lost, or has no more than `lead` left. Never returns if it is released first.
    pub(crate) async fn lost_or_within(&self, lead: Duration) -> Lost {
        let mut changes = self.subscribe();
        loop {
            // First, so that no change after this is missed.
            let jumps = self.jumps().count();
            self.apply_clock_steps();
            let deadline = {
                let state = changes.borrow_and_update();
                match &state.phase {
                    Phase::Lost(lost) => return lost.clone(),
                    Phase::Released => None,
                    Phase::Held => Some(state.deadline),
                }
            };
            let Some(deadline) = deadline else {
                return std::future::pending().await;
            };
            let due = deadline.checked_sub(lead).unwrap_or(self.started);
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                // The timer has stood still, or the deadline has moved (R4).
                _ = self.jumps().after(jumps) => {}
                // By a timer, so also when no node answers (E3).
                () = sleep_until(&self.context.runtime, self.instant(due)) => {
                    self.expire_if_due();
                    let now = self.state.borrow();
                    // The lease may have been renewed, or ended, at the last moment.
                    if matches!(now.phase, Phase::Held) && now.deadline == deadline {
                        return Lost { resource: self.resource.clone(), reason: self.expiry(&now) };
                    }
                }
            }
        }
    }

    /// Waits until the lease is lost, released or dropped.
    pub(crate) async fn ended(&self) {
        let mut changes = self.subscribe();
        tokio::select! {
            _ = self.lost_or_within(Duration::ZERO) => {}
            _ = changes.wait_for(|state| matches!(state.phase, Phase::Released)) => {}
        }
    }
}
