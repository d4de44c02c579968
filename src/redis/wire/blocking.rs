//! Runs blocking work, such as DNS lookups and file reads, on a detached thread.
//!
//! `spawn_blocking` is not suitable: a DNS server or a file system may hang, and a runtime waits for its blocking tasks
//! at shutdown.

use std::collections::HashMap;
use std::env;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, LazyLock, Mutex, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::sys::mutex::lock;
use crate::sys::reports;

/// How long a pipe that has been read before may take to give new content. A named pipe blocks without a writer.
const PIPE_WAIT: Duration = Duration::from_millis(100);
/// How long a named pipe may lack a writer before [`lacks_writer`] says so. Scripts often start the writer in
/// the background, just before the reader.
const WRITER_WAIT: Duration = Duration::from_millis(500);

/// The pipes and terminals that this process has begun to read.
static PIPES: LazyLock<Mutex<HashMap<PathBuf, Arc<Pipe>>>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Pipe {
    /// Apart from `reader`, whose mutex is held while a read blocks.
    content: Mutex<Content>,
    reader: Mutex<Reader>,
    first_read: Mutex<Option<Arc<FirstRead>>>,
}

impl Pipe {
    fn at(path: &Path) -> Arc<Pipe> {
        lock(&PIPES).entry(path.to_owned()).or_default().clone()
    }

    /// Returns the read that all callers share until the pipe has given content. Starts one if necessary.
    fn first_read(&self, path: &Path, megabytes: u64) -> io::Result<Arc<FirstRead>> {
        let mut current = lock(&self.first_read);
        // An agent may create its pipe anew when it starts. No writer will then open the old pipe.
        let is_useful = |read: &&Arc<FirstRead>| read.outcome.get().is_some() || read.inode == inode(path);
        match current.as_ref().filter(is_useful) {
            Some(read) => Ok(read.clone()),
            None => Ok(current.insert(FirstRead::start(path, megabytes)?).clone()),
        }
    }
}

/// A thread that opens a pipe, which blocks until there is a writer, and then reads the pipe to its end.
struct FirstRead {
    inode: Option<u64>,
    started: Instant,
    /// Disconnects once the pipe is open.
    opening: Mutex<mpsc::Receiver<()>>,
    outcome: OnceLock<Result<Vec<u8>, String>>,
}

impl FirstRead {
    fn start(path: &Path, megabytes: u64) -> io::Result<Arc<FirstRead>> {
        let (is_opening, opening) = mpsc::channel();
        let read = Arc::new(FirstRead {
            inode: inode(path),
            started: Instant::now(),
            opening: Mutex::new(opening),
            outcome: OnceLock::new(),
        });
        let (shared, path) = (read.clone(), path.to_owned());
        thread::Builder::new().spawn(move || {
            let file = File::open(path);
            drop(is_opening);
            let bytes = file.and_then(|file| read_open_file(file, megabytes));
            shared
                .outcome
                .get_or_init(|| bytes.map_err(|error| error.to_string()));
        })?;
        Ok(read)
    }

    fn lacks_writer(&self) -> bool {
        let opening = lock(&self.opening);
        let wait = WRITER_WAIT.saturating_sub(self.started.elapsed());
        opening.recv_timeout(wait) == Err(RecvTimeoutError::Timeout)
    }
}

#[derive(Clone, Default)]
struct Content {
    bytes: Vec<u8>,
    is_rejected: bool,
}

#[derive(Default)]
struct Reader {
    unfinished_read: Option<mpsc::Receiver<io::Result<Vec<u8>>>>,
}

/// Starts `work` on a new thread at once. The future fails if the thread cannot start, or panics. Dropping the future
/// does not stop the thread.
pub(crate) fn on_a_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, String>> {
    let (sender, receiver) = oneshot::channel();
    let thread = thread::Builder::new().name("quorlock-blocking".into());
    // Sending fails if the caller has dropped the future, which is harmless.
    let started = thread.spawn(reports::for_new_thread(move || drop(sender.send(work()))));
    async move {
        started.map_err(|error| error.to_string())?;
        receiver
            .await
            .map_err(|_| "a background thread ended without a result".to_owned())
    }
}

/// Returns whether reading the file may use up its content.
pub(crate) fn is_pipe(path: &Path) -> bool {
    let is_special = path
        .metadata()
        .is_ok_and(|file| !file.is_file() && !file.is_dir());
    is_special && path != Path::new("/dev/null")
}

/// Returns whether the file is a named pipe that no writer has opened yet, so that [`read_file`] would wait
/// for one. The pipe stays open for its writer, and `read_file` then yields what that writer has written.
pub(crate) fn lacks_writer(path: &Path, megabytes: u64) -> bool {
    if !is_pipe(path) || is_terminal(path) {
        return false;
    }
    let read = Pipe::at(path).first_read(path, megabytes);
    read.is_ok_and(|read| read.lacks_writer())
}

/// Reads a file, and fails if it exceeds `megabytes`. The limit protects against a path such as `/dev/zero`.
///
/// A pipe or a terminal gives its content to only one reader, and further content is meant for someone else.
/// So it is read once, to its end, and later calls yield that content until [`mark_rejected`] is called.
pub(crate) fn read_file(path: &Path, megabytes: u64) -> io::Result<Vec<u8>> {
    if !is_pipe(path) {
        return read_up_to(path, megabytes);
    }
    let pipe = Pipe::at(path);
    let mut reader = lock(&pipe.reader);
    let keep = |bytes: Vec<u8>| {
        *lock(&pipe.content) = Content {
            bytes: bytes.clone(),
            is_rejected: false,
        };
        bytes
    };
    let kept = lock(&pipe.content).clone();
    if kept.bytes.is_empty() {
        let outcome = pipe.first_read(path, megabytes)?.outcome.wait().clone();
        if !outcome.as_ref().is_ok_and(|bytes| !bytes.is_empty()) {
            *lock(&pipe.first_read) = None;
        }
        return outcome.map(keep).map_err(io::Error::other);
    }
    if kept.is_rejected && !is_terminal(path) {
        let read = match reader.unfinished_read.take() {
            Some(read) => read,
            None => {
                let ((sender, read), path) = (mpsc::channel(), path.to_owned());
                thread::Builder::new().spawn(move || sender.send(read_up_to(&path, megabytes)))?;
                read
            }
        };
        match read.recv_timeout(PIPE_WAIT) {
            Ok(Ok(bytes)) if bytes.is_empty() => {}
            Ok(bytes) => return bytes.map(keep),
            Err(_) => reader.unfinished_read = Some(read),
        }
    }
    Ok(kept.bytes)
}

/// Lets [`read_file`] read a pipe again, if `is_rejected` holds for its current content: a rejection can
/// arrive after the pipe has given its next content. Waits for no read, and has no effect on other files.
pub(crate) fn mark_rejected(path: &Path, is_rejected: impl FnOnce(&[u8]) -> bool) {
    if let Some(pipe) = lock(&PIPES).get(path) {
        let mut content = lock(&pipe.content);
        if is_rejected(&content.bytes) {
            content.is_rejected = true;
        }
    }
}

/// Goes by the file's type, because opening a named pipe would take its writer.
fn is_terminal(path: &Path) -> bool {
    #[cfg(unix)]
    let is_device = |file: Metadata| std::os::unix::fs::FileTypeExt::is_char_device(&file.file_type());
    #[cfg(not(unix))]
    let is_device = |_: Metadata| true;
    path.metadata().is_ok_and(is_device)
}

fn inode(path: &Path) -> Option<u64> {
    #[cfg(unix)]
    let number = |file: Metadata| std::os::unix::fs::MetadataExt::ino(&file);
    #[cfg(not(unix))]
    let number = |_: Metadata| 0;
    path.metadata().ok().map(number)
}

/// Adds the working directory to the error for a relative path that leads to no file. A message does not
/// quote such a path, and services seldom start where their users expect.
pub(crate) fn with_directory(error: io::Error, path: &Path) -> io::Error {
    match env::current_dir() {
        Ok(directory) if path.is_relative() && !path.exists() => {
            let text = format!("{error}; a relative path begins in {}", directory.display());
            io::Error::new(error.kind(), text)
        }
        _ => error,
    }
}

fn read_up_to(path: &Path, megabytes: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path).map_err(|error| with_directory(error, path))?;
    read_open_file(file, megabytes)
}

fn read_open_file(file: File, megabytes: u64) -> io::Result<Vec<u8>> {
    let max_bytes = megabytes * 1_000_000;
    let mut bytes = Vec::new();
    file.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        return Err(io::Error::other(format!(
            "the file is longer than {megabytes} MB"
        )));
    }
    Ok(bytes)
}

/// Returns how a message names a file: by its path if it exists, and otherwise by `setting`. What leads to no
/// file may be a password or a key that was given in place of its path.
pub(crate) fn existing_or<'a>(path: &'a Path, setting: &'a str) -> &'a Path {
    if path.exists() { path } else { Path::new(setting) }
}
