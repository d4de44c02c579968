//! The rules that can be left out.

/// A rule that is left out. For each, there is a world in which two clients then hold the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Omitted {
    /// Any incarnation behind a connection grants (M1).
    IdInGrants,
    /// Any incarnation behind a connection is repaired, and confirms renewals (M1).
    IdInRenewals,
    /// A new incarnation grants at once (M2).
    Guard,
    /// The guard lasts only W, as if every client had left the old server when the new one was met (M2).
    GuardForOldUsers,
    /// An incarnation counts for renewals in its first P (M2).
    FirstPart,
    /// A node is repaired right after a durable restart or an eviction (M2).
    RepairsWait,
    /// A durable restart begins no guard (M2).
    Restart,
    /// Joining a list begins no guard (M2).
    Joining,
    /// An eviction that a heartbeat finds begins no guard (M2).
    EvictionGuard,
    /// A grant does not compare the count of evicted keys (M2).
    EvictionCount,
    /// A heartbeat stays fresh for ever (M3).
    BeatsEnd,
    /// A round of votes outlasts the heartbeat under which it began (M3, A9).
    RoundsEnd,
    /// Conflicts are ignored (M4).
    Conflict,
    /// An incarnation votes although a live registration names another one for its address (M4).
    Dispute,
    /// As `Dispute`, for renewals only.
    DisputeInRenewals,
    /// A client takes its registration back at its end, although it leaves a lease behind (M4).
    RegistrationStays,
    /// A holder that finds a conflict does not register (M5).
    HoldersRegister,
    /// A new id counts before the view with it is registered (M6).
    Eligibility,
    /// A client with a new id replaces its old view, under which its lease was confirmed (M6).
    OldViewStays,
    /// A vote still counts after its client has learnt that the node has another incarnation (M7).
    StaleVotes,
    /// An incarnation without a list is a founder, although another node has served clients (M8).
    InUse,
}
