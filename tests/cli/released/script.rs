//! Scripts of each release: what they read from variables, and what exit codes mean to them.

use std::path::Path;

use super::records;
use crate::support::{finish, program, text};
use crate::testbed;

#[tokio::test]
async fn a_script_of_0_2_works() {
    assert_script_works("since_0_2").await;
}

#[tokio::test]
async fn a_script_of_0_2_1_works() {
    assert_script_works("since_0_2_1").await;
}

#[tokio::test]
async fn a_script_of_0_2_2_works() {
    assert_script_works("since_0_2_2").await;
}

async fn assert_script_works(function: &str) {
    let testbed = testbed().await;
    let folder = Path::new(env!("CARGO_BIN_EXE_quorlock")).parent().unwrap();
    let mut script = program("bash", &testbed.urls());
    script.env(
        "PATH",
        format!("{}:{}", folder.display(), std::env::var("PATH").unwrap()),
    );
    script.arg(records().join("script.sh")).arg(function);
    let output = finish(script).await;
    assert_eq!(text(&output.stdout), "all is well\n", "{}", text(&output.stderr));
}
