//! Holds the queue back while one caller adds several requests, so that the server executes them in one script call (C1).

use super::Pipeline;

/// Holds the pipeline's requests back until it is dropped.
struct Batch<'a>(&'a Pipeline);

impl Pipeline {
    /// Holds requests back until the returned value is dropped.
    pub(crate) fn batch(&self) -> impl Send + '_ {
        self.state().open_batches += 1;
        Batch(self)
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.open_batches -= 1;
        // Send even if another thread has a batch open: overlapping batches must not stall the pipeline for ever.
        while state.has_room() && !state.queue.is_empty() {
            self.0.send_queued(&mut state);
        }
        // One caller's batch is no sign that other tasks are about to send.
        state.is_batching = !state.queue.is_empty();
    }
}
