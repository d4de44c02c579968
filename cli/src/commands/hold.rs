//! `quorlock hold`: holds a lock on behalf of another program, for as long as that program keeps standard input open.
//!
//! This lets a program in any language use a lock. The client program starts `quorlock hold`, and reads JSON events
//! (acquired, lost, asked to stop) from its standard output. To release the lock, the program closes the pipe to
//! standard input, which also happens if the program crashes.

use std::io::{self, IsTerminal, copy, sink, stdin};
use std::pin::pin;
use std::thread;

use futures_util::FutureExt;
use quorlock::{Lease, Redlock};
use tokio::sync::oneshot;
use tokio::time::{sleep_until, timeout_at};

use crate::args::{Hold, LockTimes};
use crate::connect::{late_nodes, locking, nodes};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::holding::acquire;
use crate::holding::release::Releaser;
use crate::holding::times::Times;
use crate::output::event::{Event, EventLevel};
use crate::output::format::json_line;
use crate::output::out;
use crate::output::report::Report;
use crate::output::stream::Blocking;
use crate::process::signals::Signals;

pub(crate) async fn hold(arguments: Hold, report: &Report) -> Result<End, Failure> {
    // Called only for its check, which rejects a TTL that is too short to be renewed in time.
    Times::new(arguments.lock.times.ttl, None, None)?;
    locking::check(&arguments.resource, &arguments.lock)?;
    let urls = nodes::urls(&arguments.nodes)?;
    let mut signals = Signals::for_command()?;
    let builder = locking::builder(
        &arguments.nodes,
        &urls,
        &arguments.resource,
        &arguments.lock,
        "quorlock hold".to_owned(),
    )?;
    let redlock = match signals.or(nodes::connect(builder, late_nodes::LOCK_GRACE)).await {
        Ok(redlock) => redlock?,
        Err(signal) => return Ok(End::by(signal)),
    };
    let mut releaser = Releaser::new(&redlock, report);
    let end = acquire_and_hold(&arguments, &redlock, &mut releaser, &mut signals, report).await;
    releaser.clean_up().await;
    end
}

async fn acquire_and_hold(
    arguments: &Hold,
    redlock: &Redlock,
    releaser: &mut Releaser<'_>,
    signals: &mut Signals,
    report: &Report,
) -> Result<End, Failure> {
    let resource = arguments.resource.as_str();
    // Check synchronously first, because the acquire could finish before the reader thread notices that the input has
    // already ended.
    if Blocking(stdin()).has_ended() {
        return Err(input_ended_early(Ok(())));
    }
    let mut input_end = pin!(watch_input()?);
    let acquiring = acquire::acquire(
        redlock,
        resource,
        locking::request(redlock, resource, &arguments.lock),
        &arguments.lock,
        report,
    );
    let lease = tokio::select! {
        biased;
        ended = &mut input_end => return Err(input_ended_early(ended)),
        lease = signals.or(acquiring) => match lease {
            Ok(lease) => lease.map_err(|failure| locking::not_acquired(failure, &arguments.lock))?,
            Err(signal) => return Ok(End::by(signal)),
        },
    };
    let outcome = {
        let mut holding = pin!(wait_until_done(&lease, &arguments.lock.times, input_end, report));
        loop {
            match signals.or(&mut holding).await {
                Ok(outcome) => break outcome?,
                Err(signal) if stdin().is_terminal() => break HoldOutcome::Release(End::by(signal)),
                // Keep the lock. Ctrl-C and service managers usually signal the client program too, and the program
                // needs the lock until it has shut down.
                Err(_) => report.event(&Event::Log {
                    weight: EventLevel::Notice,
                    text: &format!("{resource} stays locked until standard input is closed"),
                }),
            }
        }
    };
    let end = match outcome {
        HoldOutcome::Release(end) => end,
        HoldOutcome::InputFailed(error) => return Err(leave_to_expire(lease, &error)),
    };
    let handle = lease.handle();
    let is_lost = end == End::Code(exit::LOST);
    releaser
        .release(&handle, lease.release(), is_lost, signals)
        .await?;
    Ok(end)
}

/// What to do with the lock when `hold` stops holding it.
enum HoldOutcome {
    /// Release the lock: the client program has stopped, or its deadline for stopping has passed.
    Release(End),
    /// Let the lock expire: reading standard input failed, so the client program may still be working.
    InputFailed(io::Error),
}

/// Returns the error to report if standard input ends or fails before the lock is acquired.
fn input_ended_early(ended: io::Result<()>) -> Failure {
    let what = match ended {
        Ok(()) => "standard input ended before the lock was acquired".to_owned(),
        Err(error) => format!("cannot read standard input ({error})"),
    };
    Failure::usage(format!("{what}: keep it open for as long as the lock is needed"))
}

/// Stops renewing the lease, but leaves its keys on the nodes. The client program then has the rest of the TTL to
/// notice that this process's output has ended, and to stop.
fn leave_to_expire(lease: Lease, error: &io::Error) -> Failure {
    let cause = if lease.is_held() {
        format!("{error}; {} stays locked until its TTL is over", lease.resource())
    } else {
        error.to_string()
    };
    // A lease that the guard window has shortened gives no handle, but its keys stay, too.
    let _ = lease.try_detach();
    Failure::system("read standard input", &cause)
}

/// Reports the lease to the client program. Returns when the program closes standard input, or when the program was
/// told to stop and the lease's deadline has passed.
async fn wait_until_done(
    lease: &Lease,
    options: &LockTimes,
    input_end: impl Future<Output = io::Result<()>>,
    report: &Report,
) -> Result<HoldOutcome, Failure> {
    let times = Times::new(lease.ttl(), None, None)?;
    let mut input_end = pin!(input_end);
    if !write_event(Event::Acquired { lease })? {
        return Err(Failure::system("print the result", &"standard output is closed"));
    }
    let written = tokio::select! {
        biased;
        lost = lease.expiring(times.lead()) => {
            let written = write_event(Event::Lost { lost: &lost, deadline: lease.deadline(), paused: None });
            times.explain_loss(&lost, options, report);
            written
        }
        ended = &mut input_end => {
            let code = if lease.is_held() { exit::OK } else { exit::LOST };
            return Ok(ended.map_or_else(HoldOutcome::InputFailed, |()| HoldOutcome::Release(End::Code(code))));
        }
        () = lease.asked_to_stop() => write_event(Event::Broken { lease }),
    };
    // The event gave the client program a deadline for stopping. Do not release before the program has stopped or that
    // deadline has passed: even after a loss, the remaining keys help to block other clients.
    let deadline = lease.deadline().into();
    if let Ok(Err(_)) = timeout_at(deadline, input_end).await {
        // A read error does not prove that the client program has stopped, so wait for the full deadline.
        sleep_until(deadline).await;
    }
    written.map(|_| HoldOutcome::Release(End::Code(exit::LOST)))
}

/// Writes an event to standard output as a line of JSON. Returns `false` if the pipe is closed.
fn write_event(event: Event<'_>) -> Result<bool, Failure> {
    out::write(json_line(event.json()).as_bytes())
}

/// Starts a thread that reads standard input. The returned future completes on end of file or on a read error.
fn watch_input() -> Result<impl Future<Output = io::Result<()>>, Failure> {
    let (sender, ended) = oneshot::channel();
    let reader = thread::Builder::new().spawn(move || sender.send(read_to_end()));
    reader.map_err(|error| Failure::system("read standard input", &error))?;
    Ok(ended.map(|ended| ended.map_err(io::Error::other)?))
}

/// Reads and discards standard input until end of file.
fn read_to_end() -> io::Result<()> {
    let mut input = Blocking(stdin());
    match copy(&mut input, &mut sink()) {
        Ok(_) => Ok(()),
        // A reset socket or a closed terminal returns an error instead of end of file, but also means that the other
        // side is gone.
        Err(_) if input.is_hung_up() => Ok(()),
        Err(error) => Err(error),
    }
}
