//! A progress bar on the last line of the terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// How often the bar is redrawn to update the elapsed time.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// A progress bar, or `None` while the bar is hidden.
#[derive(Default)]
pub(crate) struct Progress(Option<ProgressBar>);

impl Progress {
    /// Updates the bar from `(position, total, label)`, creating the bar if necessary. `None` hides the bar.
    pub(crate) fn show(&mut self, progress: Option<(usize, usize, String)>) {
        let Some((position, total, label)) = progress else {
            if let Some(bar) = self.0.take() {
                bar.finish_and_clear();
            }
            return;
        };
        let bar = self.0.get_or_insert_with(|| new_bar(total));
        bar.set_length(total as u64);
        bar.set_position(position as u64);
        bar.set_message(label);
        bar.enable_steady_tick(REDRAW_INTERVAL);
    }

    /// Clears the bar while `write` runs, so that the written text and the bar do not overlap.
    pub(crate) fn suspend(&self, write: impl FnOnce()) {
        match &self.0 {
            Some(bar) => bar.suspend(write),
            None => write(),
        }
    }
}

fn new_bar(total: usize) -> ProgressBar {
    let style = ProgressStyle::with_template("quorlock: {bar:40} {pos}/{len}  {elapsed}  {msg}");
    ProgressBar::with_draw_target(Some(total as u64), ProgressDrawTarget::stderr())
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
