//! An Alertmanager with the project's configuration, and a receiver of its notifications.

use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use common::{eventually, http};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};

use super::free_address;
use super::prometheus::replaced;

const CONFIG: &str = include_str!("../../../deploy/prometheus/alertmanager.yml");

/// Ends when it is dropped.
pub(super) struct Alertmanager {
    pub(super) address: SocketAddr,
    notifications: Arc<Mutex<Vec<Value>>>,
    _process: Child,
    _directory: TempDir,
}

impl Alertmanager {
    /// Starts a server that waits ten seconds for the alerts of a group.
    pub(super) async fn start() -> Alertmanager {
        let receiver = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = replaced(
            CONFIG,
            "127.0.0.1:5001",
            &receiver.local_addr().unwrap().to_string(),
        );
        let config = replaced(&config, "\nroute:\n", "\nroute:\n  group_wait: 10s\n");
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("alertmanager.yml"), config).unwrap();
        let notifications = Arc::<Mutex<Vec<Value>>>::default();
        let received = notifications.clone();
        tokio::spawn(async move {
            loop {
                let notification = receive(receiver.accept().await.unwrap().0).await;
                received.lock().unwrap().push(notification);
            }
        });

        let address = free_address();
        // Debian has renamed the program.
        let process = ["prometheus-alertmanager", "alertmanager"]
            .into_iter()
            .find_map(|program| {
                let mut command = Command::new(program);
                command.current_dir(directory.path()).stdin(Stdio::null());
                command.args([
                    "--config.file=alertmanager.yml",
                    "--storage.path=data",
                    "--cluster.listen-address=",
                    "--log.level=warn",
                ]);
                command.arg(format!("--web.listen-address={address}"));
                command.kill_on_drop(true).spawn().ok()
            });
        let process = process.expect("no Alertmanager on the PATH: `scripts/setup prometheus` installs it");
        eventually("Alertmanager is ready", async || {
            let answer = http::ask(&address.to_string(), "GET", "/-/ready").await;
            answer.is_ok_and(|(status, _)| status == 200)
        })
        .await;
        Alertmanager {
            address,
            notifications,
            _process: process,
            _directory: directory,
        }
    }

    /// Returns a line for each notification about a job so far, in sorted order: the receiver, and each alert's
    /// namespace, job and name.
    pub(super) fn notifications_about_jobs(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for notification in self.notifications.lock().unwrap().iter() {
            let mut words = vec![&notification["receiver"]];
            for alert in notification["alerts"].as_array().unwrap() {
                words.extend(["namespace", "resource", "alertname"].map(|label| &alert["labels"][label]));
            }
            let line = Vec::from_iter(words.into_iter().filter_map(Value::as_str)).join(" ");
            if line.contains("QuorlockJob") {
                lines.push(line);
            }
        }
        lines.sort();
        lines
    }
}

/// Answers one call of a webhook, and returns its body.
async fn receive(stream: TcpStream) -> Value {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0, "{head}");
    }
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("Content-Length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    stream.read_exact(&mut body).await.unwrap();
    let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    stream.write_all(answer).await.unwrap();
    serde_json::from_slice(&body).unwrap()
}
