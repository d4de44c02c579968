//! `quorlock wait`: waits until the present holder of a lock is gone, without taking the lock.

use std::time::{Duration, Instant};

use quorlock::cli::{BuilderExt, RedlockExt};
use quorlock::{Holder, Redlock, WaitError, WaitOutcome};
use serde_json::json;

use crate::args::{Wait, WaitForRelease};
use crate::connect::{late_nodes, nodes};
use crate::exit::{self, Failure};
use crate::output::report::{Report, escape_control_characters};
use crate::output::{holder, out};

pub(crate) async fn wait(arguments: WaitForRelease, report: &Report) -> Result<u8, Failure> {
    let resource = &arguments.resource;
    let started = Instant::now();
    let builder =
        nodes::inspector(&arguments.inspected, Some(resource))?.fail_when_refused(arguments.no_wait);
    let redlock = nodes::connect_to_any(builder, late_nodes::LOCK_GRACE).await?;
    // A single reading gets no second chance to ask a slow node.
    if arguments.no_wait {
        redlock.wait_for_needed_nodes().await;
    }
    let wait = (!arguments.no_wait)
        .then_some(arguments.wait)
        .filter(|wait| !wait.limit().is_zero());
    let connect_timeout = arguments.inspected.existing.nodes.connect_timeout;
    late_nodes::wait_if_hasty(&redlock, resource, wait, connect_timeout).await;
    let request = redlock.lock(resource);
    let request = match arguments.wait {
        _ if arguments.no_wait => request.within(Duration::ZERO),
        Wait::Within(limit) => request.within(limit.saturating_sub(started.elapsed())),
        Wait::Forever => request.forever(),
    };
    let (status, holder, text) = match request.wait_for_release().await {
        Ok(WaitOutcome::NewHolder { holder, .. }) => {
            let holder = identified(&redlock, holder).await;
            let text = format!("{resource} has a new holder: {}", holder::or_unknown(&holder));
            ("new_holder", holder, text)
        }
        Ok(_) => ("free", None, format!("{resource} is free")),
        Err(error) => return Err(failure(&redlock, error, &arguments).await),
    };
    out::print(
        report,
        || json!({"resource": resource, "status": status, "holder": holder.as_ref().map(holder::document)}),
        || escape_control_characters(&text) + "\n",
    )?;
    Ok(exit::OK)
}

async fn identified(redlock: &Redlock, holder: Option<Holder>) -> Option<Holder> {
    Some(redlock.identify(holder?).await)
}

async fn failure(redlock: &Redlock, mut error: WaitError, arguments: &WaitForRelease) -> Failure {
    match &mut error {
        WaitError::Config(error) => Failure::usage(error),
        WaitError::Held { holder, .. } => {
            *holder = identified(redlock, holder.take()).await;
            let holder = holder.as_ref().map(holder::document);
            Failure {
                code: arguments.conflict_exit_code.unwrap_or(exit::HELD),
                details: json!({"resource": arguments.resource, "holder": holder, "remaining_ms": null}),
                message: error.to_string(),
                is_contention: true,
            }
        }
        _ => Failure::new(exit::NO_QUORUM, error.to_string()),
    }
}
