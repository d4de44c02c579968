//! [`Advice`]: the remedies that a fault's message can end with.
//!
//! All advice must be safe in a network partition: a server that looks dead from here may be on a side that
//! still grants locks.

/// What to do about a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Advice {
    /// Turn on [`accept_eviction`](crate::RedlockBuilder::accept_eviction).
    #[error("set accept_eviction (--accept-eviction) if two holders of a lock are harmless")]
    AcceptEviction,
    /// Let this user open the server's Unix socket.
    #[error(
        "set the server's unixsocketperm to 770, and add this user to the socket's group, which must also be \
         allowed to enter the socket's directory"
    )]
    AllowSocket,
    /// Make a server reachable at the address that the sentinels or the cluster announce.
    #[error(
        "Start a server that is down. If it is up, but not reachable at its announced address, correct what \
         it announces, or give --address-map ANNOUNCED=REACHABLE"
    )]
    MakeReachable,
    /// Let the sentinels forget a sentinel that was replaced.
    #[error(
        "A replaced sentinel counts until the others forget it: only if it is stopped for good, and not just \
         cut off, run SENTINEL RESET NAME on each remaining sentinel, 30 s apart, while all of those are \
         reachable. Running clients lock again within a minute of the last reset"
    )]
    ResetSentinels,
    /// Give all sentinels the same address of their master.
    #[error(
        "All sentinels must spell the master alike: give them the same host in `sentinel monitor`, and the \
         same resolve-hostnames and announce-hostnames"
    )]
    SpellMasterAlike,
    /// Let each server of a cluster announce an address.
    #[error("Set cluster-announce-hostname on every server, or set cluster-preferred-endpoint-type to ip")]
    AnnounceHost,
    /// Give each sentinel an ID of its own.
    #[error(
        "Sentinels that were started from copies of one file share its ID, and count as one. If SENTINEL MYID \
         gives the same ID on several sentinels, stop each of them in turn, \
         delete the line `sentinel myid` from its file, and start it again"
    )]
    SeparateSentinelIds,
}

/// Returns `conjunction` and `advice`, to end a message with. Empty without advice.
pub(crate) fn further_advice(conjunction: &str, advice: Option<Advice>) -> String {
    advice.map_or_else(String::new, |advice| format!("{conjunction} {advice}"))
}
