//! `quorlock acquire`, `extend` and `release`: locks that outlive a process.

use std::time::{Duration, Instant, SystemTime};

use quorlock::node::KeyValue;
use quorlock::{
    AttachError, DetachedLease, FencingToken, Lease, LockStatus, ReadToken, Redlock, RedlockBuilder,
    ReleaseOutcome,
};
use serde_json::{Value, json};

use crate::args::variables::{FENCING_TOKEN, HANDLE, PERMIT, READ_TOKEN, RESOURCE};
use crate::args::{Acquire, Extend, Handle};
use crate::connect::locking;
use crate::connect::nodes::{self, CLEAN_UP, clean_up};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::holding::acquire;
use crate::output::format::{at, millis, short};
use crate::output::report::{Report, escape_control_characters};
use crate::output::{holder, out};
use crate::process::signals::Signals;

/// How far this machine's clock may be behind that of the machine that has acquired a lock.
const CLOCKS_DIFFER: Duration = Duration::from_secs(5);

pub(crate) async fn acquire(arguments: Acquire, report: &Report) -> Result<End, Failure> {
    locking::check(&arguments.resource, &arguments.lock)?;
    let urls = nodes::urls(&arguments.nodes)?;
    let mut signals = Signals::for_command()?;
    let connecting = async {
        let name = "a handle of quorlock acquire".to_owned();
        connect(locking::builder(
            &arguments.nodes,
            &urls,
            &arguments.resource,
            &arguments.lock,
            name,
        )?)
        .await
    };
    let redlock = match signals.or(connecting).await {
        Ok(redlock) => redlock?,
        Err(signal) => return Ok(End::by(signal)),
    };
    locking::check_window(
        redlock.guard_window(),
        &arguments.lock.times,
        redlock.has_restart_guard(),
        report,
    );
    let mut request =
        locking::request(&redlock, &arguments.resource, &arguments.lock).min_hold(arguments.min_hold);
    if let Some(most) = arguments.max_hold {
        request = request.max_hold(most);
    }
    let acquiring = acquire::acquire(&redlock, &arguments.resource, request, &arguments.lock, report);
    let end = match signals.or(acquiring).await {
        Ok(Ok(lease)) => give_out(&redlock, lease, arguments.export, report).await,
        Ok(Err(failure)) => Err(locking::not_acquired(failure, &arguments.lock)),
        Err(signal) => Ok(End::by(signal)),
    };
    clean_up(&redlock, CLEAN_UP).await;
    end
}

/// Prints the lease's handle, and leaves the lock to whoever reads it.
async fn give_out(redlock: &Redlock, lease: Lease, export: bool, report: &Report) -> Result<End, Failure> {
    let valid = lease.remaining();
    let Some(detached) = lease.detach() else {
        return Err(lost("the lease ended before it could be given out"));
    };
    let reason = match print(&detached, valid, export, report) {
        Ok(true) => return Ok(End::Code(exit::OK)),
        Ok(false) => "nobody reads the handle".to_owned(),
        Err(failure) => format!("{} (the lock's handle)", failure.message),
    };
    // Nobody has the handle, so nobody could release the lock.
    let outcome = redlock
        .release_detached(&detached)
        .await
        .map_err(Failure::usage)?;
    let resource = detached.resource();
    Err(Failure::new(
        exit::SYSTEM,
        format!("{reason}; {resource}: {outcome}"),
    ))
}

fn print(detached: &DetachedLease, valid: Duration, export: bool, report: &Report) -> Result<bool, Failure> {
    let document = || {
        let mut document = validity(detached, valid);
        document["handle"] = detached.to_string().into();
        document["owner"] = detached.owner().value().into();
        document
    };
    out::print_for_scripts(report, document, || match export {
        true => exported(detached, std::env::var_os(READ_TOKEN).is_some()),
        false => format!("{detached}\n"),
    })
}

fn validity(detached: &DetachedLease, valid: Duration) -> Value {
    json!({
        "resource": detached.resource(), "fencing_token": detached.fencing_token().map(FencingToken::get),
        "read_token": detached.read_token().map(ReadToken::get), "permit": detached.share().and_then(holder::permit),
        "valid_ms": millis(valid), "valid_until": at(Instant::now() + valid),
    })
}

/// Returns a line for the shell to evaluate. A share's variables are added for a share, or to replace those of an `earlier` one.
fn exported(detached: &DetachedLease, earlier: bool) -> String {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', "'\\''"));
    let digits = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
    let of_share = match earlier || detached.share().is_some() {
        true => format!(
            " {PERMIT}={} {READ_TOKEN}={}",
            digits(detached.share().and_then(holder::permit).map(u64::from)),
            digits(detached.read_token().map(ReadToken::get))
        ),
        false => String::new(),
    };
    format!(
        "export {HANDLE}={} {RESOURCE}={} {FENCING_TOKEN}={}{of_share}\n",
        quoted(&detached.to_string()),
        quoted(detached.resource()),
        digits(detached.fencing_token().map(FencingToken::get))
    )
}

pub(crate) async fn extend(arguments: Extend, report: &Report) -> Result<u8, Failure> {
    let handle = &arguments.handle.lease()?;
    check_ttl(&arguments.handle, handle).await?;
    let builder = builder(&arguments.handle, handle)?
        .name("quorlock extend")
        .ttl(handle.ttl());
    let redlock = connect(builder).await?;
    let lease = redlock.attach(handle).await.map_err(|error| match error {
        AttachError::Config(_) | AttachError::NotIssued { .. } => Failure::usage(error),
        AttachError::Lost(gone) => lost(&gone.to_string()),
        other => Failure::new(exit::NO_QUORUM, other.to_string()),
    })?;
    let valid = lease.remaining();
    if lease.detach().is_none() {
        return Err(lost("the lease ended before it was extended"));
    }
    let printed = out::print(
        report,
        || validity(handle, valid),
        || {
            format!(
                "{}: valid for another {}\n",
                escape_control_characters(handle.resource()),
                short(valid)
            )
        },
    );
    clean_up(&redlock, CLEAN_UP).await;
    printed.map(|()| exit::OK)
}

/// Refuses a TTL that looks mistyped, before a client registers it as its guard window.
///
/// The nodes can tell: a lock's keys never expire earlier than a TTL after its owner token was made.
async fn check_ttl(arguments: &Handle, handle: &DetachedLease) -> Result<(), Failure> {
    if handle.ttl() <= arguments.guard_window.unwrap_or(locking::USUAL_WINDOW) {
        return Ok(());
    }
    let observer = nodes::connect(&arguments.existing, Some(handle.resource())).await?;
    // A stored window limits the TTL by itself.
    if observer.guard_window().is_some() {
        return Ok(());
    }
    let lock = observer
        .inspect(handle.resource())
        .await
        .map_err(Failure::usage)?;
    let keys = lock.nodes.iter().filter_map(|node| node.key.as_ref().ok());
    let own = keys.filter_map(|key| match &key.value {
        KeyValue::Owner(owner) if *owner == handle.owner() => Some(key.remaining.unwrap_or_default()),
        KeyValue::Group(entries) => Some(
            entries
                .iter()
                .find(|entry| entry.owner == handle.owner())?
                .remaining,
        ),
        _ => None,
    });
    let Some(remaining) = own.max() else {
        return Err(match lock.status {
            LockStatus::Unknown => Failure::new(
                exit::NO_QUORUM,
                "too few nodes answered to tell who holds the lock",
            ),
            _ => lost(&format!(
                "lease on {:?} lost: no node has its key",
                handle.resource()
            )),
        });
    };
    let now = SystemTime::now();
    let age = now.duration_since(handle.owner().began().unwrap_or(now));
    match handle.ttl() <= age.unwrap_or_default() + remaining + CLOCKS_DIFFER {
        true => Ok(()),
        false => Err(Failure::usage(format!(
            "the handle's TTL of {ttl} is longer than the one that the lock was acquired with: give the handle as it was printed. If \
             the TTL is right, give all clients of these nodes --guard-window '{ttl}', this one too",
            ttl = humantime::format_duration(handle.ttl())
        ))),
    }
}

pub(crate) async fn release(arguments: Handle, report: &Report) -> Result<u8, Failure> {
    let handle = &arguments.lease()?;
    // A client that only deletes need not register.
    let redlock = connect(builder(&arguments, handle)?.observe()).await?;
    let outcome = redlock.release_detached(handle).await.map_err(Failure::usage)?;
    let code = match outcome {
        ReleaseOutcome::Released => exit::OK,
        ReleaseOutcome::AlreadyGone => exit::LOST,
        _ => exit::NO_QUORUM,
    };
    let printed = out::print(
        report,
        || json!({"resource": handle.resource(), "outcome": outcome.kind()}),
        || format!("{}: {outcome}\n", escape_control_characters(handle.resource())),
    );
    clean_up(&redlock, CLEAN_UP).await;
    printed.map(|()| code)
}

fn lost(what: &str) -> Failure {
    Failure::new(exit::LOST, what)
}

/// Returns a builder for the handle's nodes.
fn builder(arguments: &Handle, handle: &DetachedLease) -> Result<RedlockBuilder, Failure> {
    let builder = nodes::builder_for(&arguments.existing)?.for_resources([handle.resource()]);
    Ok(arguments
        .guard_window
        .into_iter()
        .fold(builder, RedlockBuilder::guard_window))
}

async fn connect(builder: RedlockBuilder) -> Result<Redlock, Failure> {
    let connected = builder.watchdog(false).connect().await;
    connected.map_err(|error| nodes::not_connected(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_what_is_exported() {
        let handle = "01a22951-9b43-788f-a88b-4954003a191e:17:30000:it's";
        assert_eq!(
            exported(&handle.parse().unwrap(), false),
            "export QUORLOCK_HANDLE='01a22951-9b43-788f-a88b-4954003a191e:17:30000:it'\\''s' QUORLOCK_RESOURCE='it'\\''s' \
             QUORLOCK_FENCING_TOKEN=17\n"
        );
        let after_a_share = exported(&handle.parse().unwrap(), true);
        assert!(after_a_share.ends_with("=17 QUORLOCK_PERMIT= QUORLOCK_READ_TOKEN=17\n"));
    }
}
