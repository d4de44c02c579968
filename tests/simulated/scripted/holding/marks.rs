//! Tests of how long a lease waits for the nodes' completion marks.

use quorlock::simulation::{Action, Reply};
use quorlock::{DoneMark, Occurrence, Standing};

use crate::scripted::nodes::{Plan, at_once, ms, redlock, scripted_nodes, seeded, yes};

#[tokio::test(start_paused = true)]
async fn only_mark_on_slow_node_is_awaited() {
    let monday = Occurrence::named("monday", ms(3_600_000)).unwrap();
    let mark = Some(DoneMark {
        end_ms: 999,
        length_ms: 3_600_000,
    });
    // After a second, a quorum is enough.
    for (delay, is_found) in [(600, true), (990, true), (1_010, false)] {
        let nodes = scripted_nodes(3, move |node, action| match (node, action) {
            (2, Action::Mark { set: None }) => Plan::Answer(ms(delay), Ok(Reply::Mark { mark })),
            _ => at_once(Ok(yes(action))),
        });
        let redlock = redlock(&nodes, seeded());
        let lease = redlock.lock("job").acquire().await.unwrap();
        let standing = lease.begin(&monday).await.unwrap();
        assert_eq!(standing == Standing::Done, is_found, "{delay} ms: {standing:?}");
    }
}
