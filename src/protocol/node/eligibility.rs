//! A heartbeat's decision about one node: which of its votes count, and until when (M3, M4).
//!
//! A heartbeat is the client's periodic check of a node. It registers the client's node list on the node, and reads the other clients'
//! lists. Votes count only while that registration is recent, and while no other client uses different servers for the same locks.

use std::sync::Arc;
use std::time::Duration;

use super::fault::{Fault, ListConflict};
use super::uptime::Uptime;
use crate::protocol::set::restart_guard::Guard;

/// The kind of vote that a request needs from a node. Only acquires and extensions need one. All other requests are always allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoteKind {
    /// The grant of a new lock. `is_guarded` is false if the client has turned off the restart guard.
    Grant { lease_ttl: Duration, is_guarded: bool },
    /// The confirmation of a renewal.
    Renewal { lease_ttl: Duration, is_guarded: bool },
}

/// The conditions under which one node's votes count, as of the last heartbeat.
#[derive(Clone, Debug)]
pub(crate) struct Eligibility {
    /// Whether the client has registered its node list with this node's current incarnation: the ID that changes whenever the server may
    /// have lost its keys.
    pub(crate) is_registered: bool,
    /// Whether the registration is only waiting for the replies of other connected nodes. A caller may then wait for it to complete.
    pub(crate) awaits_other_nodes: bool,
    /// When the node's votes stop counting, unless another heartbeat succeeds. Other clients rely on this limit: it
    /// bounds how long this client can overlook a restart.
    pub(crate) fresh_until: Option<Uptime>,
    /// Set while another client has registered a different node list, with which both clients could hold the same lock.
    pub(crate) conflict: Option<Arc<ListConflict>>,
    /// Set if the last heartbeat found data in an unknown format, which might hide another client's conflicting node
    /// list.
    pub(crate) unreadable: Option<Fault>,
    /// Determines the node's restart guard: the time in which it grants no locks, because it may have lost keys. The end of the guard is
    /// compared with the server's own clock.
    pub(crate) guard: Arc<Guard>,
    /// A node list that no client has used before gets no locks until this time, because a node that has not replied yet might report
    /// another client's conflicting list (M8).
    pub(crate) settles_at: Option<Uptime>,
    /// Until when another client may hold a lease that relies on this node's previous server or data. The node's grants
    /// do not count until then.
    pub(crate) replaced_until: Option<Uptime>,
    /// After a failover or another replacement of the server, other clients may still take new locks on the old server until
    /// this time. Renewals on the new server do not count until then.
    pub(crate) in_use_until: Option<Uptime>,
    /// Whether new connections to the node's address reach another master, which may or may not replace the
    /// connected one (M9). Only the node's state machine sets this, because it can change between heartbeats.
    pub(crate) is_address_in_doubt: bool,
}

impl Eligibility {
    /// Returns the state of a node whose present data no heartbeat has checked yet. None of its votes counts.
    pub(crate) fn pending() -> Eligibility {
        Eligibility {
            is_registered: false,
            awaits_other_nodes: false,
            fresh_until: None,
            conflict: None,
            unreadable: None,
            guard: Arc::default(),
            settles_at: None,
            replaced_until: None,
            in_use_until: None,
            is_address_in_doubt: false,
        }
    }

    /// Returns why this vote would not count, or `None` if it would.
    pub(crate) fn rejects(&self, vote: VoteKind, now: Uptime) -> Option<Fault> {
        let (VoteKind::Grant {
            lease_ttl,
            is_guarded,
        }
        | VoteKind::Renewal {
            lease_ttl,
            is_guarded,
        }) = vote;
        // The nodes' guard window limits all lease TTLs, but the caller may have chosen its TTL before the
        // client read that window.
        if let Some(window) = self.guard.window
            && lease_ttl > window.shortest
        {
            return Some(Fault::BeyondWindow {
                window: window.shortest,
            });
        }
        match vote {
            VoteKind::Grant { .. } => self.rejects_grants(is_guarded, now),
            VoteKind::Renewal { .. } if is_guarded => self.rejects_renewals(now),
            VoteKind::Renewal { .. } => self.awaits_address().then(Fault::address_in_doubt),
        }
    }

    /// Returns why the node may grant no lock, or `None` if it may. The restart guard is not checked here, because that needs the
    /// server's clock.
    pub(crate) fn rejects_grants(&self, is_guarded: bool, now: Uptime) -> Option<Fault> {
        if let Some(conflict) = &self.conflict {
            return Some(Fault::OtherNodes(conflict.clone()));
        }
        if self.unreadable.is_some() || !self.is_registered || self.has_expired(now) {
            return Some(self.why_unregistered());
        }
        if self.awaits_address() {
            return Some(Fault::address_in_doubt());
        }
        if !is_guarded {
            return None;
        }
        if let Some(remaining) = time_until(self.replaced_until, now) {
            return Some(Fault::Replaced { remaining });
        }
        time_until(self.settles_at, now).map(|remaining| Fault::Unsettled { remaining })
    }

    fn rejects_renewals(&self, now: Uptime) -> Option<Fault> {
        if !self.is_registered || self.has_expired(now) {
            return Some(self.why_unregistered());
        }
        if self.awaits_address() {
            return Some(Fault::address_in_doubt());
        }
        time_until(self.in_use_until, now).map(|remaining| Fault::Replaced { remaining })
    }

    /// Returns whether the node has been voting, and must wait until its address leads to its server again.
    pub(crate) fn awaits_address(&self) -> bool {
        self.is_registered && self.is_address_in_doubt
    }

    fn why_unregistered(&self) -> Fault {
        self.unreadable.clone().unwrap_or(Fault::Unregistered)
    }

    /// Returns whether the last heartbeat is too old for the node's votes to count, and a successful heartbeat would fix that.
    pub(crate) fn needs_heartbeat(&self, now: Uptime) -> bool {
        self.is_registered && self.unreadable.is_none() && self.has_expired(now)
    }

    fn has_expired(&self, now: Uptime) -> bool {
        self.fresh_until.is_none_or(|until| until <= now)
    }

    /// Shortens a request's timeout, so that the server does not vote once the last heartbeat is too old for the vote
    /// to count.
    pub(crate) fn limit_timeout(&self, vote: VoteKind, timeout: Duration, now: Uptime) -> Duration {
        let is_exempt = matches!(
            vote,
            VoteKind::Renewal {
                is_guarded: false,
                ..
            }
        );
        match self.fresh_until {
            Some(until) if !is_exempt => timeout.min(until.since(now)),
            _ => timeout,
        }
    }

    /// Returns whether votes that were cast under `before` must be discarded, because the node has since evicted keys,
    /// or its grants or renewals have stopped counting.
    pub(crate) fn voids_votes_of(&self, before: &Eligibility, now: Uptime) -> bool {
        let stops_grants =
            self.rejects_grants(true, now).is_some() && before.rejects_grants(true, now).is_none();
        let stops_renewals = self.rejects_renewals(now).is_some() && before.rejects_renewals(now).is_none();
        let has_evicted_keys = self.guard.evicted > before.guard.evicted;
        stops_grants || stops_renewals || has_evicted_keys
    }
}

/// Returns the time until `deadline`, or `None` if there is none or it has passed.
fn time_until(deadline: Option<Uptime>, now: Uptime) -> Option<Duration> {
    match deadline {
        Some(deadline) if now < deadline => Some(deadline.since(now)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::set::restart_guard::Window;

    const SECOND: Duration = Duration::from_secs(1);
    const NOW: Uptime = Uptime(Duration::from_secs(100));

    fn registered() -> Eligibility {
        Eligibility {
            is_registered: true,
            fresh_until: Some(NOW + 10 * SECOND),
            ..Eligibility::pending()
        }
    }

    fn changed(change: impl FnOnce(&mut Eligibility)) -> Eligibility {
        let mut eligibility = registered();
        change(&mut eligibility);
        eligibility
    }

    fn grant(is_guarded: bool) -> VoteKind {
        VoteKind::Grant {
            lease_ttl: SECOND,
            is_guarded,
        }
    }

    fn renewal(is_guarded: bool) -> VoteKind {
        VoteKind::Renewal {
            lease_ttl: SECOND,
            is_guarded,
        }
    }

    fn conflict() -> Arc<ListConflict> {
        Arc::new(ListConflict {
            ours: vec!["a".into()],
            theirs: vec!["b".into()],
            user: "somebody".into(),
            remaining: SECOND,
            agreed: None,
            unshared: Default::default(),
        })
    }

    fn with_window(shortest: Duration) -> Eligibility {
        let window = Some(Window {
            shortest,
            longest: SECOND,
        });
        changed(|eligibility| Arc::make_mut(&mut eligibility.guard).window = window)
    }

    #[test]
    fn each_reason_rejects_its_votes() {
        let soon = Some(NOW + SECOND);
        let window = SECOND / 2;
        let unknown = Fault::UnknownFormat { key: "key".into() };
        let replaced = Fault::Replaced { remaining: SECOND };
        // Each case: the node's state, its fault, and whether that rejects a grant with the restart guard on and off,
        // and likewise a renewal.
        let cases = [
            (registered(), Fault::Unregistered, [false; 4]),
            (
                Eligibility::pending(),
                Fault::Unregistered,
                [true, true, true, false],
            ),
            (
                changed(|it| it.is_registered = false),
                Fault::Unregistered,
                [true, true, true, false],
            ),
            (
                changed(|it| it.fresh_until = Some(NOW)),
                Fault::Unregistered,
                [true, true, true, false],
            ),
            (
                changed(|it| it.replaced_until = soon),
                replaced.clone(),
                [true, false, false, false],
            ),
            (
                changed(|it| it.in_use_until = soon),
                replaced.clone(),
                [false, false, true, false],
            ),
            (
                changed(|it| it.replaced_until = Some(NOW)),
                replaced.clone(),
                [false; 4],
            ),
            (changed(|it| it.in_use_until = Some(NOW)), replaced, [false; 4]),
            (
                changed(|it| it.settles_at = soon),
                Fault::Unsettled { remaining: SECOND },
                [true, false, false, false],
            ),
            (
                changed(|it| it.unreadable = Some(unknown.clone())),
                unknown,
                [true, true, false, false],
            ),
            (
                changed(|it| it.is_address_in_doubt = true),
                Fault::address_in_doubt(),
                [true; 4],
            ),
            (with_window(window), Fault::BeyondWindow { window }, [true; 4]),
            (with_window(SECOND), Fault::BeyondWindow { window }, [false; 4]),
            (
                changed(|it| it.conflict = Some(conflict())),
                Fault::OtherNodes(conflict()),
                [true, true, false, false],
            ),
        ];
        for (eligibility, fault, is_rejected) in cases {
            let votes = [grant(true), grant(false), renewal(true), renewal(false)];
            let rejections = votes.map(|vote| eligibility.rejects(vote, NOW));
            assert_eq!(
                rejections,
                is_rejected.map(|is_rejected| is_rejected.then(|| fault.clone())),
                "{eligibility:?}"
            );
        }
    }

    #[test]
    fn only_a_new_reason_voids_votes() {
        let good = registered();
        let in_conflict = changed(|it| it.conflict = Some(conflict()));
        let disputed = changed(|it| it.in_use_until = Some(NOW + SECOND));
        let evicted = changed(|it| Arc::make_mut(&mut it.guard).evicted = 7);
        assert!(!good.voids_votes_of(&good, NOW));
        for bad in [in_conflict, disputed, evicted] {
            assert!(bad.voids_votes_of(&good, NOW), "{bad:?}");
            assert!(!good.voids_votes_of(&bad, NOW), "{bad:?}");
            assert!(!bad.voids_votes_of(&bad, NOW), "{bad:?}");
        }
    }

    #[test]
    fn votes_expire_with_the_eligibility() {
        let timeout = 3 * SECOND;
        let cases = [
            (grant(true), SECOND, SECOND),
            (grant(false), SECOND, SECOND),
            (renewal(true), SECOND, SECOND),
            (renewal(true), 10 * SECOND, timeout),
            (renewal(false), SECOND, timeout),
            (renewal(true), Duration::ZERO, Duration::ZERO),
        ];
        for (vote, fresh_for, expected) in cases {
            let eligibility = changed(|it| it.fresh_until = Some(NOW + fresh_for));
            assert_eq!(
                eligibility.limit_timeout(vote, timeout, NOW),
                expected,
                "{vote:?}"
            );
        }
    }

    #[test]
    fn only_an_expired_registration_needs_a_heartbeat() {
        let later = NOW + 10 * SECOND;
        assert!(registered().needs_heartbeat(later));
        assert!(!registered().needs_heartbeat(NOW));
        assert!(!Eligibility::pending().needs_heartbeat(later));
        let unreadable = changed(|it| it.unreadable = Some(Fault::UnknownFormat { key: "key".into() }));
        assert!(!unreadable.needs_heartbeat(later));
    }
}
