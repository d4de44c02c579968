//! Notices a command that asks for the lock under which it runs, and would wait for itself.

use futures_util::FutureExt;
use quorlock::{LeaseHandle, LockStatus, Redlock};
use serde_json::json;

use crate::args::Wait;
use crate::args::variables::HOLDERS;
use crate::exit::{self, Failure};
use crate::output::event::{Event, Weight};
use crate::output::format::millis;
use crate::output::holder;
use crate::output::report::Report;

/// Returns the value of [`HOLDERS`] for the command of this lease.
pub(crate) fn holders(lease: &LeaseHandle) -> String {
    let own = lease.owner().client().map(|client| client.to_string());
    let all: Vec<String> = std::env::var(HOLDERS).into_iter().chain(own).collect();
    all.join(" ")
}

/// Returns the result of `acquiring`, unless an enclosing `quorlock` holds the lock. Then an endless wait is refused at once. A limited
/// wait only warns: this process may be in the background, and queue for the end of the enclosing command.
pub(crate) async fn refuse<T>(
    redlock: &Redlock,
    resource: &str,
    wait: Option<Wait>,
    report: &Report,
    acquiring: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let refusal = refusal(redlock, resource).shared();
    let at_once = async {
        let failure = refusal.clone().await?;
        if let Some(Wait::Within(_)) = wait {
            let text = &format!(
                "{resource} is held by the quorlock that runs this command, and is not free before that has ended"
            );
            let weight = Weight::Warning;
            report.event(&Event::Log { weight, text });
            return None;
        }
        Some(failure)
    };
    let acquired = tokio::select! {
        biased;
        Some(failure) = at_once => return Err(failure),
        acquired = acquiring => acquired,
    };
    match acquired {
        Err(failure) if failure.code == exit::HELD => Err(refusal.await.unwrap_or(failure)),
        acquired => acquired,
    }
}

/// Asks the nodes, because the same name may be another lock: under another prefix, or on other nodes.
async fn refusal(redlock: &Redlock, resource: &str) -> Option<Failure> {
    let around = std::env::var(HOLDERS).ok()?;
    let lock = redlock.inspect(resource).await.ok()?;
    let client = lock.owner()?.client()?.to_string();
    let is_nested = lock.status == LockStatus::Held && around.split(' ').any(|holder| holder == client);
    is_nested.then(|| Failure {
        code: exit::HELD,
        message: format!(
            "{resource} is held by the quorlock that runs this command, so it would wait for itself: leave out the inner \
             quorlock, or give it another name"
        ),
        details: json!({
            "resource": resource, "holder": lock.holder.as_ref().map(holder::document),
            "remaining_ms": lock.remaining().map(millis),
        }),
    })
}
