//! Notices a command that asks for the lock under which it runs, and would wait for itself.

use futures_util::FutureExt;
use quorlock::node::OwnerToken;
use quorlock::{Inspection, LeaseHandle, LockStatus, Redlock, Share};
use serde_json::json;

use crate::args::Wait;
use crate::args::variables::HOLDERS;
use crate::exit::{self, Failure};
use crate::output::event::{Event, Weight};
use crate::output::format::millis;
use crate::output::holder;
use crate::output::report::Report;

/// What a command asks of a name. By default, the lock alone.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) shared: bool,
    pub(crate) permits: Option<usize>,
}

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
    wanted: Wanted,
    wait: Option<Wait>,
    report: &Report,
    acquiring: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let refusal = refusal(redlock, resource, wanted).shared();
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

/// Returns whether an enclosing `quorlock` reads under the lock. A writer that waits for that one must not keep this one out.
pub(crate) async fn is_within_a_reader(redlock: &Redlock, resource: &str) -> bool {
    let around = Around::read(redlock, resource).await;
    around.is_some_and(|around| around.shares.contains(&Share::Reader))
}

/// What the enclosing `quorlock` commands hold of a name.
struct Around {
    lock: Inspection,
    has_whole_lock: bool,
    shares: Vec<Share>,
}

impl Around {
    /// Asks the nodes, because the same name may be another lock: under another prefix, or on other nodes.
    async fn read(redlock: &Redlock, resource: &str) -> Option<Around> {
        let holders = std::env::var(HOLDERS).ok()?;
        let lock = redlock.inspect(resource).await.ok()?;
        let is_around = |owner: OwnerToken| {
            let client = owner.client().map(|client| client.to_string());
            holders.split(' ').any(|holder| Some(holder) == client.as_deref())
        };
        let sharers = lock.holding_sharers().filter(|sharer| is_around(sharer.owner));
        Some(Around {
            shares: sharers.map(|sharer| sharer.share).collect(),
            has_whole_lock: lock.status == LockStatus::Held && lock.owner().is_some_and(is_around),
            lock,
        })
    }
}

async fn refusal(redlock: &Redlock, resource: &str, wanted: Wanted) -> Option<Failure> {
    let Around {
        lock,
        has_whole_lock,
        shares,
    } = Around::read(redlock, resource).await?;
    let below = |limit| {
        shares.iter().filter(
            move |share| matches!(share, Share::Permit { number, .. } if usize::from(*number) < limit),
        )
    };
    let (how, advice) = match wanted.permits {
        Some(limit) if below(limit).count() == limit => (", with all its permits,", "give it more permits"),
        None if has_whole_lock => ("", "give it another name"),
        None if !wanted.shared && shares.contains(&Share::Reader) => {
            (" as a reader", "run the outer one without --shared")
        }
        _ => return None,
    };
    Some(Failure {
        is_contention: false,
        code: exit::HELD,
        message: format!(
            "{resource} is held{how} by the quorlock that runs this command, so it would wait for itself: leave out the inner \
             quorlock, or {advice}"
        ),
        details: json!({
            "resource": resource, "holder": lock.holder.as_ref().map(holder::document),
            "remaining_ms": lock.remaining().map(millis),
        }),
    })
}
