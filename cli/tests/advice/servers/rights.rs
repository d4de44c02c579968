//! The advised ACL rules are the missing ones, and take nothing away.

use super::{advice, assert_healthy, assert_locks, between, findings, one_server, refusal, run, send};
use crate::support::{Running, with};

const APPLICATION: &str = "ACL SETUSER app reset on >pw resetchannels ~app:* &orders";

fn as_application(urls: &[String]) -> [String; 1] {
    [urls[0].replace("//", "//app:pw@")]
}

async fn assert_application_works(url: &str) {
    assert_eq!(
        common::ask::<i64>(url, &[b"PUBLISH", b"orders", b"x"])
            .await
            .unwrap(),
        0
    );
    assert_eq!(common::ask::<i64>(url, &[b"EXISTS", b"app:x"]).await.unwrap(), 0);
}

#[tokio::test]
async fn errors_and_warnings_name_what_is_missing() {
    let (testbed, urls) = one_server().await;
    let (server, urls) = (&testbed.nodes()[0], as_application(&urls));
    for (rights, before, after, missing) in [
        ("&quorlock:* -time", "the user needs ", "\n", "+time ~quorlock:*"),
        ("~* &* -info", "the user needs ", "\n", "+info"),
        ("~* &* -get -set", "the user needs ", "\n", "+get +set"),
        ("~* &* -evalsha", "the user needs ", "\n", "+evalsha"),
        ("~* &* -pexpire", "give the user ", " (", "+pexpire"),
        ("~* &* -publish", "give the user ", ";", "+publish"),
        ("~*", "give it ", " (", "&quorlock:*"),
    ] {
        send(server, &format!("{APPLICATION} +@all {rights}")).await;
        let (_, said) = run(&urls, "").await;
        assert_eq!(between(&said, before, after), missing);
        send(server, &format!("ACL SETUSER app {missing}")).await;
        assert_healthy(&urls, "").await;
        assert_application_works(&urls[0]).await;
    }
}

#[tokio::test]
async fn holder_names_the_rule_for_subscribing() {
    let (testbed, urls) = one_server().await;
    let (server, urls) = (&testbed.nodes()[0], as_application(&urls));
    for (rights, missing) in [("", "&quorlock:*"), ("&* -subscribe", "+subscribe")] {
        send(server, &format!("{APPLICATION} ~* +@all {rights}")).await;
        let mut holder = Running::start(with(&urls, &["run", "job", "--", "cat"]));
        let mut said = String::new();
        while !said.contains("cannot subscribe to releases") {
            said = holder.said().await;
        }
        assert_eq!(between(&said, "give the user ", " ("), missing);
        send(server, &format!("ACL SETUSER app {missing}")).await;
        common::eventually("the holder listens", async || {
            !common::tell(server, &["PUBSUB", "CHANNELS"])
                .await
                .as_array()
                .unwrap()
                .is_empty()
        })
        .await;
        holder.close_input();
        assert_eq!(holder.end().await.0, Some(0));
        assert_application_works(&urls[0]).await;
    }
}

#[tokio::test]
async fn doctor_leads_from_no_rights_to_all() {
    let (testbed, urls) = one_server().await;
    let (server, urls) = (&testbed.nodes()[0], as_application(&urls));
    send(server, &format!("{APPLICATION} +publish +exists")).await;
    // The commands, then the keys and channels, then what the doctor tries on a key of its own.
    for _ in 0..3 {
        for (_, advised) in findings(&urls, "").await {
            for rule in advised
                .split([' ', ','])
                .filter(|word| word.starts_with(['+', '~', '&']))
            {
                send(server, &format!("ACL SETUSER app {rule}")).await;
            }
        }
    }
    assert_healthy(&urls, "").await;
    assert_application_works(&urls[0]).await;
}

#[tokio::test]
async fn acl_with_exact_keys_gets_the_pattern() {
    let (testbed, urls) = one_server().await;
    let (server, urls) = (&testbed.nodes()[0], as_application(&urls));
    let user = format!("{APPLICATION} &* +@all ~quorlock:#node ~*#views ~*#client");
    send(server, &user).await;
    refusal(&urls, "", "`quorlock doctor` names the rule").await;
    for (keys, code) in [("", "missing_rights"), ("~*#probe", "lock_failed")] {
        send(server, &format!("{user} ~quorlock:job* {keys}")).await;
        assert_locks(&urls, "").await;
        assert_eq!(advice(&urls, "", code).await, "give the user ~quorlock:*");
        send(server, "ACL SETUSER app ~quorlock:*").await;
        assert_healthy(&urls, "").await;
    }
}

#[tokio::test]
async fn wrong_password_is_corrected() {
    let testbed = crate::secured(1, "right").await;
    let wrong = [testbed.urls()[0].replace("right", "wrong")];
    assert!(advice(&wrong, "", "auth").await.contains("the password"));
    assert_healthy(&testbed.urls(), "").await;
}
