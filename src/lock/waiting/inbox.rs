//! The channel in which the nodes wake this client. All its waits share one subscription.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::lock::subscription::{Event, Subscription};
use crate::node::{InboxState, QueuePlace};
use crate::options::CLIENT_SUFFIX;
use crate::request::context::Context;
use crate::sys::mutex::lock;

/// How long the inbox stays open after a refusal. Longer than any pause of a waiter that relies on it.
const LINGER: Duration = Duration::from_secs(20);

pub(super) struct Inbox {
    context: Context,
    key: Arc<str>,
    open: Mutex<Option<Open>>,
    report: Box<dyn Fn(Event) + Send + Sync>,
}

struct Open {
    subscription: Subscription,
    until: Instant,
    state: InboxState,
    /// The nodes that have counted a test message since the subscription last changed.
    /// A proxy may count no subscribers, so only these nodes drop an entry whose wake-up reaches nobody (W5).
    counted: HashSet<usize>,
}

impl Inbox {
    pub(super) fn new(
        prefix: &str,
        context: &Context,
        report: impl Fn(Event) + Send + Sync + 'static,
    ) -> Arc<Inbox> {
        Arc::new(Inbox {
            context: context.clone(),
            key: format!("{prefix}{}{CLIENT_SUFFIX}", context.client).into(),
            open: Mutex::default(),
            report: Box::new(report),
        })
    }

    pub(super) fn state(&self) -> InboxState {
        lock(&self.open)
            .as_ref()
            .map_or(InboxState::Closed, |open| open.state)
    }

    pub(super) fn has_all_nodes(&self) -> bool {
        lock(&self.open)
            .as_ref()
            .is_some_and(|open| open.subscription.has_all_nodes())
    }

    /// Opens the inbox, or keeps it open, for a waiter that has these places in the nodes' queues.
    pub(super) fn keep_open(self: &Arc<Self>, places: &[Option<QueuePlace>]) {
        let until = Instant::now() + LINGER;
        let mut open = lock(&self.open);
        let open = open.get_or_insert_with(|| self.subscribe(until));
        open.until = until;
        if open.state == InboxState::Untested {
            let is_counted = |node: &usize| places[*node].is_some_and(|place| place.is_counted);
            open.counted.extend((0..places.len()).filter(is_counted));
            if open.counted.len() == places.len() {
                open.state = InboxState::Counted;
            }
        }
    }

    fn subscribe(self: &Arc<Self>, until: Instant) -> Open {
        let (context, inbox) = (&self.context, Arc::downgrade(self));
        let closing = self.clone().close_when_unused();
        context
            .runtime
            .spawn(context.closed.clone().run_until_cancelled_owned(closing));
        let subscription = Subscription::open(context, self.key.clone(), move |event| {
            if let Some(inbox) = inbox.upgrade() {
                inbox.handle(event);
            }
        });
        Open {
            subscription,
            until,
            state: InboxState::Closed,
            counted: HashSet::new(),
        }
    }

    fn handle(&self, event: Event) {
        if let Event::Changed = event
            && let Some(open) = &mut *lock(&self.open)
        {
            open.counted.clear();
            open.state = if open.subscription.has_quorum() {
                InboxState::Untested
            } else {
                InboxState::Closed
            };
        }
        (self.report)(event);
    }

    async fn close_when_unused(self: Arc<Self>) {
        while let Some(until) = self.close_if_due() {
            sleep_until(until).await;
        }
        (self.report)(Event::Changed);
    }

    /// Returns until when the inbox stays open.
    fn close_if_due(&self) -> Option<Instant> {
        let mut open = lock(&self.open);
        open.take_if(|open| open.until <= Instant::now());
        Some(open.as_ref()?.until)
    }
}
