//! Runs blocking work on its own thread. A name server or a file system may hang, and a runtime waits for its blocking tasks at
//! shutdown.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::thread;

use tokio::sync::oneshot;

/// Starts the work at once. Returns its result, or why there is none. Dropping the future does not end the work.
pub(crate) fn on_a_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, String>> {
    let (answer, answered) = oneshot::channel();
    let thread = thread::Builder::new().name("quorlock-blocking".into());
    // The caller may have dropped the future.
    let started = thread.spawn(move || drop(answer.send(work())));
    async move {
        started.map_err(|error| error.to_string())?;
        answered.await.map_err(|_| "the thread has ended".to_owned())
    }
}

/// Reads a file of at most `megabytes`. The path may name an endless device.
pub(crate) fn read_file(path: &Path, megabytes: u64) -> io::Result<Vec<u8>> {
    let (mut bytes, most) = (Vec::new(), megabytes * 1_000_000);
    File::open(path)?.take(most + 1).read_to_end(&mut bytes)?;
    match bytes.len() as u64 > most {
        true => Err(io::Error::other(format!(
            "the file is longer than {megabytes} MB"
        ))),
        false => Ok(bytes),
    }
}
