//! A user without access to the table of counters knows only the counter keys. Tokens must rise between such
//! clients and those that count in the table (F7).

use common::{cells, tell};
use quorlock::testbed::Testbed;

use super::{TODAY, Tool, both_ways, released_tool};

const HOUR: u64 = 3_600_000_000;
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// Returns today's tool with access to the table, and then both tools without.
async fn tools(testbed: &Testbed) -> [Tool; 3] {
    let user = "ACL SETUSER keys_only on >pw ~quorlock:[^#]* ~quorlock:#[^c]* &* +@all";
    let mut urls = Vec::new();
    for node in testbed.nodes() {
        tell(node, &Vec::from_iter(user.split(' '))).await;
        urls.push(format!("redis://keys_only:pw@{}", node.addr()));
    }
    [
        Tool::new(TODAY, &testbed.urls()),
        Tool::new(TODAY, &urls),
        Tool::new(&released_tool(), &urls),
    ]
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
    let tools = tools(&testbed).await;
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
    let tools = tools(&testbed).await;
    let ahead = tools[0].token("now").await + HOUR;
    store_counter(&testbed, "job", ahead).await;
    // A lead this large stays out of the cell (F8), but nodes with old data can have one there.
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
async fn table_is_shared() {
    both_ways(3, async |one, other, testbed| {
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
