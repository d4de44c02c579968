//! `quorlock acquire`, `extend` and `release`: locks that outlive the process that acquired them.
//!
//! `acquire` detaches its lease and prints a handle, a string that contains the owner token, the fencing token, the TTL
//! and the lock name. A later process passes the handle to `extend` or `release`. Nothing renews the lock in between.

use std::fmt::Display;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use quorlock::cli::command_to_store_window;
use quorlock::cli::{self, BuilderExt, InspectionExt, RedlockExt};
use quorlock::node::KeyValue;
use quorlock::{
    AttachError, DetachedLease, FencingToken, Lease, LossReason, ReadToken, Redlock, RedlockBuilder,
    ReleaseOutcome,
};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::args::variables::{FENCING_TOKEN, HANDLE, PERMIT, READ_TOKEN, RESOURCE};
use crate::args::{Acquire, Extend, Handle};
use crate::connect::nodes::{self, CLEAN_UP_TIMEOUT, clean_up};
use crate::connect::{late_nodes, locking};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::holding::acquire;
use crate::holding::release::{Releaser, retry_time};
use crate::output::format::{at, millis, one_word, short};
use crate::output::report::{Report, escape_control_characters};
use crate::output::{holder, out};
use crate::process::signals::{END, Signals};

/// How far this machine's clock may lag behind the clock of the machine that acquired the lock.
/// With a larger lag, `extend` can take the handle's TTL for altered and exit with 2, unless `--guard-window`
/// covers that TTL or the nodes store a window.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(5);
const ENDED_BEFORE_EXTENSION: &str =
    "the lease expired or was lost before it could be extended: stop the work, and acquire the lock again";

pub(crate) async fn acquire(arguments: Acquire, report: &Report) -> Result<End, Failure> {
    locking::check(&arguments.resource, &arguments.lock)?;
    let urls = nodes::urls(&arguments.nodes)?;
    let mut signals = Signals::for_command()?;
    let connecting = async {
        let name = "a handle of quorlock acquire".to_owned();
        let builder = locking::builder(
            &arguments.nodes,
            &urls,
            &arguments.resource,
            &arguments.lock,
            name,
        )?;
        // If the stored window shrinks during the wait, the lease gets no handle, and its keys must expire soon.
        connect(builder.short_keys()).await
    };
    let redlock = match signals.or(connecting).await {
        Ok(redlock) => redlock?,
        Err(signal) => return Ok(End::by(signal)),
    };
    let mut request =
        locking::request(&redlock, &arguments.resource, &arguments.lock).min_hold(arguments.min_hold);
    if let Some(max_hold) = arguments.max_hold {
        request = request.max_hold(max_hold);
    }
    let acquiring = async {
        let wait = locking::wait(&arguments.lock).wait;
        let limit = late_nodes::limit_before_acquire(wait, arguments.nodes.connect_timeout);
        late_nodes::wait(&redlock, limit).await;
        check_window(&redlock, &arguments).await?;
        acquire::acquire(&redlock, &arguments.resource, request, &arguments.lock, report).await
    };
    let end = match signals.or(acquiring).await {
        Ok(Ok(lease)) => detach_and_print(&redlock, lease, arguments.export, report).await,
        Ok(Err(failure)) => Err(locking::not_acquired(failure, &arguments.lock)),
        Err(signal) => Ok(End::by(signal)),
    };
    clean_up(&redlock, CLEAN_UP_TIMEOUT).await;
    end
}

/// Refuses a TTL above the guard window. The library does so, too, but only after the restart guard, and with advice
/// for programs.
async fn check_window(redlock: &Redlock, arguments: &Acquire) -> Result<(), Failure> {
    let times = &arguments.lock.times;
    if !times.is_ttl_given || locking::window_below_ttl(redlock, times).is_none() {
        return Ok(());
    }
    // If the connected nodes were emptied, only a slower node may still store a longer window.
    redlock.wait_for_late_nodes(arguments.nodes.connect_timeout).await;
    let Some(window) = locking::window_below_ttl(redlock, times) else {
        return Ok(());
    };
    let [ttl, window] = [times.ttl, window].map(one_word);
    let setting = format!("--guard-window {ttl} (QUORLOCK_GUARD_WINDOW)");
    // A longer window delays all locks of a prefix, so a prefix that stores none is better left alone.
    let (whose, raise) = match redlock.guard_window() {
        Some(_) => {
            let store = command_to_store_window(times.ttl);
            (
                "the set's",
                format!("give every client of this key prefix {setting}, and run `{store}` for it"),
            )
        }
        None => (
            "the",
            format!(
                "move the lock to a new --key-prefix on all hosts at once, and give every client there {setting}"
            ),
        ),
    };
    Err(Failure::usage(format!(
        "--ttl {ttl} is longer than {whose} guard window of {window}. Use `quorlock run`, which renews the lock. Or \
         {raise}. Server restarts then pause that prefix's locks for {ttl}"
    )))
}

/// Returns `None` if the lease has ended.
fn detach(lease: Lease) -> Result<Option<DetachedLease>, Failure> {
    lease
        .try_detach()
        .map_err(|error| Failure::usage(error.to_string()))
}

/// Detaches the lease, and prints its handle. Releases the lock if the handle cannot be printed.
async fn detach_and_print(
    redlock: &Redlock,
    lease: Lease,
    is_export: bool,
    report: &Report,
) -> Result<End, Failure> {
    let validity = lease.remaining();
    let Some(detached) = detach(lease)? else {
        return Err(lease_lost(
            "the lease ended before its handle could be printed: try again with a longer --ttl",
        ));
    };
    let reason = match print_handle(&detached, validity, is_export, report) {
        Ok(true) => return Ok(End::Code(exit::OK)),
        Ok(false) => "cannot print the handle, because standard output is closed".to_owned(),
        Err(failure) => format!("{} (the lock's handle)", failure.message),
    };
    // The caller did not receive the handle and cannot release the lock, so release it here.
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

/// Prints the handle. Returns `false` if standard output is a closed pipe.
fn print_handle(
    detached: &DetachedLease,
    validity: Duration,
    is_export: bool,
    report: &Report,
) -> Result<bool, Failure> {
    out::print_for_scripts(
        report,
        || handle_document(detached, validity),
        || {
            if is_export {
                export_line(detached, std::env::var_os(READ_TOKEN).is_some())
            } else {
                format!("{detached}\n")
            }
        },
    )
}

fn handle_document(detached: &DetachedLease, validity: Duration) -> Value {
    let mut document = lease_document(detached, validity);
    document["handle"] = detached.to_string().into();
    document["owner"] = detached.owner().value().into();
    document
}

fn lease_document(detached: &DetachedLease, validity: Duration) -> Value {
    json!({
        "resource": detached.resource(), "fencing_token": detached.fencing_token().map(FencingToken::get),
        "read_token": detached.read_token().map(ReadToken::get), "permit": detached.share().and_then(holder::permit),
        "valid_ms": millis(validity), "valid_until": at(Instant::now() + validity),
    })
}

/// Returns the `export` statement that `--export` prints for a shell to evaluate.
///
/// The variables for read locks and semaphore permits are included if this lease is one of those, or if the environment
/// still has their values from an earlier acquire, which must be overwritten.
fn export_line(detached: &DetachedLease, has_stale_share_variables: bool) -> String {
    let share_variables = if has_stale_share_variables || detached.share().is_some() {
        format!(
            " {PERMIT}={} {READ_TOKEN}={}",
            number_or_empty(detached.share().and_then(holder::permit).map(u64::from)),
            number_or_empty(detached.read_token().map(ReadToken::get))
        )
    } else {
        String::new()
    };
    format!(
        "export {HANDLE}={} {RESOURCE}={} {FENCING_TOKEN}={}{share_variables}\n",
        shell_quoted(&detached.to_string()),
        shell_quoted(detached.resource()),
        number_or_empty(detached.fencing_token().map(FencingToken::get))
    )
}

fn shell_quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

fn number_or_empty(number: Option<u64>) -> String {
    number.map(|number| number.to_string()).unwrap_or_default()
}

/// Resumes the lease that the handle string describes, which renews the lock for another TTL, and leaves the lock held on exit.
pub(crate) async fn extend(arguments: Extend, report: &Report) -> Result<End, Failure> {
    let handle = &arguments.handle.lease()?;
    let needed_window = match window_for(&arguments.handle, handle).await {
        Ok(window) => window,
        Err(failure) => window_for(&arguments.handle, &cli::without_line_end(handle).ok_or(failure)?).await?,
    };
    let mut builder = builder(&arguments.handle, handle)?
        .name("quorlock extend")
        .ttl(handle.ttl());
    if let Some(window) = needed_window {
        builder = builder.guard_window(window);
    }
    let redlock = connect(builder).await?;
    let late = late_nodes::names(&redlock);
    // Extend before any wait, which could end a lease that is about to expire.
    let (extended, mut valid_until) = extend_once(&redlock, handle).await?;
    // Use the new handle from here on: its lock name has no trailing line end.
    let handle = &extended;
    let mut signals = listen_for_wait(&late);
    if let Some(signals) = &mut signals {
        let second_extension = async {
            // A maximum hold may have left the lease much less than its TTL.
            let validity = valid_until.saturating_duration_since(Instant::now());
            let limit = wait_limit(&arguments.handle, handle).min(validity / 4);
            late_nodes::wait(&redlock, limit).await;
            if late_nodes::are_all_down(&redlock, &late) {
                return Ok(valid_until);
            }
            tracing::debug!("extending again, for the nodes that were still connecting");
            let Ok(outcome) = timeout(limit, extend_once(&redlock, handle)).await else {
                tracing::debug!("the second extension has timed out, so the first stands");
                return Ok(valid_until);
            };
            outcome.map(|(_, until)| until)
        };
        match signals.or(second_extension).await {
            Ok(Ok(later)) => valid_until = later,
            Ok(Err(failure)) if failure.code == exit::LOST => return Err(failure),
            // After a signal, or without a quorum, the first extension stands.
            Ok(Err(_)) | Err(_) => {}
        }
    }
    let validity = valid_until.saturating_duration_since(Instant::now());
    if validity.is_zero() {
        return Err(lease_lost(ENDED_BEFORE_EXTENSION));
    }
    let printed = out::print(
        report,
        || lease_document(handle, validity),
        || {
            format!(
                "{}: valid for another {}\n",
                escape_control_characters(handle.resource()),
                short(validity)
            )
        },
    );
    clean_up(&redlock, CLEAN_UP_TIMEOUT).await;
    printed.map(|()| end_after_wait(exit::OK, signals))
}

/// Renews the lock for another TTL, and returns its handle and the end of its validity. Cancelling the call releases nothing.
async fn extend_once(redlock: &Redlock, handle: &DetachedLease) -> Result<(DetachedLease, Instant), Failure> {
    let lease = redlock.attach(handle).await.map_err(|error| match error {
        AttachError::Config(_) | AttachError::NotIssued { .. } => Failure::usage(error),
        AttachError::Lost(lost) => match &lost.reason {
            LossReason::Gone(votes) => not_found(redlock, handle, votes),
            _ => lease_lost(&lost.to_string()),
        },
        other => Failure::new(exit::NO_QUORUM, other.to_string()),
    })?;
    let valid_until = Instant::now() + lease.remaining();
    let detached = detach(lease)?.ok_or_else(|| lease_lost(ENDED_BEFORE_EXTENSION))?;
    Ok((detached, valid_until))
}

/// Listens for the signals that end the wait for the `late` nodes. Returns `None` if the command should not wait.
fn listen_for_wait(late: &[Arc<str>]) -> Option<Signals> {
    if late.is_empty() {
        return None;
    }
    Signals::listen(&END).ok()
}

/// Returns how the command ends. TERM or HUP in the wait does not change the exit code. After INT or QUIT, a shell
/// would go on with its script unless the command dies of that signal. bash ignores QUIT itself, so a bash
/// script then needs `set -e` to end.
fn end_after_wait(code: u8, signals: Option<Signals>) -> End {
    let Some(mut signals) = signals else {
        return End::Code(code);
    };
    let interrupt = [Signal::INT, Signal::QUIT]
        .into_iter()
        .find(|signal| signals.has_received(&[*signal]));
    interrupt.map_or(End::Code(code), End::by)
}

fn wait_limit(arguments: &Handle, handle: &DetachedLease) -> Duration {
    late_nodes::limit_for_lease(handle.ttl(), arguments.existing.nodes.connect_timeout)
}

/// Returns the guard window that `extend` needs for the handle's TTL, or `None` if the command's own window covers that
/// TTL. Rejects a handle whose TTL appears to have been altered, because the client would register for that long.
///
/// A lock's keys expire no earlier than one TTL after the owner token was created. The real TTL is therefore at most the token's
/// age plus the keys' remaining time.
async fn window_for(arguments: &Handle, handle: &DetachedLease) -> Result<Option<Duration>, Failure> {
    let own = arguments
        .guard_window
        .unwrap_or(locking::LIBRARY_DEFAULT_GUARD_WINDOW);
    if handle.ttl() <= own {
        return Ok(None);
    }
    let observer = connect(builder(arguments, handle)?.observe()).await?;
    // If the nodes store a guard window, the library itself rejects any longer TTL.
    if let Some(stored) = observer.guard_window() {
        return Ok((handle.ttl() <= stored).then(|| handle.ttl()));
    }
    late_nodes::wait_unless_decided(&observer, handle.resource(), wait_limit(arguments, handle)).await;
    let lock = observer
        .inspect(handle.resource())
        .await
        .map_err(Failure::usage)?;
    let keys = lock.nodes.iter().filter_map(|node| node.key.as_ref().ok());
    let remaining_times = keys.filter_map(|key| match &key.value {
        KeyValue::Owner(owner) if *owner == handle.owner() => Some(key.remaining.unwrap_or_default()),
        KeyValue::Group(entries) => Some(
            entries
                .iter()
                .find(|entry| entry.owner == handle.owner())?
                .remaining,
        ),
        _ => None,
    });
    let Some(remaining) = remaining_times.max() else {
        return Err(if lock.lacks_answers() {
            Failure::new(
                exit::NO_QUORUM,
                "too few nodes answered to determine who holds the lock: `quorlock status` shows which nodes are down",
            )
        } else {
            not_found(&observer, handle, &"no node that answered has its key")
        });
    };
    let now = SystemTime::now();
    let age = now.duration_since(handle.owner().began().unwrap_or(now));
    if handle.ttl() <= age.unwrap_or_default() + remaining + MAX_CLOCK_SKEW {
        return Ok(Some(handle.ttl()));
    }
    Err(Failure::usage(format!(
        "the handle's TTL of {ttl} is longer than the one that the lock was acquired with: give the handle as it was printed. If \
         the TTL is right, give all clients of these nodes --guard-window '{ttl}', this one too",
        ttl = humantime::format_duration(handle.ttl())
    )))
}

/// Releases the handle's lock. During a change of the set, distant joining nodes can keep their keys until
/// those keys expire.
pub(crate) async fn release(arguments: Handle, report: &Report) -> Result<End, Failure> {
    let handle = &arguments.lease()?;
    // Connect as an observer, which does not register. A registration protects clients that acquire locks, and this client only
    // deletes keys.
    let mut builder = builder(&arguments, handle)?.observe();
    // The handle does not say how much of its TTL is left.
    let ttl = handle.ttl();
    if !arguments.is_connect_timeout_given {
        builder = builder.connect_within(retry_time(ttl));
    }
    let redlock = connect(builder).await.map_err(|mut failure| {
        let resource = handle.resource();
        failure.message += &format!("; {resource} may stay blocked for its TTL");
        failure
    })?;
    // Afterwards, a missing key may be one that this release has deleted, so the first replies must decide.
    let trimmed = cli::without_line_end(handle);
    let name = trimmed.as_ref().unwrap_or(handle).resource();
    let limit = wait_limit(&arguments, handle);
    late_nodes::wait_unless_decided(&redlock, name, limit).await;
    let late = late_nodes::names(&redlock);
    let (first, resource) = redlock.release_and_name(handle).await.map_err(Failure::usage)?;
    let mut names = vec![&*resource, handle.resource()];
    names.dedup();
    let validity = match first {
        ReleaseOutcome::Released => "valid",
        ReleaseOutcome::AlreadyGone => "ended",
        _ => "unknown",
    };
    let mut releaser = Releaser::new(&redlock, report);
    // A signal ends this wait and the process, because no handler is installed yet.
    let outcome = releaser
        .confirm(&names, handle.owner(), retry_time(ttl), first.clone(), pending())
        .await;
    let (code, doubt) = match (&first, &outcome) {
        (ReleaseOutcome::Released, _) => (exit::OK, ""),
        (_, ReleaseOutcome::Released) => (
            exit::NO_QUORUM,
            ", which needs no retry, but it is unknown whether the lease was still valid",
        ),
        (_, ReleaseOutcome::AlreadyGone) => (exit::LOST, ""),
        _ => (exit::NO_QUORUM, ""),
    };
    // Listen before the output, so that a script that has read the outcome cannot change the exit code with TERM or HUP.
    let mut signals = listen_for_wait(&late);
    let line = match outcome {
        ReleaseOutcome::AlreadyGone => format!("{resource}: {}", no_such_lease(&redlock)),
        _ => format!("{resource}: {outcome}{doubt}"),
    };
    let printed = out::print(
        report,
        || {
            json!({
                "resource": &*resource, "key_prefix": redlock.prefix_of_keys(), "outcome": outcome.kind(),
                "validity": validity,
            })
        },
        || escape_control_characters(&line) + "\n",
    );
    if let Some(signals) = &mut signals {
        let second_release = async {
            late_nodes::wait(&redlock, limit).await;
            // The library retries the deletion, too, but its backoff can outlast this process.
            if late_nodes::is_any_up(&redlock, &late) {
                let _ = timeout(limit, redlock.release_detached(handle)).await;
            }
        };
        let _ = signals.or(second_release).await;
    }
    releaser.clean_up().await;
    printed.map(|()| end_after_wait(code, signals))
}

/// Describes a lease that the nodes do not have. A handle does not name its key prefix, so the lease may be
/// valid under another prefix.
fn no_such_lease(redlock: &Redlock) -> String {
    format!(
        "the key prefix {:?} has no such lease. If the lock was acquired with another --key-prefix, give that \
         prefix. Otherwise the lease is lost: it has expired or was released, and another client may hold \
         the lock",
        redlock.prefix_of_keys()
    )
}

/// Returns the failure of `extend` for a lease that the nodes do not have. `evidence` has their answers.
fn not_found(redlock: &Redlock, handle: &DetachedLease, evidence: &dyn Display) -> Failure {
    let resource = handle.resource();
    lease_lost(&format!("{resource}: {} ({evidence})", no_such_lease(redlock)))
}

fn lease_lost(what: &str) -> Failure {
    Failure::new(exit::LOST, what)
}

/// Returns a client builder for the nodes that store the handle's lock.
fn builder(arguments: &Handle, handle: &DetachedLease) -> Result<RedlockBuilder, Failure> {
    let mut builder = nodes::builder_for(&arguments.existing)?
        .for_resources([handle.resource()])
        .passing_states_within(None);
    if let Some(window) = arguments.guard_window {
        builder = builder.guard_window(window);
    }
    Ok(builder)
}

/// Connects with automatic renewal disabled, because the process exits while the lock is still held.
async fn connect(builder: RedlockBuilder) -> Result<Redlock, Failure> {
    nodes::connect(builder.watchdog(false), late_nodes::LOCK_GRACE).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_line_quotes_for_shell() {
        let handle = "01a22951-9b43-788f-a88b-4954003a191e:17:30000:it's";
        assert_eq!(
            export_line(&handle.parse().unwrap(), false),
            "export QUORLOCK_HANDLE='01a22951-9b43-788f-a88b-4954003a191e:17:30000:it'\\''s' QUORLOCK_RESOURCE='it'\\''s' \
             QUORLOCK_FENCING_TOKEN=17\n"
        );
        let after_a_share = export_line(&handle.parse().unwrap(), true);
        assert!(after_a_share.ends_with("=17 QUORLOCK_PERMIT= QUORLOCK_READ_TOKEN=17\n"));
    }
}
