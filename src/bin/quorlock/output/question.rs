//! Asks the user whether to go on.

use std::io::{BufRead, BufReader, IsTerminal, Write, stderr, stdin};

use super::stream::Blocking;

/// Returns whether there is a terminal to ask on.
pub(crate) fn is_possible() -> bool {
    stdin().is_terminal() && stderr().is_terminal()
}

/// Returns whether the answer is yes. Waits on a thread of its own, so that connections go on.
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
