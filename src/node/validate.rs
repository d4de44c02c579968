//! Checks that a node's reply fits its request.

use super::request::{Action, Answer, Fencing, Reply};
use crate::protocol::fencing::credible;
use crate::protocol::node::fault::Fault;

/// Returns the reply, or a protocol fault if that kind of reply is impossible for the request.
pub(super) fn validate(reply: Reply, action: Action) -> Answer {
    let is_valid = match action {
        Action::Acquire { fencing, .. } => return validate_grant(reply, fencing),
        Action::Heal { fencing, .. } => return validate_grant(reply, fencing.map(|(fencing, _)| fencing)),
        Action::Raise { token } => match reply {
            Reply::Raised { counter } => counter >= token,
            reply => matches!(reply, Reply::Missing | Reply::Foreign),
        },
        Action::Extend { .. } => matches!(
            reply,
            Reply::Extended | Reply::Unchecked | Reply::Missing | Reply::Foreign
        ),
        Action::Announce(_) => matches!(reply, Reply::Announced),
        Action::Proclaim { .. } => matches!(reply, Reply::Announced | Reply::Missing | Reply::Foreign),
        Action::Release { .. } => matches!(reply, Reply::Released { .. } | Reply::Missing | Reply::Foreign),
        Action::Mark { .. } => matches!(reply, Reply::Mark { .. } | Reply::Missing | Reply::Foreign),
    };
    if is_valid {
        Ok(reply)
    } else {
        Err(unexpected(reply))
    }
}

fn validate_grant(reply: Reply, fencing: Option<Fencing>) -> Answer {
    match (reply, fencing) {
        (Reply::Held { .. }, _) | (Reply::Granted { counter: None }, None) => Ok(reply),
        (
            Reply::Granted {
                counter: Some(counter),
            },
            Some(fencing),
        ) => {
            if credible(counter, fencing.seed) {
                Ok(reply)
            } else {
                Err(Fault::protocol(format!(
                    "fencing counter {counter}: years ahead of the clock; \
                         `quorlock break --counter NAME` deletes it"
                )))
            }
        }
        // For example, a grant without the counter that was requested. Accepting it would create a lease without a fencing token.
        _ => Err(unexpected(reply)),
    }
}

fn unexpected(reply: Reply) -> Fault {
    Fault::protocol(format!("{reply:?} is not a valid reply to this request"))
}
