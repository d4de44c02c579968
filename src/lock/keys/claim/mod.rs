//! Claims: guards that delete the keys of one owner token, whatever happens to the task that set them (A6, L1, L2).
//!
//! | type | file | phase |
//! |---|---|---|
//! | [`Keys`] | `keys.rs` | names the keys and sends requests for them. On its own, it deletes nothing |
//! | [`PendingClaim`] | `pending.rs` | the acquire is in flight |
//! | [`Claim`] | `held.rs` | the lock is held |
//! | `Deletion` | `deletion.rs` | the keys are being deleted |

mod deletion;
mod held;
mod keys;
mod pending;

pub(crate) use deletion::ReleaseResult;
pub(crate) use held::Claim;
pub(crate) use keys::Keys;
pub(crate) use pending::PendingClaim;
