//! Whether a node's votes count, in view of the lists that other clients have registered (M4).

use std::sync::Arc;
use std::time::Duration;

use crate::node::{Action, Fault, ListConflict};
use crate::protocol::set::restart_guard::Guard;
use crate::sys::clock::Moment;

#[derive(Clone, Debug)]
pub(crate) struct Admission {
    /// Whether the nodes know that this client uses this incarnation.
    pub(crate) registered: bool,
    /// Whether the node gives locks as soon as a heartbeat has reached all connected nodes, so that a caller may wait for that.
    pub(crate) awaits_other_nodes: bool,
    /// Until when the last heartbeat is fresh. Other clients rely on this: no vote counts after it.
    pub(crate) fresh_until: Option<Moment>,
    pub(crate) conflict: Option<Arc<ListConflict>>,
    /// Set if the last heartbeat found data of an unknown format, which may describe another list.
    pub(crate) unreadable: Option<Fault>,
    pub(crate) guard: Arc<Guard>,
    /// Until when the list waits for its first use, because not all nodes have answered (M8).
    pub(crate) settles_at: Option<Moment>,
    /// Until when another client's lease on the previous incarnation may live.
    pub(crate) replaced_until: Option<Moment>,
    /// Until when another client may take locks on the previous incarnation.
    pub(crate) in_use_until: Option<Moment>,
}

impl Admission {
    /// Returns the admission of an incarnation on which this client is not registered.
    pub(crate) fn pending() -> Admission {
        Admission {
            registered: false,
            awaits_other_nodes: false,
            fresh_until: None,
            conflict: None,
            unreadable: None,
            guard: Arc::default(),
            settles_at: None,
            replaced_until: None,
            in_use_until: None,
        }
    }

    /// Returns why the node gives no lock, or why its confirmation of an extension does not count. `None` if nothing objects.
    pub(crate) fn objection(&self, action: &Action, now: Moment) -> Option<Fault> {
        let window = self.guard.window.map_or(Duration::MAX, |stored| stored.shortest);
        match action {
            // The request was made before the client knew this window.
            Action::Acquire { ttl, .. } | Action::Extend { ttl, .. } if *ttl > window => {
                Some(Fault::BeyondWindow { window })
            }
            Action::Acquire { guard, .. } => self.objection_to_locks(guard.is_some(), now),
            Action::Extend { guarded: true, .. } => self.objection_to_renewals(now),
            _ => None,
        }
    }

    /// Returns why the node gives no new lock; `None` if it does.
    pub(crate) fn objection_to_locks(&self, guarded: bool, now: Moment) -> Option<Fault> {
        if let Some(conflict) = &self.conflict {
            return Some(Fault::OtherNodes(conflict.clone()));
        }
        if self.unreadable.is_some() || !self.registered || self.is_stale(now) {
            return Some(self.why_unregistered());
        }
        let replaced = || left(self.replaced_until, now).map(|remaining| Fault::Replaced { remaining });
        let unsettled = || left(self.settles_at, now).map(|remaining| Fault::Unsettled { remaining });
        guarded.then(|| replaced().or_else(unsettled)).flatten()
    }

    fn objection_to_renewals(&self, now: Moment) -> Option<Fault> {
        if !self.registered || self.is_stale(now) {
            return Some(self.why_unregistered());
        }
        left(self.in_use_until, now).map(|remaining| Fault::Replaced { remaining })
    }

    fn why_unregistered(&self) -> Fault {
        self.unreadable.clone().unwrap_or(Fault::Unregistered)
    }

    /// Returns whether a stale heartbeat is the only reason why votes do not count.
    pub(crate) fn is_overdue(&self, now: Moment) -> bool {
        self.registered && self.unreadable.is_none() && self.is_stale(now)
    }

    fn is_stale(&self, now: Moment) -> bool {
        left(self.fresh_until, now).is_none()
    }

    /// Returns a request's time limit: `budget`, but a vote must come while the last heartbeat is fresh.
    pub(crate) fn limit(&self, action: &Action, budget: Duration, now: Moment) -> Duration {
        let needs_vote = matches!(
            action,
            Action::Acquire { .. } | Action::Extend { guarded: true, .. }
        );
        match self.fresh_until {
            Some(until) if needs_vote => budget.min(until.since(now)),
            _ => budget,
        }
    }

    /// Returns whether this admission voids the votes given under `before`.
    pub(crate) fn is_worse_than(&self, before: &Admission, now: Moment) -> bool {
        let objects = |admission: &Admission| {
            (
                admission.objection_to_locks(true, now).is_some(),
                admission.objection_to_renewals(now).is_some(),
            )
        };
        let has_evicted = self.guard.evicted > before.guard.evicted;
        let (before, after) = (objects(before), objects(self));
        after.0 && !before.0 || after.1 && !before.1 || has_evicted
    }
}

fn left(until: Option<Moment>, now: Moment) -> Option<Duration> {
    until.map(|until| until.since(now)).filter(|left| !left.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::set::restart_guard::Window;
    use crate::sys::clock::Clock;

    const SECOND: Duration = Duration::from_secs(1);

    fn now() -> Moment {
        Clock::new(Arc::new(|| Duration::ZERO)).now()
    }

    fn registered(now: Moment) -> Admission {
        Admission {
            registered: true,
            fresh_until: Some(now + 10 * SECOND),
            ..Admission::pending()
        }
    }

    fn acquire(guard: Option<Duration>) -> Action {
        Action::Acquire {
            ttl: SECOND,
            fencing: None,
            guard,
        }
    }

    const EXTEND: Action = Action::Extend {
        ttl: SECOND,
        guarded: true,
    };

    fn conflict() -> Arc<ListConflict> {
        Arc::new(ListConflict {
            ours: vec!["a".into()],
            theirs: vec!["b".into()],
            user: "somebody".into(),
            remaining: SECOND,
            agreed: None,
        })
    }

    #[test]
    fn an_admission_decides_which_requests_a_node_gets() {
        let now = now();
        let (soon, good) = (now + SECOND, registered(now));
        let replaced = Some(Fault::Replaced { remaining: SECOND });
        let window = SECOND / 2;
        let beyond = Some(Fault::BeyondWindow { window });
        let other = Some(Fault::OtherNodes(conflict()));
        let pending = Some(Fault::Unregistered);
        let cases = [
            // The admission; the objections to a lock, to a lock without a guard, and to an extension.
            (good.clone(), [None, None, None]),
            (
                Admission::pending(),
                [pending.clone(), pending.clone(), pending.clone()],
            ),
            (
                Admission {
                    fresh_until: Some(now),
                    ..good.clone()
                },
                [pending.clone(), pending.clone(), pending],
            ),
            (
                Admission {
                    replaced_until: Some(soon),
                    ..good.clone()
                },
                [replaced.clone(), None, None],
            ),
            (
                Admission {
                    in_use_until: Some(soon),
                    ..good.clone()
                },
                [None, None, replaced],
            ),
            (
                Admission {
                    replaced_until: Some(now),
                    in_use_until: Some(now),
                    ..good.clone()
                },
                [None, None, None],
            ),
            (
                Admission {
                    guard: Arc::new(Guard {
                        window: Some(Window::from(window).and(SECOND.into())),
                        ..*good.guard
                    }),
                    ..good.clone()
                },
                [beyond.clone(), beyond.clone(), beyond],
            ),
            (
                Admission {
                    conflict: Some(conflict()),
                    ..good
                },
                [other.clone(), other, None],
            ),
        ];
        for (admission, expected) in cases {
            let actions = [acquire(Some(SECOND)), acquire(None), EXTEND];
            let objections = actions.map(|action| admission.objection(&action, now));
            assert_eq!(objections, expected, "{admission:?}");
            let raise = Action::Release {
                counter: None,
                notice: None,
                keep_until: None,
            };
            assert_eq!(admission.objection(&raise, now), None);
        }
    }

    #[test]
    fn votes_are_void_once_there_is_an_objection_that_was_not_there_before() {
        let now = now();
        let good = registered(now);
        let bad = Admission {
            conflict: Some(conflict()),
            ..good.clone()
        };
        let disputed = Admission {
            in_use_until: Some(now + SECOND),
            ..good.clone()
        };
        assert!(bad.is_worse_than(&good, now) && disputed.is_worse_than(&good, now));
        assert!(
            !good.is_worse_than(&good, now)
                && !good.is_worse_than(&bad, now)
                && !bad.is_worse_than(&bad, now)
        );
    }

    #[test]
    fn votes_expire_with_the_registration_of_their_node() {
        let now = now();
        let (budget, soon) = (3 * SECOND, now + SECOND);
        let admission = |fresh_until| Admission {
            fresh_until,
            ..registered(now)
        };
        let release = Action::Release {
            counter: None,
            notice: None,
            keep_until: None,
        };
        let cases = [
            (acquire(Some(SECOND)), Some(soon), SECOND),
            (acquire(None), Some(soon), SECOND),
            (EXTEND, Some(soon), SECOND),
            (EXTEND, Some(now + 10 * SECOND), budget),
            (release, Some(soon), budget),
            (EXTEND, Some(now), Duration::ZERO),
        ];
        for (action, fresh_until, expected) in cases {
            let limit = admission(fresh_until).limit(&action, budget, now);
            assert_eq!(limit, expected, "{action:?}");
        }
    }
}
