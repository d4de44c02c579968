//! Captures the log for tests.

use std::cell::RefCell;
use std::io;
use std::sync::{Arc, Mutex, Once};

use tracing_subscriber::filter::dynamic_filter_fn;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

thread_local! {
    static LOG: RefCell<Option<Log>> = const { RefCell::new(None) };
}

/// All that this thread logs, at every level.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<Vec<u8>>>);

/// Ends the log of its thread when dropped.
pub struct Guard(());

impl Drop for Guard {
    fn drop(&mut self) {
        LOG.set(None);
    }
}

impl Log {
    pub fn start() -> (Log, Guard) {
        static SUBSCRIBED: Once = Once::new();
        SUBSCRIBED.call_once(|| {
            let written = tracing_subscriber::fmt::layer()
                .with_ansi(false)
                .with_writer(|| LOG.with_borrow(|log| log.clone().unwrap_or_default()))
                .with_filter(dynamic_filter_fn(|_, _| LOG.with_borrow(Option::is_some)));
            tracing_subscriber::registry().with(written).init();
        });
        let log = Log::default();
        LOG.set(Some(log.clone()));
        (log, Guard(()))
    }

    /// Returns how many lines of this level have these words.
    pub fn lines(&self, level: &str, words: &str) -> usize {
        self.text()
            .lines()
            .filter(|line| line.contains(level) && line.contains(words))
            .count()
    }

    pub fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
