//! The manual's complete programs, and what `build.rs` puts in the place of their addresses and their work.

use std::{env, io, thread};

use tokio::sync::oneshot;

macro_rules! programs {
    ($($name:ident),*) => {
        $(pub(crate) mod $name {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));

            pub(super) fn run() {
                main().unwrap();
            }
        })*

        /// Runs a program's `main`, and panics if that fails.
        pub(crate) fn run(name: &str) {
            match name {
                $(stringify!($name) => $name::run(),)*
                _ => panic!("there is no program {name}"),
            }
        }
    };
}

programs![
    readme,
    rustdoc,
    first_lock,
    service,
    nightly,
    shards,
    blocking,
    saves_work,
    protects_data
];

fn url() -> String {
    env::var("QUORLOCK_NODES").unwrap()
}

/// Lasts until a line of input says how the work ends.
fn read_ending() -> String {
    println!("the work has begun");
    io::stdin()
        .lines()
        .next()
        .transpose()
        .unwrap()
        .unwrap_or_default()
}

fn end_work(ending: &str) -> io::Result<()> {
    match ending {
        "finish" => Ok(()),
        "panic" => panic!("the work has panicked"),
        _ => Err(io::Error::other("the work has failed")),
    }
}

fn blocking_work() -> io::Result<()> {
    end_work(&read_ending())
}

/// The first step lasts as long as the work of the other programs, and each later step a moment.
fn blocking_step(step: u32) -> io::Result<()> {
    if step == 0 {
        return blocking_work();
    }
    thread::sleep(common::MOMENT);
    Ok(())
}

async fn work() -> io::Result<()> {
    // Not `spawn_blocking`, which would keep a program from ending after its work was dropped.
    let (ended, ending) = oneshot::channel();
    thread::spawn(|| ended.send(read_ending()));
    end_work(&ending.await.unwrap())?;
    println!("the work has finished");
    Ok(())
}
