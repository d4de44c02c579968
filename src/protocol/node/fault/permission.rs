//! [`Permission`]: what an ACL user lacks.

use std::sync::Arc;

/// Ends the message of a permission whose rule is unknown. The doctor's own findings omit it.
pub(crate) const REFERRAL_TO_DOCTOR: &str = "; `quorlock doctor` names the rule";

/// An ACL permission that a server has denied. An error reply does not tell the key prefix, so the variants
/// for keys and channels have no rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Permission {
    /// These ACL rules, such as `+get`.
    #[error("{0}")]
    Rules(Arc<str>),
    /// Access to the keys under the key prefix.
    #[error("access to the keys under the key prefix{REFERRAL_TO_DOCTOR}")]
    Keys,
    /// Access to the pub/sub channels under the key prefix.
    #[error("access to the channels under the key prefix{REFERRAL_TO_DOCTOR}")]
    Channels,
    /// Access to the URL's database, which the ACLs of Valkey 9.1 can deny.
    #[error("access to the URL's database (0 if the URL names none)")]
    Database,
    /// The server has not said which permission is missing.
    #[error("a further permission{REFERRAL_TO_DOCTOR}")]
    Unnamed,
}
