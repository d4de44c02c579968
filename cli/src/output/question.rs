//! Asks the user for a yes/no confirmation on the terminal.

use std::io::{BufRead, BufReader, IsTerminal, Write, stderr, stdin};

use super::stream::Blocking;

/// Returns whether the user can be prompted, which requires stdin and stderr to be terminals.
pub(crate) fn is_possible() -> bool {
    stdin().is_terminal() && stderr().is_terminal()
}

/// Prints `question`, and returns whether the user answered yes. Reads stdin on a blocking thread, so that
/// the runtime keeps serving the Redis connections.
pub(crate) async fn ask(question: String) -> bool {
    tokio::task::spawn_blocking(move || ask_blocking(&question))
        .await
        .unwrap_or(false)
}

fn ask_blocking(question: &str) -> bool {
    let mut out = Blocking(stderr().lock());
    let _ = out.write_all(question.as_bytes());
    let _ = out.flush();
    let mut answer = String::new();
    let read = BufReader::new(Blocking(stdin())).read_line(&mut answer);
    read.is_ok() && matches!(answer.trim(), "y" | "Y" | "yes")
}
