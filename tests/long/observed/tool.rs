//! Runs the tool.

use std::net::SocketAddr;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use common::program::program;

fn command(urls: &[String], arguments: &[&str]) -> Command {
    let mut command = program(common::build_folder().join("quorlock"), urls);
    command.args(arguments);
    command
}

/// Runs a command to its end. Returns the document that it prints.
pub(crate) async fn quorlock(urls: &[String], arguments: &[&str]) -> serde_json::Value {
    let output = command(urls, arguments).output().await.unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs a scheduled job that exits with `code`, which leaves a record for the exporter.
pub(crate) async fn run_job(urls: &[String], code: i32) {
    run_named_job(urls, "report", "day", code).await;
}

pub(crate) async fn run_named_job(urls: &[String], name: &str, period: &str, code: i32) {
    let script = format!("exit {code}");
    let job = ["run", "--once-per", period, name, "--", "sh", "-c", &script];
    let output = command(urls, &job).output().await.unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
}

pub(crate) struct Exporter {
    pub(crate) address: SocketAddr,
    _process: Child,
}

impl Exporter {
    /// Returns once it listens.
    pub(crate) async fn start(urls: &[String], address: SocketAddr) -> Exporter {
        let mut command = command(urls, &["exporter", "--listen", &address.to_string()]);
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let url = lines.next_line().await.unwrap().expect("the exporter has ended");
        let address = url.trim_start_matches("http://").trim_end_matches('/');
        Exporter {
            address: address.parse().unwrap(),
            _process: process,
        }
    }
}
