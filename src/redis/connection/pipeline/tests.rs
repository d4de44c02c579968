#![allow(clippy::unwrap_used)]

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::node::{ClientId, LocalClient, NodeState, OwnerToken};
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::token::FencingToken;
use crate::redis::{AddressBook, NodeConfig, Participation, RedisConnector, Rules, Settings};
use crate::request::{Acquire, Broadcast, Connector, Counting, Operation, Outcome, Outstanding, Request};
use crate::sys::clock::{Clock, machine};
use crate::sys::runtime::Runtime;
use crate::testing::testbed::Testbed;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A resent acquire may reach the server after the release that should undo it. The generation must change, so that callers
/// do not take that release's "no such key" as proof that no key is left (A6).
#[tokio::test]
async fn resent_acquire_changes_the_generation() {
    // Plain `cargo test` runs this test without a setup, and the error's message says what to install.
    let testbed = Testbed::start(1).await.unwrap_or_else(|error| panic!("{error}"));
    let config = NodeConfig::from_url(&testbed.urls()[0]).unwrap();
    let clock = Clock::new(machine());
    let settings = Settings {
        has_warned_of_own_window: Default::default(),
        has_warned_of_passing_state: Default::default(),
        has_warned_of_lasting_state: Default::default(),
        prefix: "quorlock:".into(),
        timeout: TEST_TIMEOUT,
        connect_within: Duration::ZERO,
        passing_states_within: Duration::ZERO,
        fails_when_refused: false,
        grace: TEST_TIMEOUT,
        carrier: None,
        rules: Rules {
            window: TEST_TIMEOUT,
            is_window_set: true,
            longest_lease_ttl: TEST_TIMEOUT,
            is_guarded: false,
            accepts_eviction: false,
            eviction_advice: None,
            participation: Participation::Full,
        },
        client: LocalClient {
            id: ClientId::random(),
            info: None,
        },
    };
    let book = AddressBook {
        own: vec![config],
        spare: Vec::new(),
        follows: false,
    };
    let view = AgreedView::initial(book.own_list().into_iter());
    let connector = RedisConnector::new(
        book,
        settings,
        Default::default(),
        &Runtime::current().unwrap(),
        &clock,
        CancellationToken::new(),
    );
    let nodes = connector.connect(&view.members(), &view.into());
    connector.start_heartbeats(Default::default());
    let node = &nodes[0];
    loop {
        let changed = connector.health_changed();
        if matches!(node.health(None).state, NodeState::Up { .. }) {
            break;
        }
        changed.await;
    }
    let acquire = async |key: &str| {
        let before = node.delivery().connection;
        let counting = Counting {
            proposed_time: FencingToken::new(1).unwrap(),
            retention: None,
            in_table: false,
        };
        let acquire = Operation::Acquire(Acquire::exclusive(
            OwnerToken::random(),
            TEST_TIMEOUT,
            Some(counting),
        ));
        let mut request = Outstanding::of(Broadcast::new(Request::new(key.into(), acquire), None, 1));
        request.submit(0, node, tokio::time::Instant::now(), TEST_TIMEOUT);
        let (_, answer) = request.await;
        assert!(answer.as_ref().is_ok_and(Outcome::is_grant), "{answer:?}");
        node.delivery().connection != before
    };
    assert!(!acquire("known").await);
    // The server refuses the digest, and the script's text is sent.
    testbed.nodes()[0].command(&["SCRIPT", "FLUSH"]).await.unwrap();
    assert!(acquire("forgotten").await);
    assert!(!acquire("known again").await);
}
