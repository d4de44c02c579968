//! Blocking reads and writes on a standard stream that may be in non-blocking mode.
//!
//! The `O_NONBLOCK` flag is shared by all processes that inherited the pipe or terminal. Any of them may set
//! the flag at any time, and may rely on it. So the CLI leaves the flag unchanged, and waits with `poll`
//! instead.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// A stream whose calls wait instead of failing with `WouldBlock` or `Interrupted`.
#[derive(Debug)]
pub(crate) struct Blocking<S>(pub(crate) S);

impl<S: AsFd> Blocking<S> {
    /// Returns whether the other end of the stream is closed.
    pub(crate) fn is_hung_up(&self) -> bool {
        let events = self.poll(PollFlags::IN, Some(&Timespec::default()));
        events.is_ok_and(|events| events.contains(PollFlags::HUP))
    }

    /// Retries `call` after `Interrupted`, and after `WouldBlock` once `poll` reports the event `ready`.
    fn retry<T>(&mut self, ready: PollFlags, mut call: impl FnMut(&mut S) -> io::Result<T>) -> io::Result<T> {
        loop {
            match call(&mut self.0) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.poll(ready, None)?;
                }
                result => return result,
            }
        }
    }

    fn poll(&self, wanted: PollFlags, timeout: Option<&Timespec>) -> io::Result<PollFlags> {
        let mut streams = [PollFd::new(&self.0, wanted)];
        loop {
            match poll(&mut streams, timeout) {
                Ok(_) => return Ok(streams[0].revents()),
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl<S: Read + AsFd> Blocking<S> {
    /// Returns whether the stream is at end of file, without waiting. If data is available, one byte is read
    /// and discarded.
    pub(crate) fn has_ended(&mut self) -> bool {
        let events = self.poll(PollFlags::IN, Some(&Timespec::default()));
        let is_ready = events.is_ok_and(|events| events.intersects(PollFlags::IN | PollFlags::HUP));
        is_ready && matches!(self.0.read(&mut [0]), Ok(0))
    }
}

impl<S: Read + AsFd> Read for Blocking<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.retry(PollFlags::IN, |stream| stream.read(buffer))
    }
}

impl<S: Write + AsFd> Write for Blocking<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.retry(PollFlags::OUT, |stream| stream.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.retry(PollFlags::OUT, Write::flush)
    }
}
