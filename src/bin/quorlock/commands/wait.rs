//! `quorlock wait`: waits until the present holder of a lock is gone, without taking the lock.

use std::time::{Duration, Instant};

use quorlock::{Holder, Redlock, WaitError, WaitOutcome};
use serde_json::json;

use crate::args::{Wait, WaitForRelease};
use crate::connect::nodes::observe_nodes;
use crate::exit::{self, Failure};
use crate::output::report::{Report, escape_control_characters};
use crate::output::{holder, out};

pub(crate) async fn wait(arguments: WaitForRelease, report: &Report) -> Result<u8, Failure> {
    let (resource, started) = (&arguments.resource, Instant::now());
    let redlock = observe_nodes(&arguments.inspected, Some(resource)).await?;
    let request = redlock.lock(resource);
    let request = match arguments.wait {
        _ if arguments.no_wait => request.within(Duration::ZERO),
        Wait::Within(limit) => request.within(limit.saturating_sub(started.elapsed())),
        Wait::Forever => request.forever(),
    };
    let (status, holder, text) = match request.wait_for_release().await {
        Ok(WaitOutcome::NewHolder { holder, .. }) => {
            let holder = identified(&redlock, holder).await;
            let by = holder
                .as_ref()
                .map_or("an unknown client".to_owned(), holder::words);
            ("new_holder", holder, format!("{resource} has a new holder: {by}"))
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
            Failure {
                code: arguments.conflict_exit_code.unwrap_or(exit::HELD),
                details: json!({"resource": arguments.resource, "holder": holder.as_ref().map(holder::document), "remaining_ms": null}),
                message: error.to_string(),
                is_contention: true,
            }
        }
        _ => Failure::new(exit::NO_QUORUM, error.to_string()),
    }
}
