//! `quorlock hold`: holds a lock for the program that keeps standard input open.

use std::io::{self, IsTerminal, copy, sink, stdin};
use std::pin::pin;
use std::thread;

use futures_util::FutureExt;
use quorlock::{Lease, Redlock};
use tokio::sync::oneshot;
use tokio::time::{sleep_until, timeout_at};

use crate::args::Hold;
use crate::connect::locking;
use crate::connect::nodes::{self, CLEAN_UP, clean_up};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::holding::acquire;
use crate::holding::release::report_release;
use crate::holding::supervise::Times;
use crate::output::event::{Event, Weight};
use crate::output::format::json_line;
use crate::output::out;
use crate::output::report::Report;
use crate::output::stream::Blocking;
use crate::process::signals::Signals;

pub(crate) async fn hold(arguments: Hold, report: &Report) -> Result<End, Failure> {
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
    let redlock = match signals.or(builder.connect()).await {
        Ok(redlock) => redlock.map_err(|error| nodes::not_connected(&error))?,
        Err(signal) => return Ok(End::by(signal)),
    };
    let lock = &arguments.lock;
    locking::check_window(
        redlock.guard_window(),
        &lock.times,
        redlock.has_restart_guard(),
        report,
    );
    let end = connected(&arguments, &redlock, &mut signals, report).await;
    clean_up(&redlock, CLEAN_UP).await;
    end
}

async fn connected(
    arguments: &Hold,
    redlock: &Redlock,
    signals: &mut Signals,
    report: &Report,
) -> Result<End, Failure> {
    let resource = arguments.resource.as_str();
    // The thread that reads the input may start later than the acquire ends.
    if Blocking(stdin()).has_ended() {
        return Err(ended_early(Ok(())));
    }
    let mut closed = pin!(input_closed()?);
    let acquiring = acquire::acquire(
        redlock,
        resource,
        locking::request(redlock, resource, &arguments.lock),
        &arguments.lock,
        report,
    );
    let lease = tokio::select! {
        biased;
        ended = &mut closed => return Err(ended_early(ended)),
        lease = signals.or(acquiring) => match lease {
            Ok(lease) => lease.map_err(|failure| locking::not_acquired(failure, &arguments.lock))?,
            Err(signal) => return Ok(End::by(signal)),
        },
    };
    let outcome = {
        let mut held = pin!(held(&lease, closed));
        loop {
            match signals.or(&mut held).await {
                Ok(outcome) => break outcome?,
                Err(signal) if stdin().is_terminal() => break Outcome::Release(End::by(signal)),
                // Ctrl-C and service managers signal the program, too. The program needs the lock until it has stopped.
                Err(_) => report.event(&Event::Log {
                    weight: Weight::Notice,
                    text: &format!("{resource} stays locked until standard input is closed"),
                }),
            }
        }
    };
    let end = match outcome {
        Outcome::Release(end) => end,
        Outcome::Unreadable(error) => return Err(leave_to_expire(lease, &error)),
    };
    let handle = lease.handle();
    let outcome = &lease.release().await;
    if end != End::Code(exit::LOST) {
        report_release(&handle, outcome, report)?;
    }
    Ok(end)
}

/// How the holding ends.
enum Outcome {
    /// The program has stopped, or its time to stop is over.
    Release(End),
    /// Standard input has failed, so nothing tells when the program stops.
    Unreadable(io::Error),
}

/// Returns the failure for an input that ends or fails before the lock is acquired.
fn ended_early(ended: io::Result<()>) -> Failure {
    let what = match ended {
        Ok(()) => "standard input ended before the lock was acquired".to_owned(),
        Err(error) => format!("cannot read standard input ({error})"),
    };
    Failure::usage(format!("{what}: keep it open for as long as the lock is needed"))
}

/// Stops renewing, and leaves the keys. The program has the rest of the TTL to notice that the output has ended.
fn leave_to_expire(lease: Lease, error: &io::Error) -> Failure {
    let cause = match lease.detach() {
        Some(left) => format!("{error}; {} stays locked until its TTL is over", left.resource()),
        None => error.to_string(),
    };
    Failure::system("read standard input", &cause)
}

/// Tells the program of the lease and of its loss. Returns when the holding is to end.
async fn held(lease: &Lease, closed: impl Future<Output = io::Result<()>>) -> Result<Outcome, Failure> {
    let times = Times::new(lease.ttl(), None, None)?;
    let tell = |event: Event<'_>| out::write(json_line(event.json()).as_bytes());
    let mut closed = pin!(closed);
    if !tell(Event::Acquired { lease })? {
        return Err(Failure::system("print the result", &"nobody reads it"));
    }
    let told = tokio::select! {
        biased;
        lost = lease.expiring(times.lead()) => tell(Event::Lost { lost: &lost, deadline: lease.deadline(), paused: None }),
        ended = &mut closed => {
            let code = if lease.is_held() { exit::OK } else { exit::LOST };
            return Ok(ended.map_or_else(Outcome::Unreadable, |()| Outcome::Release(End::Code(code))));
        }
        () = lease.asked_to_stop() => tell(Event::Broken { lease }),
    };
    // The program has been told how long it may take to stop. After a loss, the remaining keys keep others out for that time.
    let deadline = lease.deadline().into();
    if let Ok(Err(_)) = timeout_at(deadline, closed).await {
        // An input that has failed does not show that the program has stopped.
        sleep_until(deadline).await;
    }
    told.map(|_| Outcome::Release(End::Code(exit::LOST)))
}

/// Returns a future that is ready when standard input ends or fails.
fn input_closed() -> Result<impl Future<Output = io::Result<()>>, Failure> {
    let (sender, ended) = oneshot::channel();
    let reader = thread::Builder::new().spawn(move || sender.send(read_to_end()));
    reader.map_err(|error| Failure::system("read standard input", &error))?;
    Ok(ended.map(|ended| ended.map_err(io::Error::other)?))
}

/// Discards standard input up to its end.
fn read_to_end() -> io::Result<()> {
    let mut input = Blocking(stdin());
    match copy(&mut input, &mut sink()) {
        Ok(_) => Ok(()),
        // A socket that was reset, and a terminal that was closed, end with an error.
        Err(_) if input.is_hung_up() => Ok(()),
        Err(error) => Err(error),
    }
}
