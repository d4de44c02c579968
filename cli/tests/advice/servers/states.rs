//! Settings and states of a server that can work.

use std::fs;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use common::forwarder::{Forwarder, unchanged};
use common::server::{shift, slow_disk, tampered};
use common::{eventually, info};
use quorlock::testbed::{Data, Testbed};

use super::{
    advice, assert_advises, assert_healthy, assert_healthy_after_guard, assert_locks, assert_locks_briefly,
    between, findings, one_server, refusal, send, tool,
};
use crate::behind_proxies;
use crate::support::{Running, with};

async fn tampered_server() -> Testbed {
    Testbed::builder()
        .nodes(1)
        .server(tampered())
        .start()
        .await
        .unwrap()
}

#[tokio::test]
async fn advised_settings_cure() {
    let (testbed, urls) = one_server().await;
    let server = &testbed.nodes()[0];
    for (setting, wrong, code, words, right) in [
        (
            "appendfsync",
            "no",
            "appendfsync_not_always",
            "appendfsync always",
            "always",
        ),
        (
            "no-appendfsync-on-rewrite",
            "yes",
            "no_appendfsync_on_rewrite",
            "rewrite no",
            "no",
        ),
        (
            "maxmemory-policy",
            "allkeys-lru",
            "eviction",
            "use noeviction",
            "noeviction",
        ),
        ("maxmemory", "1", "out_of_memory", "more memory", "1gb"),
        ("min-replicas-to-write", "1", "no_replicas", "write to 0", "0"),
        (
            "appendonly",
            "no",
            "appendonly_off",
            "CONFIG SET appendonly yes",
            "yes",
        ),
    ] {
        send(server, &format!("CONFIG SET {setting} {wrong}")).await;
        assert_advises(&urls, code, words).await;
        send(server, &format!("CONFIG SET {setting} {right}")).await;
        assert_healthy(&urls, "").await;
    }
    let unguarded = [format!("{}?restart_guard=off", urls[0])];
    assert_advises(&unguarded, "restart_guard_off", "remove restart_guard=off").await;
    send(server, "SET quorlock:job theirs").await;
    let advised = advice(&urls, "", "lock_without_expiry").await;
    assert!(
        tool(&urls, between(&advised, "`quorlock ", "`"))
            .await
            .1
            .contains("job")
    );
    send(server, "DEL quorlock:job").await;
    assert_healthy(&urls, "").await;
}

#[tokio::test]
async fn repaired_disk_needs_a_snapshot() {
    let (testbed, urls) = one_server().await;
    let server = &testbed.nodes()[0];
    let obstacle = server.folder().join("data/dump.rdb");
    let save = async |status: &str| {
        send(server, "BGSAVE").await;
        eventually(status, async || {
            info(server, "rdb_last_bgsave_status").await == status
        })
        .await;
    };
    fs::create_dir_all(obstacle.join("in-the-way")).unwrap();
    save("err").await;
    fs::remove_dir_all(obstacle).unwrap();
    assert_advises(&urls, "snapshot_failed", "run BGSAVE").await;
    common::tell(server, &["CONFIG", "SET", "save", "3600 1"]).await;
    assert_advises(&urls, "cannot_persist", "run BGSAVE").await;
    save("ok").await;
    assert_healthy(&urls, "").await;
}

#[tokio::test]
async fn stopped_server_is_started() {
    let (testbed, urls) = one_server().await;
    testbed.nodes()[0].kill().await.unwrap();
    assert!(
        advice(&urls, "--connect-timeout 200ms", "not_connected")
            .await
            .starts_with("start the server")
    );
    testbed.nodes()[0].restart(Data::Keep).await.unwrap();
    let short = "--ttl 3s --guard-window 3s";
    assert_eq!(tool(&urls, &format!("run {short} job -- true")).await.0, 0);
    assert_healthy_after_guard(&urls, short).await;
}

#[tokio::test]
async fn advised_ttl_suits_a_distant_node() {
    let testbed = behind_proxies(1).await;
    let (proxy, urls) = (testbed.nodes()[0].proxy().unwrap(), testbed.urls());
    proxy.delay(Duration::from_millis(100));
    let advised = advice(&urls, "--ttl 5s --connect-timeout 1m", "slow_answers").await;
    // The next measurement must not be slower by chance. The first TTL would still be too short.
    proxy.delay(Duration::from_millis(30));
    assert_healthy(
        &urls,
        &format!("--ttl {}", between(&advised, "a TTL of ", " or").replace(' ', "")),
    )
    .await;
}

#[tokio::test]
async fn long_ttl_is_reported_before_a_restart() {
    let (testbed, urls) = one_server().await;
    let mut holder = Running::start(with(
        &urls,
        &[
            "run",
            "--ttl=3s",
            "--guard-window=3s",
            "long",
            "--",
            "sh",
            "-c",
            "echo held; cat",
        ],
    ));
    assert_eq!(holder.line().await, "held");
    let advised = advice(&urls, "--ttl 2s --guard-window 2s", "long_ttl").await;
    holder.close_input();
    assert_eq!(holder.end().await.0, Some(0));
    let options = format!("--ttl {0} --guard-window {0}", between(&advised, "at most ", ","));
    super::wait_until_registrations_expire(&testbed).await;
    assert_locks_briefly(&urls, &options).await;
    assert!(
        findings(&urls, &options)
            .await
            .iter()
            .all(|(code, _)| code != "long_ttl")
    );

    assert_eq!(tool(&urls, "acquire --ttl 5m --guard-window 5m long").await.0, 0);
    let (code, said) = tool(&urls, "doctor").await;
    assert!(code == 0 && said.contains(") allows for a TTL of 5m:"), "{said}");
    assert_eq!(findings(&urls, "--guard-window 5m").await, []);
    send(&testbed.nodes()[0], "ACL SETUSER default -scan").await;
    assert_advises(&urls, "long_ttl", "at most 30s").await;
}

#[tokio::test]
async fn evicting_node_is_accepted_or_cured() {
    let (testbed, urls) = one_server().await;
    let server = &testbed.nodes()[0];
    for line in [
        "SET cached x EX 600",
        "CONFIG SET maxmemory-policy volatile-ttl",
        "CONFIG SET maxmemory 1",
    ] {
        send(server, line).await;
    }
    eventually("a key is evicted", async || {
        common::tell(server, &["EXISTS", "cached"]).await.as_int() == Some(0)
    })
    .await;
    send(server, "CONFIG SET maxmemory 1gb").await;
    let said = refusal(&urls, "", "--accept-eviction").await;
    assert_locks(&urls, "--accept-eviction").await;
    send(server, &format!("CONFIG SET {}", between(&said, "or set ", "."))).await;
    assert_eq!(
        tool(&urls, "run --ttl 2s --guard-window 2s job -- true").await.0,
        0
    );
}

#[tokio::test]
async fn shared_warning_is_given_once() {
    let testbed = Testbed::start(5).await.unwrap();
    let (masters, replicas) = testbed.nodes().split_at(3);
    for master in masters {
        send(master, "CONFIG SET maxmemory-policy allkeys-lru").await;
    }
    let assert_once = async |line: &str, words: &str| {
        let (_, said) = tool(&testbed.urls(), line).await;
        assert_eq!(said.matches(words).count(), 1, "{line}: {said}");
    };
    for line in [
        "init --yes",
        "run job -- true",
        "status",
        "doctor",
        "locks",
        "show job",
        "members",
        "window",
    ] {
        assert_once(line, "maxmemory-policy is").await;
    }
    for replica in replicas {
        send(
            replica,
            &format!("REPLICAOF 127.0.0.1 {}", masters[0].addr().port()),
        )
        .await;
    }
    for line in ["doctor", "window"] {
        assert_once(line, "it is a replica").await;
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn corrected_clock_catches_up_with_the_counter() {
    let testbed = tampered_server().await;
    let (server, urls) = (&testbed.nodes()[0], testbed.urls());
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_micros();
    common::cells::set(server, "job", now.try_into().unwrap()).await;
    shift(server, -600_000_000);
    assert_advises(&urls, "counter_ahead", "clock is behind, correct it").await;
    shift(server, 0);
    assert_healthy(&urls, "").await;
}

#[tokio::test]
async fn locks_checks_what_is_too_much_for_the_doctor() {
    let (testbed, urls) = one_server().await;
    let fill = "for i = 1, 10500 do redis.call('SET', 'quorlock:job-' .. i, 'rival', 'EX', 600) end";
    common::ask::<()>(&urls[0], &[b"EVAL", fill.as_bytes(), b"0"])
        .await
        .unwrap();
    let advised = advice(&urls, "", "not_checked").await;
    send(&testbed.nodes()[0], "SET quorlock:forgotten-job rival").await;
    let (_, listed) = tool(&urls, between(&advised, "`quorlock ", "`")).await;
    assert!(listed.contains("forgotten-job"), "{advised}: {listed}");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn delayed_syncs_are_forgotten_on_request() {
    let testbed = tampered_server().await;
    let (server, urls) = (&testbed.nodes()[0], testbed.urls());
    send(server, "CONFIG SET appendfsync everysec").await;
    slow_disk(server, Duration::from_secs(4));
    eventually("a sync is delayed", async || {
        send(server, "INCR written").await;
        info(server, "aof_delayed_fsync").await != "0"
    })
    .await;
    slow_disk(server, Duration::ZERO);
    send(server, "CONFIG SET appendfsync always").await;
    assert_advises(&urls, "slow_disk", "CONFIG RESETSTAT").await;
    send(server, "CONFIG RESETSTAT").await;
    assert_healthy(&urls, "").await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn clock_is_checked_from_nearby() {
    static IS_FAR: AtomicBool = AtomicBool::new(true);
    let testbed = Testbed::builder()
        .nodes(3)
        .server(tampered())
        .start()
        .await
        .unwrap();
    let (server, mut urls) = (&testbed.nodes()[0], testbed.urls());
    // Only the offset and the delay together exceed the limit of a second.
    shift(server, 400_000);
    // Only readings of the clock are late. If all requests were, the node would be close to counting as down.
    let delay_readings = |arrived: &mut Vec<u8>| {
        let is_late = IS_FAR.load(Relaxed) && *arrived == redis::cmd("TIME").get_packed_command();
        let chunk = unchanged(arrived)?;
        Some(match is_late {
            true => chunk.after(tokio::time::sleep(Duration::from_millis(700))),
            false => chunk,
        })
    };
    urls[0] = Forwarder::start(server.addr(), move || (delay_readings, unchanged))
        .await
        .url();
    let advised = advice(&urls, "--connect-timeout 1m", "not_checked").await;
    assert!(advised.contains("nearer to the node"), "{advised}");
    IS_FAR.store(false, Relaxed);
    assert_healthy(&urls, "").await;
}
