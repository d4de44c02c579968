//! What each release has stored opens whole.
//!
//! A fixture has a line for each key: its name, its life in milliseconds or `-`, and its value. Words in braces stand for what
//! depends on the test's servers and on the time. The value `cells NUMBER=COUNTER ...` stands for a binary table of counters.
//! A value that ends in ` doubles NUMBER ...` ends in these numbers as little-endian doubles.

mod of_0_2_1;
mod of_0_2_2;
mod of_0_2_3;
mod of_0_2_4;
mod of_0_2_5;
mod of_0_5_0;
mod of_0_6_0;
mod until_0_2_0;

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorlock::testbed::{SERVICE_NAME, TestNode, Testbed};

use super::{records, tell};
use crate::support::json;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
const YEAR_MS: u64 = 365 * DAY_MS;

/// Servers with the keys of fixtures.
struct Stored {
    testbed: Testbed,
    now_ms: u64,
}

impl Stored {
    /// Starts two servers. The first is the set, unless a change moves it to the other.
    async fn start(fixtures: &[&str]) -> Stored {
        Stored::on(Testbed::start(2).await.unwrap(), fixtures).await
    }

    /// Gives each server the keys of a fixture, and no others. A cluster's server gets only the keys of its slots.
    async fn on(testbed: Testbed, fixtures: &[&str]) -> Stored {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        let stored = Stored { testbed, now_ms };
        for (node, fixture) in stored.testbed.nodes().iter().zip(fixtures) {
            tell(node, &["FLUSHALL"]).await;
            stored.add(node, fixture).await;
        }
        stored
    }

    async fn add(&self, node: &TestNode, fixture: &str) {
        let text = self.filled_in(node, fixture).await;
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (key, rest) = line.split_once(' ').unwrap();
            let (life, value) = rest.trim_start().split_once(' ').unwrap();
            let is_of_other_shard = node.command(&["EXISTS", key]).await.unwrap().is_error();
            if is_of_other_shard {
                continue;
            }
            store(node, key, value.trim_start()).await;
            if life != "-" {
                tell(node, &["PEXPIRE", key, life]).await;
            }
        }
    }

    async fn filled_in(&self, node: &TestNode, fixture: &str) -> String {
        let words = [
            ("{run_id}", common::info(node, "run_id").await),
            ("{evicted_keys}", common::info(node, "evicted_keys").await),
            ("{master_replid}", common::info(node, "master_replid").await),
            ("{node}", self.address(0)),
            ("{other}", self.address(1)),
            ("{service}", SERVICE_NAME.to_owned()),
            ("{now_ms}", self.now_ms.to_string()),
            ("{now_us}", (self.now_ms * 1_000).to_string()),
            ("{in_a_minute_ms}", (self.now_ms + MINUTE_MS).to_string()),
            ("{in_2_minutes_ms}", (self.now_ms + 2 * MINUTE_MS).to_string()),
            ("{in_5_minutes_ms}", (self.now_ms + 5 * MINUTE_MS).to_string()),
            ("{in_an_hour_us}", self.in_an_hour_us().to_string()),
            ("{end_of_365_days_ms}", self.end_of_365_days_ms().to_string()),
        ];
        let mut text = fs::read_to_string(records().join(fixture)).unwrap();
        for (word, meant) in words {
            text = text.replace(word, &meant);
        }
        for (kind, number) in self.periods() {
            text = text.replace(&format!("{{{kind}}}"), &number.to_string());
            text = text.replace(&format!("{{{kind}_slot}}"), &(number % 8).to_string());
        }
        if let Some(sentinel) = self.testbed.sentinels().first() {
            text = text.replace("{sentinel}", &sentinel.addr().to_string());
        }
        text
    }

    /// Returns the number since 1970 of each kind of current period, in UTC.
    fn periods(&self) -> [(&'static str, u64); 5] {
        let date = humantime::format_rfc3339(UNIX_EPOCH + Duration::from_millis(self.now_ms)).to_string();
        let year = date[..4].parse::<u64>().unwrap() - 1970;
        let month = date[5..7].parse::<u64>().unwrap() - 1;
        let day = self.now_ms / DAY_MS;
        [
            ("year", year),
            ("month", year * 12 + month),
            // 1970 began on a Thursday.
            ("week", (day + 3) / 7),
            ("day", day),
            ("365_days", self.now_ms / YEAR_MS),
        ]
    }

    /// A token that no clock gives yet, so only the stored data can lead to a larger one.
    fn in_an_hour_us(&self) -> u64 {
        (self.now_ms + 60 * MINUTE_MS) * 1_000
    }

    fn end_of_365_days_ms(&self) -> u64 {
        (self.now_ms / YEAR_MS + 1) * YEAR_MS
    }

    fn address(&self, node: usize) -> String {
        self.testbed.nodes()[node].addr().to_string()
    }

    fn node(&self) -> &TestNode {
        &self.testbed.nodes()[0]
    }

    fn urls(&self) -> Vec<String> {
        vec![self.node().url()]
    }

    async fn assert_token_is_ahead(&self, options: &[&str]) {
        let acquired = json(&self.urls(), &[&["acquire", "report"], options].concat()).await;
        assert!(
            acquired["fencing_token"].as_u64() > Some(self.in_an_hour_us()),
            "{acquired}"
        );
    }
}

async fn store(node: &TestNode, key: &str, value: &str) {
    let Some(cells) = value.strip_prefix("cells ") else {
        common::ask::<()>(&node.direct_url(), &[b"SET", key.as_bytes(), &bytes(value)])
            .await
            .unwrap();
        return;
    };
    for cell in cells.split(' ') {
        let (number, counter) = cell.split_once('=').unwrap();
        tell(
            node,
            &["BITFIELD", key, "SET", "i64", &format!("#{number}"), counter],
        )
        .await;
    }
}

fn bytes(value: &str) -> Vec<u8> {
    let (text, doubles) = value.split_once(" doubles ").unwrap_or((value, ""));
    let mut bytes = text.replace("\\n", "\n").replace("\\0", "\0").into_bytes();
    for number in doubles.split_whitespace() {
        bytes.extend(number.parse::<f64>().unwrap().to_le_bytes());
    }
    bytes
}
