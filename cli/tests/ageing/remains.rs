//! Fills a node as a long life would, in the formats of docs/design/encodings.md.

use quorlock::testbed::TestNode;

pub(crate) const WEEK_MS: i64 = 7 * 24 * 3_600_000;

/// Keeps the present registrations on the nodes for [`ended_clients`]. On a busy machine, they would expire while other nodes are filled.
pub(crate) async fn keep_registrations(nodes: &[TestNode]) {
    for node in nodes {
        common::tell(node, &["PERSIST", "quorlock:#views"]).await;
    }
}

/// Adds the registrations and descriptions of clients that had a window of a day, and ended an hour ago without a withdrawal.
/// Their list is the most complete one that is registered.
pub(crate) async fn ended_clients(node: &TestNode, count: usize) {
    let script = r"local stored, list = redis.call('GET', 'quorlock:#views'), ''
        for found in stored:gmatch('%d+ %d+ %d+ %d+ %S+ ([^\n]+)') do
          if #found > #list then list = found end
        end
        local lines, ended = { stored }, (redis.call('TIME')[1] - 3600) * 1000
        for i = 1, ARGV[1] do
          local client = ('a7%08x'):format(i)
          local who = ('name=step&host=ci&pid=%d&version=0.2.16&locks=0&window=86400000&held=1&own=%s'):format(i, client)
          lines[i + 1] = ('%.0f %.0f 5000 %.0f %s %s'):format(ended, ended, ended + 86405000, who, list)
          redis.call('SET', 'quorlock:' .. client .. '#client', ('%.0f %s %s'):format(ended, who, list), 'PX', 82800000)
        end
        redis.call('SET', 'quorlock:#views', table.concat(lines, '\n'), 'PX', 82800000)";
    eval(node, script, &[&count.to_string()]).await;
}

/// Adds the marks of the lock `name` for the keys `event-1` and so on, with copies if the node may evict. If `life_ms` is negative,
/// only the copies remain.
pub(crate) async fn events(node: &TestNode, name: &str, count: usize, life_ms: i64) {
    let script = r"local ends = redis.call('TIME')[1] * 1000 + ARGV[3]
        for i = 1, ARGV[2] do
          local key = ('quorlock:%s#for:event-%d#done#done'):format(ARGV[1], i)
          if ARGV[3] + 0 > 0 then redis.call('SET', key, '999:604800000', 'PX', ARGV[3]) end
          if ARGV[4] ~= 'noeviction' then
            local backup = 'quorlock:#marks:' .. tonumber(redis.sha1hex(key):sub(1, 4), 16) % 1024 .. '#views'
            redis.call('SET', backup, '1', 'NX')
            redis.call('APPEND', backup, ('\n%.0f 999:604800000 %s'):format(ends, key))
          end
        end";
    let policy = common::info(node, "maxmemory_policy").await;
    eval(
        node,
        script,
        &[name, &count.to_string(), &life_ms.to_string(), &policy],
    )
    .await;
}

/// Gives the lock `name` a queue of standbys that were killed.
pub(crate) async fn dead_standbys(node: &TestNode, name: &str, count: usize) {
    let script = r"local entries = { '1;' }
        for i = 1, ARGV[2] do entries[i + 1] = ('a7%08x000001%016.0fw0005+'):format(i, 1.7e15 + i * 1000) end
        redis.call('SET', 'quorlock:' .. ARGV[1] .. '#queue#views', table.concat(entries, ' '), 'PX', 60000)";
    eval(node, script, &[name, &count.to_string()]).await;
}

/// Adds keys of another program.
pub(crate) async fn foreign_keys(node: &TestNode, count: usize) {
    let script = "for i = 1, ARGV[1] do redis.call('SET', 'cache:' .. i, 'x') end";
    eval(node, script, &[&count.to_string()]).await;
}

/// Deletes the marks, as a `volatile-*` policy may.
pub(crate) async fn evict_marks(node: &TestNode) {
    let script = "for _, key in ipairs(redis.call('KEYS', '*#done')) do redis.call('DEL', key) end";
    eval(node, script, &[]).await;
}

/// Runs a script that may take seconds. Returns its number, if it has one.
pub(super) async fn eval(node: &TestNode, script: &str, arguments: &[&str]) -> Option<i64> {
    let words = [&["EVAL", script, "0"], arguments].concat();
    let words = Vec::from_iter(words.iter().map(|word| word.as_bytes()));
    common::ask(&node.direct_url(), &words).await.unwrap()
}
