//! A lease whose set of resources is not complete yet (C5, C6).

use tokio::time::Instant;

use super::Lease;
use super::watchdog::retry_delay;
use crate::options::LockSettings;
use crate::sys::clock::Moment;
use crate::sys::timer::sleep_until;

impl Lease {
    /// Renews the lease as often as a watchdog, but only while the future is polled. Cancel safe.
    pub(crate) async fn renew_until_lost(&self) {
        let LockSettings { ttl, validity, .. } = self.state().settings();
        while self.is_held() {
            self.expiring(validity * 2 / 3).await;
            if self.extend().await.is_err() && self.is_held() {
                sleep_until(self.state().runtime(), Instant::now() + retry_delay(ttl)).await;
            }
        }
    }

    /// Gives the lease its final settings. Its minimum and maximum hold count from `t0`.
    pub(crate) fn finalise(&self, settings: &LockSettings, t0: Moment) {
        let state = self.state();
        let earlier_by = t0.since(state.started);
        let max_hold = settings.max_hold.map(|most| most.saturating_add(earlier_by));
        state.change_settings(|own| (own.max_hold, own.held_from) = (max_hold, Some(earlier_by)));
        self.apply_request(settings, t0);
    }

    /// Leaves this lease out of the history of holds: no work was done under it.
    pub(crate) fn mark_unused(&self) {
        if self.state().owners() == 1 {
            self.state().change_settings(|own| own.held_from = None);
        }
    }
}
