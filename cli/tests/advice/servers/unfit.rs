//! Servers that cannot work are refused before the work starts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use common::forwarder::Forwarder;
use common::route::skip_first_second;
use quorlock::testbed::{Data, Testbed};

use super::{
    assert_advises, assert_healthy, assert_locks, between, findings, one_server, refusal, send, tool,
};

/// Starts a proxy that emulates a service. For a command, `rule` may return a Lua script, whose reply the client gets instead.
async fn service(
    server: SocketAddr,
    rule: impl Fn(&[String]) -> Option<String> + Copy + Send + 'static,
) -> [String; 1] {
    let rewrite = move |words: &[String]| Some(vec!["EVAL".into(), rule(words)?, "0".into()]);
    [Forwarder::rewriting(server, rewrite).await.url()]
}

#[tokio::test]
async fn hash_tag_cures_cross_slot() {
    let check = async |code: &'static str| {
        let (testbed, _) = one_server().await;
        let urls = service(testbed.nodes()[0].addr(), move |words| {
            let keys = match &*words[0] {
                "EVAL" | "EVALSHA" => &words[3..][..words[2].parse().unwrap()],
                _ => return None,
            };
            let tags = BTreeSet::from_iter(keys.iter().map(|key| key.split('}').next()));
            (tags.len() > 1).then(|| format!("return {{ err = '{code} Keys in request' }}"))
        })
        .await;
        let said = refusal(&urls, "", "hash tag").await;
        assert_advises(&urls, "cross_slot", "hash tag").await;
        let option = format!("--key-prefix {}", between(&said, "--key-prefix '", "'"));
        assert_eq!(tool(&urls, &format!("init --yes {option}")).await.0, 0);
        assert_healthy(&urls, &option).await;
    };
    tokio::join!(check("CROSSSLOT"), check("ERR CROSSSLOT"));
}

#[tokio::test]
async fn other_products_are_refused_by_their_info() {
    let (testbed, direct) = one_server().await;
    let server = &testbed.nodes()[0];
    let showing = async |field: &'static str, shown: &'static str| {
        service(server.addr(), move |words| {
            (words[0] == "INFO")
                .then(|| format!("return (redis.call('INFO'):gsub('{field}:%S+', '{shown}'))"))
        })
        .await
    };
    for (field, shown, words, code, advised) in [
        (
            "run_id",
            "dragonfly_version:df-v1",
            "it is Dragonfly df-v1",
            "unsupported_server",
            "Redis or Valkey",
        ),
        (
            "run_id",
            "other:1",
            "run_id is missing",
            "unreadable",
            "Redis or Valkey",
        ),
        (
            "_version",
            "_version:6.0.16",
            "6.2 or later",
            "too_old",
            "upgrade",
        ),
    ] {
        let urls = showing(field, shown).await;
        refusal(&urls, "", words).await;
        assert_advises(&urls, code, advised).await;
    }
    assert_healthy(&direct, "").await;

    let urls = showing("evicted_keys", "other:1").await;
    send(server, "CONFIG SET maxmemory-policy volatile-lru").await;
    let said = refusal(&urls, "", "--accept-eviction").await;
    assert_locks(&urls, "--accept-eviction").await;
    // These commands have no such option.
    for line in ["break job", "window", "init --yes"] {
        let output = crate::support::ends(&urls, line, 78).await;
        assert!(
            output.contains("noeviction") && !output.contains("accept"),
            "{line}: {output}"
        );
    }
    send(
        server,
        &format!("CONFIG SET {}", between(&said, "evict: set ", ",")),
    )
    .await;
    assert_locks(&urls, "").await;
}

#[tokio::test]
async fn missing_command_is_named() {
    let settings = tempfile::NamedTempFile::new().unwrap();
    let builder = Testbed::builder()
        .nodes(1)
        .arg("include", settings.path().to_str().unwrap());
    let testbed = builder.start().await.unwrap();
    let (server, urls) = (&testbed.nodes()[0], testbed.urls());
    let restart_with = async |line: &str| {
        std::fs::write(settings.path(), line).unwrap();
        server.restart(Data::Keep).await.unwrap();
    };
    for command in ["TIME", "GET", "PTTL", "PEXPIRE", "DEL"] {
        restart_with(&format!("rename-command {command} hidden")).await;
        refusal(&urls, "", &format!("it lacks the command {command},")).await;
    }
    assert_advises(&urls, "missing_command", "remove rename-command").await;
    restart_with("rename-command EVAL hidden").await;
    assert_advises(&urls, "no_scripts", "remove rename-command").await;
    restart_with("rename-command BITFIELD hidden").await;
    assert_advises(&urls, "cannot_use_counter_table", "allow BITFIELD on the server").await;
    restart_with("").await;
    let found = findings(&urls, "").await;
    assert!(found.iter().all(|(code, _)| code == "restart_guard"), "{found:?}");
    assert_locks(&urls, "--no-restart-guard").await;

    // The testbed itself needs these two commands.
    for command in ["INFO", "SET"] {
        let urls = service(server.addr(), move |words| match &*words[0] {
            name if name == command => Some(format!("return {{ err = 'ERR unknown command `{name}`' }}")),
            "EVAL" | "EVALSHA" => Some("return redis.call('HIDDEN')".into()),
            _ => None,
        })
        .await;
        refusal(&urls, "", &format!("it lacks the command {command},")).await;
    }
}

/// The replies are those of Valkey 9.1 after `MODULE UNLOAD lua`.
#[tokio::test]
async fn server_without_lua_is_misconfigured() {
    let (testbed, _) = one_server().await;
    let urls = service(testbed.nodes()[0].addr(), |words| {
        let error = match &*words[0] {
            "EVAL" | "SCRIPT" => "ERR Could not find scripting engine 'lua'",
            "EVALSHA" => "NOSCRIPT No matching script.",
            _ => return None,
        };
        Some(format!("return {{ err = {error:?} }}"))
    })
    .await;
    let (code, output) = tool(&urls, "run job -- echo WORK").await;
    assert_eq!(code, 78, "{output}");
    assert!(output.contains("it runs no scripts"), "{output}");
    assert_advises(&urls, "no_scripts", "Lua module").await;
}

#[tokio::test]
async fn foreign_keys_need_another_prefix() {
    let (testbed, urls) = one_server().await;
    let server = &testbed.nodes()[0];
    skip_first_second(server, "other:").await;
    for (command, key, words) in [
        ("RPUSH", "quorlock:job", "(WRONGTYPE)"),
        ("SET", "quorlock:job#fence", "unknown format"),
        ("SET", "quorlock:#node", "identity record"),
    ] {
        send(server, &format!("{command} {key} theirs")).await;
        assert!(refusal(&urls, "", words).await.contains("key prefix"));
        assert_healthy(&urls, "--key-prefix other:").await;
        assert_eq!(common::tell(server, &["DEL", key]).await.as_int(), Some(1));
    }
}

#[tokio::test]
async fn check_is_run_again_after_a_passing_fault() {
    static IS_FAULTY: AtomicBool = AtomicBool::new(true);
    let (testbed, _) = one_server().await;
    let urls = service(testbed.nodes()[0].addr(), |words| {
        (words[0] == "SCAN" && IS_FAULTY.load(Relaxed)).then(|| "return { err = 'ERR not now' }".into())
    })
    .await;
    assert_advises(&urls, "not_checked", "run the check again").await;
    IS_FAULTY.store(false, Relaxed);
    assert_healthy(&urls, "").await;
}
