//! The floor's connections: blocking sockets, without runtime, timers or real error handling.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::wire::{self, Replies};

const PATIENCE: Timespec = Timespec {
    tv_sec: 2,
    tv_nsec: 0,
};

pub(crate) struct Connections {
    nodes: Vec<Connection>,
    /// Of the script that releases.
    pub(crate) digest: String,
}

struct Connection {
    stream: TcpStream,
    /// The number of answers to come.
    owed: usize,
    /// The server runs. Nothing is read from a stopped one.
    awake: bool,
    replies: Replies,
}

impl Connections {
    pub(crate) fn connect(addresses: &[SocketAddr]) -> std::io::Result<Connections> {
        let mut digest = String::new();
        let mut nodes = Vec::new();
        for address in addresses {
            let mut stream = TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            stream.write_all(&wire::load_script())?;
            let mut answer = [0; wire::LOADED];
            stream.read_exact(&mut answer)?;
            digest = wire::digest(&answer);
            nodes.push(Connection {
                stream,
                owed: 0,
                awake: true,
                replies: Replies::default(),
            });
        }
        Ok(Connections { nodes, digest })
    }

    pub(crate) fn set_awake(&mut self, node: usize, awake: bool) {
        self.nodes[node].awake = awake;
    }

    /// Sends commands to all nodes, and waits until a quorum has answered them.
    pub(crate) fn ask(&mut self, commands: &[Vec<u8>]) -> Result<(), String> {
        self.send(commands)?;
        while self.nodes.iter().filter(|node| node.owed == 0).count() <= self.nodes.len() / 2 {
            self.read_some()?;
        }
        Ok(())
    }

    fn send(&mut self, commands: &[Vec<u8>]) -> Result<(), String> {
        let bytes = commands.concat();
        self.nodes
            .iter_mut()
            .try_for_each(|node| node.write(&bytes, commands.len()))
    }

    pub(crate) fn drain(&mut self) -> Result<(), String> {
        while self.nodes.iter().any(|node| node.awake && node.owed > 0) {
            self.read_some()?;
        }
        Ok(())
    }

    /// Waits for answers, and reads those that have come.
    fn read_some(&mut self) -> Result<(), String> {
        let asked: Vec<usize> = (0..self.nodes.len())
            .filter(|number| self.nodes[*number].awake && self.nodes[*number].owed > 0)
            .collect();
        let mut waits: Vec<PollFd<'_>> = asked
            .iter()
            .map(|number| PollFd::new(&self.nodes[*number].stream, PollFlags::IN))
            .collect();
        if poll(&mut waits, Some(&PATIENCE)).map_err(|error| error.to_string())? == 0 {
            return Err("no answer".into());
        }
        let ready: Vec<bool> = waits.iter().map(|wait| !wait.revents().is_empty()).collect();
        for (number, _) in asked.into_iter().zip(ready).filter(|(_, ready)| *ready) {
            self.nodes[number].read()?;
        }
        Ok(())
    }
}

impl Connection {
    fn write(&mut self, bytes: &[u8], commands: usize) -> Result<(), String> {
        self.owed += commands;
        self.stream.write_all(bytes).map_err(|error| error.to_string())
    }

    fn read(&mut self) -> Result<(), String> {
        let mut buffer = [0; 4096];
        let length = self.stream.read(&mut buffer).map_err(|error| error.to_string())?;
        if length == 0 {
            return Err("connection closed".into());
        }
        let came = self.replies.count(&buffer[..length])?;
        self.owed = self.owed.saturating_sub(came);
        Ok(())
    }
}
