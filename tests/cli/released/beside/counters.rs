//! Releases up to 0.2.1 know only counter keys, and today's tool counts in the table. Tokens must rise across them (F7).

use common::{cells, tell};
use quorlock::testbed::{Testbed, Value};

use super::{Release, TODAY, Tool, both_ways};

const HOUR: u64 = 3_600_000_000;
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// Returns today's tool, and those of 0.2.1 and 0.2.0.
fn tools(testbed: &Testbed) -> [Tool; 3] {
    let paths = [TODAY.to_owned(), Release::V0_2_1.path(), Release::V0_2_0.path()];
    paths.map(|path| Tool::new(&path, &testbed.urls()))
}

/// Takes the lock with each tool in this order, twice. Each token must exceed the one before, and the first must exceed `last`.
async fn assert_tokens_rise(tools: &[Tool; 3], order: [usize; 3], name: &str, mut last: u64) {
    for tool in order.into_iter().chain(order) {
        let token = tools[tool].token(name).await;
        assert!(token > last, "{order:?}: tool {tool} got {token} after {last}");
        last = token;
    }
}

async fn store_counter(testbed: &Testbed, name: &str, value: u64) {
    let (key, value) = (format!("quorlock:{name}#fence"), value.to_string());
    for node in testbed.nodes() {
        tell(node, &["SET", &key, &value, "EX", "86400"]).await;
    }
}

#[tokio::test]
#[ignore = "make compat"]
async fn tokens_rise_in_every_order() {
    let testbed = Testbed::start(3).await.unwrap();
    let tools = tools(&testbed);
    for (number, order) in ORDERS.into_iter().enumerate() {
        assert_tokens_rise(&tools, order, &format!("job{number}"), 0).await;
    }
    let ahead = tools[0].token("now").await + HOUR;
    for (number, order) in ORDERS.into_iter().enumerate() {
        let name = format!("ahead{number}");
        store_counter(&testbed, &name, ahead).await;
        assert_tokens_rise(&tools, order, &name, ahead).await;
    }
}

#[tokio::test]
#[ignore = "make compat"]
async fn lead_of_one_name_does_not_reorder_its_neighbours() {
    let testbed = Testbed::start(3).await.unwrap();
    let tools = tools(&testbed);
    let ahead = tools[0].token("now").await + HOUR;
    store_counter(&testbed, "job", ahead).await;
    // A lead this large stays out of the cell (F8), but a client of 0.2.2 stores it there.
    for node in testbed.nodes() {
        cells::set(node, "job", ahead).await;
    }
    assert!(tools[0].token("job").await > ahead);
    for (number, order) in ORDERS.into_iter().enumerate() {
        let name = cells::neighbour("job", &format!("other{number}"));
        let lifted = tools[0].token(&name).await;
        assert!(lifted > ahead, "the names share no cell, so this shows nothing");
        assert_tokens_rise(&tools, order, &name, lifted).await;
    }
}

#[tokio::test]
#[ignore = "make compat"]
async fn earlier_releases_take_table_for_no_lock() {
    let testbed = Testbed::start(3).await.unwrap();
    let [today, earlier @ ..] = tools(&testbed);
    today.token("job").await;
    let mut tables = 0;
    for node in testbed.nodes() {
        tables += usize::from(tell(node, &["EXISTS", cells::TABLE]).await == Value::Int(1));
    }
    assert!(tables >= 2);
    for tool in earlier {
        for words in ["locks", "locks --leaked", "doctor"] {
            let said = tool.ends(words, 0).await;
            assert!(!said.contains("#counters"), "{words}: {said}");
        }
    }
}

#[tokio::test]
#[ignore = "make compat"]
async fn table_is_shared_with_0_2_2() {
    both_ways(Release::V0_2_2, 3, async |one, other, testbed| {
        let mut last = one.token("now").await + HOUR;
        for node in testbed.nodes() {
            cells::set(node, "job", last).await;
        }
        for (turn, tool) in [one, other, one, other].into_iter().enumerate() {
            // Each name is new, so only the cell can carry the lead.
            let token = tool
                .token(&cells::neighbour("job", &format!("other{turn}")))
                .await;
            assert!(token > last, "{} got {token} after {last}", tool.path);
            last = token;
        }
    })
    .await;
}
