//! The least that a hand-over on five masters takes: blocking sockets, and an order that is fixed in advance. There are no tokens,
//! checks or timeouts. All times are in milliseconds, from a release to the next grant.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use uuid::Uuid;

use crate::common::sockets::Connections;
use crate::common::wire;
use crate::contender::TTL;

type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The last node announces releases.
struct Waiter {
    nodes: Connections,
    announcer: usize,
    subscription: BufReader<TcpStream>,
    /// Also the name of the channel that wakes this waiter.
    token: String,
}

/// Each release goes out in one write with the next acquire.
pub(crate) fn within_process(addresses: &[SocketAddr], hold: Duration, holds: usize) -> Outcome<Vec<f64>> {
    let mut nodes = Connections::connect(addresses)?;
    let [key, token] = [(); 2].map(|()| Uuid::new_v4().to_string());
    let commands = [
        wire::release(&nodes.digest, &key, &token),
        wire::acquire(&key, &token, TTL),
    ];
    nodes.ask(&commands[1..])?;
    let mut times = Vec::new();
    for _ in 0..holds {
        nodes.drain()?;
        thread::sleep(hold);
        let released = Instant::now();
        nodes.ask(&commands)?;
        times.push(released.elapsed().as_secs_f64() * 1e3);
    }
    Ok(times)
}

/// Two threads stand for two processes. One message wakes the next holder, and nobody else.
pub(crate) fn between_processes(addresses: &[SocketAddr], hold: Duration, holds: usize) -> Outcome<Vec<f64>> {
    let (mut first, mut second) = (Waiter::connect(addresses)?, Waiter::connect(addresses)?);
    let (wake_first, wake_second) = (first.wake_up(), second.wake_up());
    second.nodes.send_to(second.announcer, &wake_first)?;
    let (of_first, of_second) = thread::scope(|scope| {
        let other = scope.spawn(|| second.alternate(&wake_first, hold, holds / 2));
        (first.alternate(&wake_second, hold, holds / 2), other.join())
    });
    let mut all = [of_first?, of_second.map_err(|_| "a waiter has panicked")??].concat();
    all.sort_unstable();
    Ok(all
        .windows(2)
        .map(|pair| (pair[1].0 - pair[0].1).as_secs_f64() * 1e3)
        .collect())
}

impl Waiter {
    fn connect(addresses: &[SocketAddr]) -> Outcome<Waiter> {
        let (announcer, token) = (addresses.len() - 1, Uuid::new_v4().to_string());
        let mut stream = TcpStream::connect(addresses[announcer])?;
        stream.set_read_timeout(Some(TTL))?;
        stream.write_all(&wire::command(&["SUBSCRIBE", &token]))?;
        let mut waiter = Waiter {
            nodes: Connections::connect(addresses)?,
            announcer,
            subscription: BufReader::new(stream),
            token,
        };
        waiter.read_until(":1")?;
        Ok(waiter)
    }

    fn wake_up(&self) -> Vec<u8> {
        wire::command(&["PUBLISH", &self.token, "free"])
    }

    /// Returns the start and the end of each hold.
    fn alternate(
        &mut self,
        wake_other: &[u8],
        hold: Duration,
        holds: usize,
    ) -> Outcome<Vec<(Instant, Instant)>> {
        let mut times = Vec::new();
        // Each waiter has a key of its own, because a server may read the acquire before the other connection's release.
        let key = &self.token;
        let acquire = [wire::acquire(key, &self.token, TTL)];
        let release = [wire::release(&self.nodes.digest, key, &self.token)];
        for _ in 0..holds {
            self.read_until("free")?;
            self.nodes.ask(&acquire)?;
            let granted = Instant::now();
            self.nodes.drain()?;
            thread::sleep(hold);
            times.push((granted, Instant::now()));
            self.nodes.send(&release)?;
            self.nodes.send_to(self.announcer, wake_other)?;
            self.nodes.drain()?;
        }
        Ok(times)
    }

    fn read_until(&mut self, last_line: &str) -> Outcome<()> {
        for line in (&mut self.subscription).lines() {
            if line? == last_line {
                return Ok(());
            }
        }
        Err("connection closed".into())
    }
}
