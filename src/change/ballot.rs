//! One ballot of Paxos about the next view (N4).

use std::sync::Arc;

use super::acceptors::Acceptors;
use super::error::ChangeError;
use super::survey::Survey;
use crate::protocol::quorum::quorum;
use crate::protocol::set::acceptor::{Acceptor, possibly_decided};
use crate::protocol::set::agreed_view::AgreedView;

/// Returns the decided successor of the surveyed view: `proposal`, or a view that was proposed earlier.
pub(super) async fn decide(
    acceptors: &Acceptors,
    survey: &Survey,
    proposal: Arc<AgreedView>,
) -> Result<Arc<AgreedView>, ChangeError> {
    let view = &survey.view;
    let largest = survey
        .deciders()?
        .iter()
        .map(|reading| reading.acceptor.promised)
        .max();
    let ballot = largest.unwrap_or_default().next(fastrand::u64(..));

    let promises = acceptors
        .update(view.members(), |reading| reading.acceptor.promise(view, ballot))
        .await;
    let promised = agreeing(&promises, |acceptor| acceptor.promised == ballot)?;
    let next = possibly_decided(&promised, view.members.nodes.len()).unwrap_or(proposal);
    if !next.is_of_same_set(view) {
        return Err(ChangeError::OtherChange(next));
    }

    let accepts = acceptors
        .update(view.members(), |reading| {
            reading.acceptor.accept(view, ballot, &next)
        })
        .await;
    agreeing(&accepts, |acceptor| {
        acceptor.accepted == Some((ballot, next.clone()))
    })?;
    Ok(next)
}

/// Returns the acceptors that agree, if they are a quorum of the members.
fn agreeing(survey: &Survey, agrees: impl Fn(&Acceptor) -> bool) -> Result<Vec<&Acceptor>, ChangeError> {
    let acceptors = survey.deciders()?.into_iter().map(|reading| &reading.acceptor);
    let agreeing: Vec<_> = acceptors.filter(|acceptor| agrees(acceptor)).collect();
    match agreeing.len() >= quorum(survey.view.members.nodes.len()) {
        true => Ok(agreeing),
        false => Err(ChangeError::Outbid),
    }
}
