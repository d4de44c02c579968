//! Starts one server process, and waits until that process answers on its port.

use std::{
    io::{self, Read, Seek, SeekFrom},
    net::SocketAddr,
    path::PathBuf,
    process::ChildStderr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, BufStream},
    net::{TcpStream, unix::pipe},
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    background::blocking,
    error::TestbedError,
    polling,
    reaper::Reaper,
    resp::{self, Value},
};

/// How long a starting server may take to answer its first PING.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// How many bytes from the end of a server's output, and of its log file, are quoted in an error.
const LOG_TAIL_BYTES: usize = 4096;

/// The size of the test file that checks for free disk space. This is more than a server writes while
/// starting.
const SPACE_PROBE_BYTES: usize = 64 * 1024;

/// Everything needed to start a node's server, and to connect to it.
#[derive(Clone, Debug)]
pub(crate) struct Spec {
    pub(crate) node: usize,
    pub(crate) server: PathBuf,
    pub(crate) arguments: Vec<String>,
    pub(crate) addr: SocketAddr,
    pub(crate) folder: PathBuf,
    pub(crate) password: Option<String>,
}

/// A running server that has answered PING. Dropping this value kills the process.
#[derive(Debug)]
pub(crate) struct Server {
    reaper: Reaper,
    pid: u32,
    has_exited: watch::Receiver<bool>,
}

/// Why a server did not start.
pub(crate) enum LaunchError {
    /// Another process is using the port, so a retry may succeed.
    PortTaken(TestbedError),
    Other(TestbedError),
}

impl From<TestbedError> for LaunchError {
    fn from(error: TestbedError) -> Self {
        LaunchError::Other(error)
    }
}

impl Server {
    /// Starts the server and waits until it answers. Call this on the background thread.
    pub(crate) async fn launch(spec: Arc<Spec>) -> Result<Server, LaunchError> {
        let mut log = Log::of(&spec);
        let spec_for_task = spec.clone();
        let (reaper, pid, output) = blocking(move || {
            Reaper::server(
                &spec_for_task.server,
                &spec_for_task.arguments,
                &spec_for_task.folder,
            )
            .map_err(TestbedError::system("start a server under /bin/sh"))
        })
        .await?;
        let mut has_exited = log.follow(output)?;
        let server = Server {
            reaper,
            pid,
            has_exited: has_exited.clone(),
        };

        let mut last = "the first probe did not finish".to_owned();
        let ready = async {
            let began = Instant::now();
            while let Err(why) = probe(&spec, pid).await {
                last = why;
                sleep(polling::pause(began.elapsed())).await;
            }
        };
        let outcome = tokio::select! {
            _ = has_exited.wait_for(|has_exited| *has_exited) => None,
            outcome = timeout(READY_TIMEOUT, ready) => Some(outcome),
        };
        let node = spec.node;
        match outcome {
            Some(Ok(())) => Ok(server),
            Some(Err(_)) => Err(TestbedError::NotReady {
                node,
                waited: READY_TIMEOUT,
                last,
                log: log.tail(),
            }
            .into()),
            None => {
                let folder = spec.folder.clone();
                blocking(move || check_writable(folder)).await?;
                let log = log.tail();
                let is_port_taken = log.contains("Address already in use") || log.contains("Address in use");
                let error = TestbedError::Exited { node, log };
                Err(if is_port_taken {
                    LaunchError::PortTaken(error)
                } else {
                    LaunchError::Other(error)
                })
            }
        }
    }

    /// Returns the server's pid. `None` if the server has exited.
    pub(crate) fn pid(&self) -> Option<u32> {
        (!*self.has_exited.borrow()).then_some(self.pid)
    }

    pub(crate) fn reaper(&mut self) -> &mut Reaper {
        &mut self.reaper
    }

    /// Kills the server, and blocks until it has exited, which usually takes milliseconds.
    pub(crate) fn end(self) -> Result<(), TestbedError> {
        self.reaper.end().map_err(TestbedError::system("end a server"))
    }
}

/// Checks that the directory is writable and has free space. A server that cannot write its log exits without
/// any message, so this check supplies the real error.
fn check_writable(folder: PathBuf) -> Result<(), TestbedError> {
    let file = folder.join("room");
    let written = std::fs::write(&file, [0; SPACE_PROBE_BYTES]);
    let _ = std::fs::remove_file(&file); // if this fails, the file is removed later with the folder
    written.map_err(TestbedError::folder("write to", folder))
}

/// Checks that the server on the port is the process `pid`, and answers PING.
async fn probe(spec: &Spec, pid: u32) -> Result<(), String> {
    let check = async {
        let mut stream = connect(spec).await.map_err(|error| error.to_string())?;
        let info = resp::call(&mut stream, &["INFO", "server"])
            .await
            .map_err(|error| error.to_string())?;
        let info = info.as_str().unwrap_or_default();
        let reported_pid = info.lines().find_map(|line| line.strip_prefix("process_id:"));
        if reported_pid.and_then(|reported_pid| reported_pid.trim().parse().ok()) != Some(pid) {
            return Err(format!(
                "{} is not served by the started process {pid}: {info:?}",
                spec.addr
            ));
        }
        match resp::call(&mut stream, &["PING"]).await {
            Ok(Value::Simple(pong)) if pong == "PONG" => Ok(()),
            Ok(other) => Err(format!("PING was answered with {other:?}")),
            Err(error) => Err(error.to_string()),
        }
    };
    timeout(Duration::from_secs(1), check)
        .await
        .unwrap_or_else(|_| Err("no answer within 1s".into()))
}

/// Returns a new, authenticated connection to the server itself.
pub(crate) async fn connect(spec: &Spec) -> Result<BufStream<TcpStream>, TestbedError> {
    let connection_error = |source| TestbedError::Connection {
        node: spec.node,
        addr: spec.addr,
        source,
    };
    let stream = TcpStream::connect(spec.addr).await.map_err(connection_error)?;
    stream.set_nodelay(true).map_err(connection_error)?;
    let mut stream = BufStream::new(stream);
    if let Some(password) = &spec.password
        && let Value::Error(message) = resp::call(&mut stream, &["AUTH", password.as_str()])
            .await
            .map_err(connection_error)?
    {
        return Err(TestbedError::Refused {
            node: spec.node,
            message,
        });
    }
    Ok(stream)
}

/// Collects what a server prints and logs after one start, for use in error messages.
struct Log {
    file: PathBuf,
    /// The length of the log file before this start. Earlier content belongs to previous runs.
    from: u64,
    /// The last [`LOG_TAIL_BYTES`] of the server's stdout and stderr.
    printed: Arc<Mutex<Vec<u8>>>,
}

impl Log {
    fn of(spec: &Spec) -> Log {
        let file = spec.folder.join("server.log");
        let from = file.metadata().map_or(0, |file| file.len());
        Log {
            file,
            from,
            printed: Arc::default(),
        }
    }

    /// Spawns a task that collects the server's output. The returned channel becomes `true` when the server
    /// and all its forks have exited.
    fn follow(&mut self, output: ChildStderr) -> Result<watch::Receiver<bool>, TestbedError> {
        let mut output = pipe::Receiver::from_owned_fd(output.into())
            .map_err(TestbedError::system("read a server's output"))?;
        let (exit_sender, has_exited) = watch::channel(false);
        let printed = self.printed.clone();
        tokio::spawn(async move {
            let mut buffer = [0; 1024];
            while let Ok(read @ 1..) = output.read(&mut buffer).await {
                let mut printed = printed.lock().unwrap_or_else(PoisonError::into_inner);
                printed.extend_from_slice(&buffer[..read]);
                let excess = printed.len().saturating_sub(LOG_TAIL_BYTES);
                printed.drain(..excess);
            }
            exit_sender.send_replace(true);
        });
        Ok(has_exited)
    }

    /// Returns the end of the server's output, followed by the end of its log file.
    fn tail(&self) -> String {
        let mut bytes = self
            .printed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        match self.read_log_file() {
            Ok(logged) => bytes.extend(logged),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {} // the server did not get that far
            Err(error) => bytes.extend(format!("(cannot read {}: {error})", self.file.display()).bytes()),
        }
        String::from_utf8_lossy(&bytes).trim_end().to_owned()
    }

    fn read_log_file(&self) -> io::Result<Vec<u8>> {
        let mut file = std::fs::File::open(&self.file)?;
        let from = self
            .from
            .max(file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES as u64));
        file.seek(SeekFrom::Start(from))?;
        let mut logged = Vec::new();
        file.read_to_end(&mut logged)?;
        Ok(logged)
    }
}
