//! Time zones on a system that lacks them.

use std::fs;

use super::settings::{ends, set};
use crate::one_node;

/// Returns a file of the zone database for UTC: no transitions, and one type of time (RFC 8536).
fn utc() -> Vec<u8> {
    [
        &b"TZif"[..],
        &[0; 32],
        &[0, 0, 0, 1, 0, 0, 0, 4],
        &[0; 6],
        b"UTC\0",
    ]
    .concat()
}

#[tokio::test]
async fn bundled_zones_complete_a_database_with_only_utc() {
    let testbed = one_node().await;
    let database = testbed.folder().join("zones");
    fs::create_dir(&database).unwrap();
    fs::write(database.join("UTC"), utc()).unwrap();
    let run = |variable: &str, options: &[&str]| {
        let variables = [("TZDIR", database.to_str().unwrap()), ("TZ", variable)];
        let name = common::unique("job");
        let arguments = [&["run", "--once-per=day"], options, &[&name, "--", "true"]].concat();
        set(&testbed.urls(), &variables, &arguments)
    };
    ends(run("UTC", &["--tz", "Asia/Tokyo"]), 0).await;
    for variable in ["Asia/Tokyo", ":Asia/Tokyo", "/no/zoneinfo/Asia/Tokyo"] {
        ends(run(variable, &[]), 0).await;
    }
    ends(run("UTC", &["--tz", "Asia/Nowhere"]), 2).await;
    ends(run("Asia/Nowhere", &[]), 2).await;
}
