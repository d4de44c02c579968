//! Renews the leases that outlast a drain and then the client's runtime (L10).
//!
//! A runtime that ends drops its tasks, but waits for its blocking threads. The client's connections are tasks, so a second client, on
//! a thread of its own, takes the leases over.

use std::thread;

use futures_util::future::join_all;
use tokio::runtime::Builder;

use super::RedlockBuilder;
use crate::client::inner::KeepLeases;
use crate::lock::lease::predecessor::{Predecessor, predecessors};
use crate::options::LockOptions;
use crate::protocol::timeouts::FIRST_HEARTBEAT_DELAY;
use crate::request::context::Context;
use crate::sys::runtime::EndOfTasks;

/// Starts the second client when it is dropped, unless no lease is left.
struct AtRuntimeEnd {
    context: Context,
    builder: Option<RedlockBuilder>,
    end_of_tasks: EndOfTasks,
}

impl RedlockBuilder {
    /// Returns `None` if the client does not depend on its caller's runtime.
    pub(super) fn successor(&self) -> Option<KeepLeases> {
        #[cfg(feature = "simulation")]
        if crate::sys::host::is_simulated() {
            return None;
        }
        if self.has_own_thread {
            return None;
        }
        let builder = Some(RedlockBuilder {
            nodes: self.nodes.clone(),
            spare_nodes: self.spare_nodes.clone(),
            first_resources: self.first_resources.clone(),
            password_files: Vec::new(),
            prefix: self.prefix.clone(),
            // Each lease keeps its own limit, which may be longer than the default.
            defaults: LockOptions {
                max_hold: None,
                ..self.defaults.clone()
            },
            slept: self.slept.clone(),
            name: self.name.clone(),
            // A node that hangs must not use up the leases' time.
            connect_grace: self.connect_grace.min(FIRST_HEARTBEAT_DELAY),
            owners: None,
            in_memory: None,
            ..*self
        });
        Some(Box::new(move |context| {
            let runtime = context.runtime.clone();
            let at_end = AtRuntimeEnd {
                context,
                builder,
                end_of_tasks: EndOfTasks::of(&runtime),
            };
            runtime.spawn(at_end.wait_for_leases());
        }))
    }
}

impl AtRuntimeEnd {
    async fn wait_for_leases(self) {
        self.context.leases.all_ended().await;
    }
}

impl Drop for AtRuntimeEnd {
    fn drop(&mut self) {
        let context = self.context.clone();
        let leases = predecessors(&context, &self.end_of_tasks);
        let Some(builder) = self.builder.take().filter(|_| !leases.is_empty()) else {
            return;
        };
        // If a step fails, the leases end at their deadlines.
        let _ = thread::Builder::new().name("quorlock".into()).spawn(move || {
            if let Ok(runtime) = Builder::new_current_thread().enable_all().build() {
                runtime.block_on(take_over(builder, &context, leases));
            }
        });
    }
}

async fn take_over(builder: RedlockBuilder, context: &Context, leases: Vec<Predecessor>) {
    // The default request timeout may be too long for a lease with its own TTL.
    let Some(request_timeout) = leases.iter().map(Predecessor::request_timeout).min() else {
        return;
    };
    let Ok(client) = builder.node_budget(request_timeout).watchdog(true).connect_lazy() else {
        return;
    };
    // The configured nodes may have left the set. Only a cluster has further partitions, and its set never changes.
    client.inner.context.set.inherit(context.nodes().view());
    let attach = async |handle: &_, lease: &_| client.attach_after(handle, Some(lease)).await;
    let release = async |handle: &_| drop(client.release_detached(handle).await);
    // Not `sys::join`, because the compiler cannot prove that the futures of these closures are `Send`.
    join_all(
        leases
            .into_iter()
            .map(|lease| lease.continue_with(&attach, &release)),
    )
    .await;
    client.shutdown().await;
}
