//! What managed services and compatible servers refuse, and the doctor's own lock.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use common::forwarder::{Chunk, Forwarder, unchanged};
use quorlock::testbed::Testbed;

use super::{examine, set, tell};
use crate::one_node;
use crate::support::{finish, outcome, text, with};

async fn succeeds(urls: &[String], arguments: &[&str]) {
    let output = finish(with(urls, arguments)).await;
    assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
}

/// Splits a line of `MONITOR` into the command's words.
fn words(line: &str) -> Vec<String> {
    let line = line.replace(r"\\", "").replace("\\\"", "");
    line.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

#[tokio::test]
async fn scripts_declare_their_keys_and_call_no_info() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    set(node, &[("maxmemory-policy", "volatile-lru")]).await;
    let mut monitor = BufReader::new(TcpStream::connect(node.addr()).unwrap());
    monitor.get_mut().write_all(b"MONITOR\r\n").unwrap();
    monitor.read_line(&mut String::new()).unwrap();

    // The doctor's lock is no sign of use.
    succeeds(&urls, &["doctor"]).await;
    succeeds(&urls, &["init", "--yes"]).await;
    succeeds(&urls, &["run", "job", "--", "true"]).await;
    succeeds(&urls, &["run", "--shared", "job", "--", "true"]).await;
    succeeds(&urls, &["run", "--once-for=monday", "job", "--", "true"]).await;
    succeeds(&urls, &["locks"]).await;
    tell(node, &["ECHO", "the end"]).await;

    let (mut declared, mut checked) = (Vec::new(), 0);
    for line in monitor
        .lines()
        .map(Result::unwrap)
        .take_while(|line| !line.contains("the end"))
    {
        let words = words(&line);
        if line.contains(" lua] ") {
            assert_ne!(words[0], "INFO");
            if !["TIME", "PUBLISH"].contains(&&*words[0]) {
                assert!(declared.contains(&words[1]), "{line}: {declared:?}");
                checked += 1;
            }
        } else if words[0].starts_with("EVAL") {
            declared = words[3..][..words[2].parse().unwrap()].to_vec();
            assert!(!declared.is_empty(), "{line}");
        }
    }
    assert!(checked > 0);
}

#[tokio::test]
async fn only_the_doctor_mentions_a_hidden_eviction_policy() {
    let testbed = one_node().await;
    let service = Forwarder::hiding_eviction_policy(testbed.nodes()[0].addr()).await;
    let urls = [service.url()];
    let (code, found, told) = examine(&urls, &[]).await;
    assert!(code == Some(0) && found.contains("0 eviction_hidden"), "{told:#}");
    let (code, output) = outcome(&urls, &["run", "job", "--", "true"]).await;
    assert!(code == 0 && !output.contains("evict"), "{output}");
}

/// The user may run every command, but may not touch counter keys. Only a real lock shows that.
#[tokio::test]
async fn failing_lock_is_an_error() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    let keys = ["~*#node", "~*#views", "~*#client", "~*#probe"];
    let user = ["ACL", "SETUSER", "app", "on", ">pw", "&*", "+@all"];
    tell(node, &[&user[..], &keys].concat()).await;
    let (code, found, told) = examine(&[format!("redis://app:pw@{}", node.addr())], &[]).await;
    assert!(code == Some(1) && found.contains("0 lock_failed"), "{told:#}");
    assert_eq!(
        common::tell(node, &["KEYS", "*#probe*"])
            .await
            .as_array()
            .unwrap()
            .len(),
        0
    );
}

#[tokio::test]
async fn wake_ups_need_no_resp3() {
    let builder = Testbed::builder().nodes(1).arg("rename-command HELLO", "hidden");
    let testbed = builder.start().await.unwrap();
    let (code, found, told) = examine(&testbed.urls(), &[]).await;
    assert!(code == Some(0) && !found.contains("0 no_wake_up"), "{told:#}");
}

#[tokio::test]
async fn wake_ups_pass_a_proxy_whose_auth_takes_only_a_password() {
    let testbed = crate::secured(1, "sesame").await;
    let refuse_user = |words: &[String]| (words[0] == "AUTH" && words.len() > 2).then(|| vec!["AUTH".into()]);
    let proxy = Forwarder::rewriting(testbed.nodes()[0].addr(), refuse_user).await;
    let (code, found, told) = examine(&[format!("redis://:sesame@{}", proxy.addr())], &[]).await;
    assert!(code == Some(0) && !found.contains("0 no_wake_up"), "{told:#}");
}

#[tokio::test]
async fn wake_ups_log_in_as_the_user_of_the_url() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    tell(node, &["ACL", "SETUSER", "app", "on", ">pw", "~*", "&*", "+@all"]).await;
    // The default user has no password, so it accepts any, but only together with its name.
    for (login, channels_of_default) in [("app:pw", "resetchannels"), ("default:any", "allchannels")] {
        tell(node, &["ACL", "SETUSER", "default", channels_of_default]).await;
        let (code, found, told) = examine(&[format!("redis://{login}@{}", node.addr())], &[]).await;
        assert!(code == Some(0) && !found.contains("0 no_wake_up"), "{told:#}");
    }
}

#[tokio::test]
async fn a_tunnel_that_loses_large_packets_is_among_the_advice() {
    const MTU: usize = 1_400;
    let testbed = one_node().await;
    let stall_at_large_reply = || {
        let mut carried = 0;
        move |arrived: &mut Vec<u8>| {
            // Counts all replies, because a large one may arrive in pieces.
            carried += arrived.len();
            let reply = std::mem::take(arrived);
            Some(Chunk::new(if carried > MTU { Vec::new() } else { reply }))
        }
    };
    let tunnel = Forwarder::start(testbed.nodes()[0].addr(), move || {
        (unchanged, stall_at_large_reply())
    })
    .await;
    let (_, _, told) = examine(&[tunnel.url()], &[]).await;
    assert!(told["findings"].to_string().contains("check the MTU"), "{told:#}");
}

#[tokio::test]
async fn wake_up_that_never_arrives_is_reported() {
    let testbed = one_node().await;
    let misdirect = |words: &[String]| {
        (words[0] == "PUBLISH").then(|| ["PUBLISH", "elsewhere", ""].map(String::from).into())
    };
    let service = Forwarder::rewriting(testbed.nodes()[0].addr(), misdirect).await;
    let (code, found, told) = examine(&[service.url()], &[]).await;
    assert!(code == Some(0) && found.contains("0 no_wake_up"), "{told:#}");
    assert!(
        told["findings"].to_string().contains("has not arrived"),
        "{told:#}"
    );
}

#[tokio::test]
async fn service_without_run_id_cannot_be_used() {
    let testbed = one_node().await;
    for (field, name) in [
        ("upstash_version:1.13.3", "it is Upstash,"),
        (
            "os:Amazon ElastiCache\r\nredis_mode:cluster",
            "it is Amazon ElastiCache,",
        ),
        ("os:Linux", "it is a service"),
    ] {
        let info = format!("# Server\r\nredis_version:7.2.4\r\n{field}\r\n");
        let answer = move |words: &[String]| (words[0] == "INFO").then(|| vec!["ECHO".into(), info.clone()]);
        let urls = [Forwarder::rewriting(testbed.nodes()[0].addr(), answer)
            .await
            .url()];
        for (command, expected) in [(&["run", "job", "--", "true"][..], 78), (&["doctor"], 1)] {
            let (code, said) = outcome(&urls, command).await;
            assert!(code == expected && said.contains(name), "{said}");
            assert!(
                said.contains("cannot be used") && !said.contains("fix these"),
                "{said}"
            );
        }
    }
}

/// Such a service hides its failovers. A user without the restart guard has accepted a second holder.
#[tokio::test]
async fn service_with_run_id_zero_is_refused_unless_the_guard_is_off() {
    let testbed = one_node().await;
    let info = "# Server\r\nredis_version:7.1\r\nrun_id:0\r\nrole:master\r\n";
    let answer = |words: &[String]| (words[0] == "INFO").then(|| vec!["ECHO".into(), info.into()]);
    let service = Forwarder::rewriting(testbed.nodes()[0].addr(), answer).await;
    let (guarded, unguarded) = ([service.url()], [format!("{}?restart_guard=off", service.url())]);
    let run = ["run", "job", "--", "true"];
    for (command, expected) in [(&run[..], 78), (&["doctor"], 1)] {
        let (code, said) = outcome(&guarded, command).await;
        assert!(code == expected && said.contains("or is always 0"), "{said}");
    }
    for command in [&run[..], &["status"], &["locks"], &["show", "job"]] {
        succeeds(&unguarded, command).await;
    }
}
