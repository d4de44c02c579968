//! Several requests of one caller, which go out in one call (C1).

use super::Pipeline;

/// Holds the pipeline's requests back until it is dropped.
struct Batch<'a>(&'a Pipeline);

impl Pipeline {
    /// Holds requests back until the returned value is dropped.
    pub(in crate::redis) fn batch(&self) -> impl Send + '_ {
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
            self.0.send_next(&mut state);
        }
    }
}
