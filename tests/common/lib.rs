//! What the suites share: waiting, asking nodes behind the library's back, servers, processes and logs.

pub mod cells;
pub mod cluster;
pub mod counted;
pub mod forwarder;
pub mod group;
pub mod http;
pub mod log;
pub mod polled;
pub mod postgres;
pub mod program;
pub mod route;
pub mod server;
pub mod sqlx_pool;

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorlock::node::NodeState;
use quorlock::testbed::{TestNode, Testbed, TestbedBuilder, Value};
use quorlock::{Lease, NodeStatus, Redlock, RedlockBuilder};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, FromRedisValue};
use tokio::time::{Instant, sleep};

/// How long to wait for what must happen.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// How long to watch for what must not happen. A shorter time can only hide a bug.
pub const MOMENT: Duration = Duration::from_millis(100);

/// Returns the root of the repository.
pub fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// Returns the folder of the build that this test belongs to: `target/debug`, for instance.
pub fn build_folder() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    // Cargo puts a test into `deps`, or in its new layout into `build/PACKAGE/HASH/out`.
    let is_new_layout = test.parent().unwrap().ends_with("out");
    let depth = if is_new_layout { 5 } else { 2 };
    test.ancestors().nth(depth).unwrap().to_owned()
}

/// Returns a node's answer to a command. Panics if it is an error.
pub async fn tell(node: &TestNode, command: &[&str]) -> Value {
    let answer = node.command(command).await.unwrap();
    assert!(!answer.is_error(), "{command:?}: {answer:?}");
    answer
}

/// Deletes all of a node's data.
pub async fn flush(node: &TestNode) {
    tell(node, &["FLUSHALL"]).await;
}

/// Waits until a client sees all of its nodes up.
pub async fn all_up(redlock: &Redlock) {
    let is_up = |node: &NodeStatus| matches!(node.state, NodeState::Up { .. });
    eventually("all nodes are up", async || redlock.nodes().iter().all(is_up)).await;
}

/// Waits until `is` is true. Panics after `PATIENCE`.
pub async fn eventually<F: Future<Output = bool>>(what: &str, is: impl FnMut() -> F) {
    within(PATIENCE, what, is).await;
}

/// Waits until `is` is true. Panics after `limit`.
pub async fn within<F: Future<Output = bool>>(limit: Duration, what: &str, mut is: impl FnMut() -> F) {
    let began = Instant::now();
    while !is().await {
        assert!(began.elapsed() < limit, "not within {limit:?}: {what}");
        // Long waits ask less often: asking takes the processors from other tests.
        sleep((began.elapsed() / 5).clamp(Duration::from_millis(3), Duration::from_millis(60))).await;
    }
}

/// Repeats a set-up until its precondition holds, ten times at most. The set-up returns `None` if the machine was too slow for
/// it. That must not depend on what the test then asserts.
pub async fn set_up<T>(precondition: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    for _ in 0..10 {
        if let Some(ready) = attempt().await {
            return ready;
        }
        println!("set up again, because this did not hold: {precondition}");
    }
    panic!("this held in none of ten set-ups: {precondition}");
}

/// Connects without the library. A busy machine may take longer than the client's usual half a second.
pub async fn open(url: &str) -> redis::RedisResult<MultiplexedConnection> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(PATIENCE))
        .set_response_timeout(Some(PATIENCE));
    let client = redis::Client::open(url)?;
    client.get_multiplexed_async_connection_with_config(&config).await
}

/// Sends one command, without the library.
pub async fn ask<T: FromRedisValue>(url: &str, args: &[&[u8]]) -> redis::RedisResult<T> {
    let mut connection = open(url).await?;
    let mut command = redis::Cmd::new();
    for arg in args {
        command.arg(*arg);
    }
    command.query_async(&mut connection).await
}

/// Returns a name that no other test or run uses.
pub fn unique(what: &str) -> String {
    format!("suite/{}/{what}", uuid::Uuid::new_v4().simple())
}

/// Counts a node's keys of locks. Counters stay when locks go, and so does what nodes are given to remember.
const LOCK_KEYS: &str = "return #redis.call('KEYS', '*') - #redis.call('KEYS', '*#fence') - #redis.call('KEYS', '*#node') - #redis.call('KEYS', '*#views') - #redis.call('KEYS', '*#client')";

/// Counts the locks that a node has.
pub async fn keys(node: &TestNode) -> i64 {
    let answer = node.command(&["EVAL", LOCK_KEYS, "0"]).await.unwrap();
    answer.as_int().unwrap()
}

/// Returns a section of `INFO`. It is read in a transaction, so that [`heartbeats`] can tell it from a client's.
pub async fn read_info(node: &TestNode, section: &str) -> String {
    let (mut connection, mut reading) = (open(&node.direct_url()).await.unwrap(), redis::pipe());
    let (info,) = reading
        .atomic()
        .cmd("INFO")
        .arg(section)
        .query_async(&mut connection)
        .await
        .unwrap();
    info
}

/// Returns how often the server has executed a command, from scripts too. Redis 6.2 counts `SCRIPT LOAD` as `SCRIPT`.
pub async fn calls(node: &TestNode, command: &str) -> u64 {
    counted(&read_info(node, "commandstats").await, command)
}

/// Returns how many heartbeats and probes the server has had. Each begins with `INFO`.
pub async fn heartbeats(node: &TestNode) -> u64 {
    let stats = read_info(node, "commandstats").await;
    counted(&stats, "info") - counted(&stats, "exec")
}

/// Returns a number that rises with each call of the lock script, and with no heartbeat. A probe moves it, too.
pub async fn lock_calls(node: &TestNode) -> u64 {
    let stats = read_info(node, "commandstats").await;
    // Only differences count, so the constant keeps it positive.
    1_000 + counted(&stats, "evalsha") + counted(&stats, "exec") - counted(&stats, "info")
}

/// Returns how many connections for locks the server has had. Each probe reads the server's settings.
/// Only differences count, because Valkey 9.1 reads its own settings as it starts.
pub async fn probes(node: &TestNode) -> u64 {
    calls(node, "config|get").await
}

fn counted(stats: &str, command: &str) -> u64 {
    let counted = |command| {
        let prefix = format!("cmdstat_{command}:calls=");
        stats.lines().find_map(|line| line.strip_prefix(&prefix))
    };
    let container = command.split('|').next().unwrap();
    let found = counted(command).or_else(|| counted(container));
    found.map_or(0, |rest| rest.split(',').next().unwrap().parse().unwrap())
}

/// Returns a value from `INFO`; empty without one.
pub async fn info(node: &TestNode, name: &str) -> String {
    let info = read_info(node, "default").await;
    let mut lines = info.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default().trim().to_owned()
}

/// Returns the library's builder, with a connect timeout that allows for a busy machine. With
/// `QUORLOCK_TEST_THROUGH_FRED` set, its client sends locks through fred.
pub fn builder() -> RedlockBuilder {
    let builder = Redlock::builder().connect_timeout(PATIENCE);
    builder.through_fred(std::env::var_os("QUORLOCK_TEST_THROUGH_FRED").is_some())
}

/// Settings for locks of up to an hour on servers that were just started. The restart guard would leave such servers out for an
/// hour.
pub fn unguarded<U: AsRef<str>>(urls: impl IntoIterator<Item = U>) -> RedlockBuilder {
    let builder = builder().urls(urls).restart_guard(false);
    builder.guard_window(Duration::from_secs(3_600))
}

/// Connects to all nodes of a testbed that was just started.
pub async fn connect(testbed: &Testbed) -> Redlock {
    let builder = unguarded(testbed.urls()).connect_grace(PATIENCE);
    builder.connect().await.unwrap()
}

/// Returns the rights that `docs/reference/nodes.md` recommends, as words of `ACL SETUSER`.
pub fn recommended_rights() -> Vec<&'static str> {
    let mut lines = include_str!("../../docs/reference/nodes.md")
        .lines()
        .map(str::trim);
    let rights = lines.find(|line| line.starts_with("resetchannels ")).unwrap();
    rights.split(' ').collect()
}

/// Acquires a lock once all nodes give locks. A lease on a bare quorum may not survive the loss of a node.
pub async fn acquire_on_all(redlock: &Redlock, resource: &str) -> Lease {
    let votes = |node: &NodeStatus| matches!(node.state, NodeState::Up { .. }) && node.left_out.is_none();
    eventually("all nodes give locks", async || redlock.nodes().iter().all(votes)).await;
    redlock.lock(resource).acquire().await.unwrap()
}

/// Checks the output of a test binary that was started for one test. A name that matches no test would succeed, too.
pub fn assert_one_passed(output: &std::process::Output) {
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(
        output.status.success() && out.contains(" 1 passed;"),
        "{out}{err}"
    );
}

/// Starts servers that accept `DEBUG`. Redis 6.2 always does, and rejects the setting.
pub async fn with_debug_command(builder: impl Fn() -> TestbedBuilder) -> Testbed {
    match builder().arg("enable-debug-command", "local").start().await {
        Ok(testbed) => testbed,
        Err(_) => builder().start().await.unwrap(),
    }
}

/// Starts two servers: a master, and its replica.
pub async fn master_with_replica(builder: TestbedBuilder) -> Testbed {
    let builder = builder.nodes(2).arg("repl-diskless-sync-delay", "0");
    let testbed = builder.start().await.unwrap();
    let (master, replica) = (&testbed.nodes()[0], &testbed.nodes()[1]);
    let port = master.direct_addr().port().to_string();
    tell(replica, &["REPLICAOF", "127.0.0.1", &port]).await;
    eventually("the replica follows its master", async || {
        let info = tell(replica, &["INFO", "replication"]).await;
        info.as_str().unwrap().contains("master_link_status:up")
    })
    .await;
    testbed
}

/// Returns the inboxes that have a subscriber: one for each client that waits, or has just waited.
pub async fn inboxes(node: &quorlock::testbed::TestNode) -> Vec<String> {
    let reply = node
        .command(&["PUBSUB", "CHANNELS", "*#client#free"])
        .await
        .unwrap();
    let names = reply.as_array().unwrap().iter();
    names.map(|name| name.as_str().unwrap().to_owned()).collect()
}

/// Returns whether tests should try more seeds and larger sizes, as they do in `make thorough`.
pub fn is_thorough() -> bool {
    std::env::var_os("QUORLOCK_THOROUGH").is_some()
}

/// Returns whether a process lives. Zombies do not.
pub fn alive(pid: u32) -> bool {
    if cfg!(target_os = "linux") {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        return !status.is_empty() && !status.contains("State:\tZ");
    }
    let ps = std::process::Command::new("ps")
        .args(["-o", "stat=", "-p", &pid.to_string()])
        .output();
    !matches!(ps.unwrap().stdout.trim_ascii().first(), None | Some(b'Z'))
}
