//! Shows a progress bar while a long scan of the nodes' keys runs.

use std::time::Duration;

use quorlock::cli::ScanProgress;
use tokio::time::timeout;

use super::report::Report;

/// How often the bar is updated. A shorter scan shows no bar.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// Awaits `work`, and shows the progress of its scans. The bar is gone on return, so that the caller can print.
pub(crate) async fn show<W: Future>(report: &Report, work: W) -> W::Output {
    show_part(report, &ScanProgress::default(), work).await
}

/// As [`show`], for one of several calls that continue the same scans.
pub(crate) async fn show_part<W: Future>(report: &Report, progress: &ScanProgress, work: W) -> W::Output {
    let mut work = Box::pin(progress.track(work));
    let mut bar = None;
    loop {
        if let Ok(output) = timeout(UPDATE_INTERVAL, &mut work).await {
            return output;
        }
        if let Some(percent) = progress.take_percent() {
            bar.get_or_insert_with(|| Bar(report))
                .update(percent, progress.pages());
        }
    }
}

/// A visible bar. Dropping it clears the line, also when a signal cancels the scan.
struct Bar<'a>(&'a Report);

impl Bar<'_> {
    fn update(&self, percent: usize, pages: u64) {
        self.0
            .progress(Some((percent, 100, &format!("scanning, page {pages}"))));
    }
}

impl Drop for Bar<'_> {
    fn drop(&mut self) {
        self.0.progress(None);
        self.0.flush();
    }
}
