//! A socket in memory. The library reads and writes a `Stream`; the simulated network holds the matching `Wire`.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

#[derive(Default)]
struct Buffers {
    sent: Vec<u8>,
    received: Vec<u8>,
    is_closed: bool,
    reader: Option<Waker>,
}

/// The library's end.
pub(super) struct Stream {
    buffers: Arc<Mutex<Buffers>>,
    has_sent: Arc<Notify>,
}

/// The network's end.
pub(super) struct Wire {
    pub(super) node: usize,
    buffers: Arc<Mutex<Buffers>>,
}

impl Wire {
    pub(super) fn open(node: usize, has_sent: Arc<Notify>) -> (Wire, Stream) {
        let buffers = Arc::<Mutex<Buffers>>::default();
        let wire = Wire {
            node,
            buffers: buffers.clone(),
        };
        (wire, Stream { buffers, has_sent })
    }

    /// Returns whether the library still has its end.
    pub(super) fn is_used(&self) -> bool {
        Arc::strong_count(&self.buffers) > 1
    }

    pub(super) fn take_sent(&self) -> Vec<u8> {
        std::mem::take(&mut self.buffers.lock().unwrap().sent)
    }

    /// Makes bytes readable at the library's end.
    pub(super) fn receive(&self, bytes: &[u8]) {
        self.wake(|buffers| buffers.received.extend_from_slice(bytes));
    }

    pub(super) fn close(&self) {
        self.wake(|buffers| buffers.is_closed = true);
    }

    fn wake(&self, change: impl FnOnce(&mut Buffers)) {
        let mut buffers = self.buffers.lock().unwrap();
        change(&mut buffers);
        if let Some(reader) = buffers.reader.take() {
            reader.wake();
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut buffers = self.buffers.lock().unwrap();
        if buffers.received.is_empty() && !buffers.is_closed {
            buffers.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = buffers.received.len().min(to.remaining());
        to.put_slice(&buffers.received[..count]);
        buffers.received.drain(..count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.buffers.lock().unwrap().sent.extend_from_slice(bytes);
        self.has_sent.notify_one();
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
