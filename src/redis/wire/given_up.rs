//! A connection whose requests have failed. It still takes deletions (A12), and may be used again if it was only silent (T12).

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use tokio_util::bytes::BytesMut;

use super::socket::{Connection, Reader, Writer};
use crate::node::Fault;
use crate::sys::mutex::lock;

/// The writing half. Clones share it.
#[derive(Clone)]
pub(crate) struct GivenUp(Arc<Mutex<State>>);

struct State {
    /// `None` once the connection has caught up.
    writer: Option<Writer>,
    missing_replies: usize,
    /// Wakes the task that catches up.
    reader_task: Waker,
}

impl GivenUp {
    pub(crate) fn new(writer: Writer, missing_replies: usize) -> GivenUp {
        GivenUp(Arc::new(Mutex::new(State {
            writer: Some(writer),
            missing_replies,
            reader_task: Waker::noop().clone(),
        })))
    }

    /// Writes one command behind the unanswered ones, as far as the socket takes it. Does nothing once the connection has caught up: a
    /// command on any connection then comes after them.
    pub(crate) fn append(&self, encode: impl FnOnce(&mut BytesMut)) {
        let state = &mut *lock(&self.0);
        if let Some(writer) = &mut state.writer {
            encode(writer.next_commands(1));
            state.missing_replies += 1;
            let _ = writer.poll_flush(&mut Context::from_waker(&state.reader_task));
        }
    }

    /// Discards the replies to all commands so far, so that none can be taken for the reply to a later request.
    pub(crate) async fn catch_up(self, mut reader: Reader) -> Result<Connection, Fault> {
        let writer = poll_fn(|cx| lock(&self.0).poll_caught_up(&mut reader, cx)).await?;
        Ok(Connection::from_parts(reader, writer))
    }
}

impl State {
    fn poll_caught_up(&mut self, reader: &mut Reader, cx: &mut Context<'_>) -> Poll<Result<Writer, Fault>> {
        self.reader_task.clone_from(cx.waker());
        if let Some(writer) = &mut self.writer
            && let Poll::Ready(Err(fault)) = writer.poll_flush(cx)
        {
            return Poll::Ready(Err(fault));
        }
        // This count includes the replies to a call that was answered in part before the silence.
        ready!(reader.poll_received(self.missing_replies, cx))?;
        reader.received().clear();
        Poll::Ready(self.writer.take().ok_or_else(Fault::connection_ended))
    }
}
