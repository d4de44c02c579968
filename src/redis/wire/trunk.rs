//! One connection that carries the commands of all slots on a server (G9). Each slot has a *lane*, which it uses as a connection
//! of its own. Replies come in the order of the commands, so a queue tells whose they are.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::resp::Value;
use super::socket::{Lane, Reader, Setup, Writer};
use crate::node::Fault;
use crate::sys::mutex::lock;

/// A trunk that owes a reply for this long may be dead. No lane becomes suspect earlier (T4).
const SILENCE: Duration = Duration::from_millis(50);

/// The shared connection. It is closed with its last lane.
pub(crate) struct Trunk(Mutex<State>);

struct State {
    /// The writer, and what ends the reading task; or why the connection has ended.
    open: Result<(Writer, DropGuard), Fault>,
    lanes: HashMap<u64, mpsc::UnboundedSender<Result<Value, Fault>>>,
    next_lane: u64,
    /// The lanes that wait, and for how many replies each.
    waiting: VecDeque<(u64, usize)>,
    /// Since when the next reply is owed.
    owed_since: Instant,
    replies: u64,
    /// The reading task. It also sends what the socket did not take at once.
    task: Waker,
}

impl Trunk {
    /// Takes over a connection. Call this within a runtime.
    pub(crate) fn new(connection: Setup) -> Arc<Trunk> {
        let ((reader, writer), stop) = (connection.into_parts(), CancellationToken::new());
        let trunk = Arc::new(Trunk(Mutex::new(State {
            open: Ok((writer, stop.clone().drop_guard())),
            lanes: HashMap::new(),
            next_lane: 0,
            waiting: VecDeque::new(),
            owed_since: Instant::now(),
            replies: 0,
            task: Waker::noop().clone(),
        })));
        tokio::spawn(stop.run_until_cancelled_owned(read(Arc::downgrade(&trunk), reader)));
        trunk
    }

    /// Returns a new lane. Fails if the connection has ended.
    pub(crate) fn lane(self: &Arc<Self>) -> Result<Setup, Fault> {
        let (mut state, (sender, replies)) = (self.state(), mpsc::unbounded_channel());
        state.open.as_ref().map_err(Fault::clone)?;
        let number = state.next_lane;
        state.next_lane += 1;
        state.lanes.insert(number, sender);
        Ok(Setup::over(Box::new(TrunkLane(self.clone(), number)), replies))
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state().open.is_ok()
    }

    /// Returns whether a reply is overdue.
    pub(crate) fn is_silent(&self) -> bool {
        let state = self.state();
        !state.waiting.is_empty() && state.owed_since.elapsed() >= SILENCE
    }

    /// Returns how many replies have come so far.
    pub(crate) fn replies(&self) -> u64 {
        self.state().replies
    }

    /// Closes the connection, and ends each lane with `fault`.
    fn close(&self, fault: &Fault) {
        self.state().close(fault);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}

/// Hands each reply to its lane, until the connection ends.
async fn read(trunk: Weak<Trunk>, mut reader: Reader) {
    poll_fn(|cx| {
        let Some(trunk) = trunk.upgrade() else {
            return Poll::Ready(());
        };
        while let Poll::Ready(reply) = reader.poll_reply(cx) {
            if let Err(fault) = reply.and_then(|reply| trunk.state().dispatch(reply)) {
                trunk.close(&fault);
                return Poll::Ready(());
            }
        }
        let mut state = trunk.state();
        state.task.clone_from(cx.waker());
        state.flush();
        Poll::Pending
    })
    .await;
}

impl State {
    fn dispatch(&mut self, reply: Value) -> Result<(), Fault> {
        let (lane, left) = self.waiting.front_mut().ok_or_else(|| Fault::Protocol {
            detail: "a reply without a request".into(),
        })?;
        // A lane that has ended gets no replies.
        drop(self.lanes.get(lane).map(|lane| lane.send(Ok(reply))));
        *left -= 1;
        if *left == 0 {
            self.waiting.pop_front();
        }
        (self.owed_since, self.replies) = (Instant::now(), self.replies + 1);
        Ok(())
    }

    fn flush(&mut self) {
        if let Ok((writer, _)) = &mut self.open
            && !writer.is_flushed()
            && let Poll::Ready(Err(fault)) = writer.poll_flush(&mut Context::from_waker(&self.task))
        {
            self.close(&fault);
        }
    }

    fn close(&mut self, fault: &Fault) {
        if self.open.is_ok() {
            self.open = Err(fault.clone());
        }
        for (_, lane) in self.lanes.drain() {
            let _ = lane.send(Err(fault.clone()));
        }
    }
}

/// A trunk, and the number of a lane in it.
struct TrunkLane(Arc<Trunk>, u64);

impl Lane for TrunkLane {
    fn send(&self, bytes: &[u8], commands: usize) -> Result<(), Fault> {
        let mut state = self.0.state();
        let (writer, _) = state.open.as_mut().map_err(|fault| fault.clone())?;
        writer.next_command().extend_from_slice(bytes);
        if state.waiting.is_empty() {
            state.owed_since = Instant::now();
        }
        state.waiting.push_back((self.1, commands));
        state.flush();
        Ok(())
    }

    fn close_for_all(&self, fault: &Fault) {
        self.0.close(fault);
    }
}

impl Drop for TrunkLane {
    fn drop(&mut self) {
        self.0.state().lanes.remove(&self.1);
    }
}
