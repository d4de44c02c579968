//! `quorlock hold`: holds a lock for the program that keeps standard input open.

use std::io::{IsTerminal, copy, sink, stdin};
use std::pin::pin;
use std::thread;

use futures_util::FutureExt;
use quorlock::{Lease, Redlock};
use tokio::sync::oneshot;
use tokio::time::timeout_at;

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
        !lock.no_restart_guard,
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
        () = &mut closed => {
            return Err(Failure::usage("standard input ended before the lock was acquired: keep it open for as long as the lock is needed"));
        }
        lease = signals.or(acquiring) => match lease {
            Ok(lease) => lease.map_err(|failure| locking::not_acquired(failure, &arguments.lock))?,
            Err(signal) => return Ok(End::by(signal)),
        },
    };
    let end = {
        let mut held = pin!(held(&lease, closed));
        loop {
            match signals.or(&mut held).await {
                Ok(code) => break End::Code(code?),
                Err(signal) if stdin().is_terminal() => break End::by(signal),
                // Ctrl-C and service managers signal the program, too. The program needs the lock until it has stopped.
                Err(_) => report.event(&Event::Log {
                    weight: Weight::Notice,
                    text: &format!("{resource} stays locked until standard input is closed"),
                }),
            }
        }
    };
    let handle = lease.handle();
    let outcome = &lease.release().await;
    if end != End::Code(exit::LOST) {
        report_release(&handle, outcome, report)?;
    }
    Ok(end)
}

/// Tells the program of the lease and of its loss. Returns the exit code when the lock is to be released.
async fn held(lease: &Lease, closed: impl Future<Output = ()>) -> Result<u8, Failure> {
    let times = Times::new(lease.ttl(), None, None)?;
    let tell = |event: Event<'_>| out::write(json_line(event.json()).as_bytes());
    let mut closed = pin!(closed);
    if !tell(Event::Acquired { lease })? {
        return Err(Failure::system("print the result", &"nobody reads it"));
    }
    let told = tokio::select! {
        biased;
        lost = lease.expiring(times.lead()) => tell(Event::Lost { lost: &lost, deadline: lease.deadline(), paused: None }),
        () = &mut closed => return Ok(if lease.is_held() { exit::OK } else { exit::LOST }),
        () = lease.asked_to_stop() => tell(Event::Broken { lease }),
    };
    // The program has been told how long it may take to stop. After a loss, the remaining keys keep others out for that time.
    let _ = timeout_at(lease.deadline().into(), closed).await;
    told.map(|_| exit::LOST)
}

/// Returns a future that is ready at the end of standard input.
fn input_closed() -> Result<impl Future<Output = ()>, Failure> {
    let (open, closed) = oneshot::channel::<()>();
    let read = move || {
        let _ = copy(&mut stdin(), &mut sink()); // an input that cannot be read has ended, too
        drop(open);
    };
    let reader = thread::Builder::new().spawn(read);
    reader.map_err(|error| Failure::system("read standard input", &error))?;
    Ok(closed.map(drop))
}
