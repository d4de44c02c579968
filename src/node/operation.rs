//! Operations that have no [`Action`] of their own, and how each is sent to a node.
//!
//! `Action` is a public enum that user-written nodes match exhaustively, and the lock script is shared with released clients. Neither
//! can gain a case. So these operations are encoded as existing actions, and [`Operation::into_request`] is the only place that does it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::announcement::ControlMessage;
use super::owner::OwnerToken;
use super::queue::QueueChange;
use super::request::{Action, Request};
use crate::protocol::group::Share;

/// Longer than any TTL. A release that keeps the key for this long leaves its expiry unchanged.
const BEYOND_ANY_TTL: Duration = Duration::from_secs(366 * 24 * 3_600);

/// An operation on a lock's key that is not part of the public [`Action`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    /// Publish `message` to the lock's subscribers if `owner` holds the key. The key does not change (H5, B10).
    ///
    /// The reply is `Released` if `owner` holds the key, and `Missing` or `Foreign` otherwise.
    SendControlMessage {
        owner: OwnerToken,
        message: ControlMessage,
    },
    /// Add a waiting writer's reservation to the readers in the key, or extend it. New readers are refused while it lasts (B7).
    Reserve { owner: OwnerToken, ttl: Duration },
    /// Change nothing, but fail with [`Fault::OtherMemory`](super::Fault::OtherMemory) if the incarnation has changed since the
    /// last heartbeat (M1).
    CheckIncarnation,
    /// Change the queue of the lock's waiters, and wake whoever is next (W5, W6).
    ChangeQueue(QueueChange),
}

impl Operation {
    /// Encodes the operation as the request that a node receives.
    pub(crate) fn into_request(self, key: Arc<str>) -> Request {
        match self {
            // A release publishes its notice only if the owner matches, and never extends the key. With `keep_until` beyond the
            // key's expiry, publishing is its only effect.
            Operation::SendControlMessage { owner, message } => {
                let action = Action::Release {
                    counter: None,
                    notice: Some(message.notice()),
                    keep_until: Some(Instant::now() + BEYOND_ANY_TTL),
                };
                Request::new(key, owner, action)
            }
            // `Heal` (a repair) writes an entry without incrementing the fencing counter, so a reservation uses up no fencing
            // token.
            Operation::Reserve { owner, ttl } => Request {
                share: Some(Share::WaitingWriter),
                is_from_owner: true,
                overtakes: true,
                ..Request::new(key, owner, Action::Heal { ttl, fencing: None })
            },
            // This request only reads a completion mark, but the script first checks that the incarnation is unchanged. No client
            // uses owner token 0, and nothing is set.
            Operation::CheckIncarnation => Request::new(key, OwnerToken::from(0), Action::Mark { set: None }),
            // Like a release, this needs no vote. For a node that keeps no queue, it deletes a key that nobody has.
            Operation::ChangeQueue(change) => Request {
                queue: Some(change),
                ..Request::silent_deletion(key, OwnerToken::from(0), None)
            },
        }
    }
}
