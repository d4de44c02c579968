//! A group's URL: its spellings, and mistakes, which get a clear error.

use common::PATIENCE;
use quorlock::cli::BuilderExt;
use quorlock::node::{Fault, Unfit};
use quorlock::testbed::Testbed;
use quorlock::{ConnectError, NodeConfig};
use tokio::time::timeout;

#[test]
fn group_name_is_independent_of_sentinel_order() {
    for (url, name) in [
        ("redis-sentinel://a?sentinelServiceName=m", "m@a:26379"),
        (
            "valkey-sentinel://b:1?sentinelServiceName=m&node=a:2&node=c",
            "m@a:2",
        ),
        (
            "redis-sentinel://u:p@[::1]:5/3?sentinelServiceName=my-master",
            "my-master@[::1]:5/3",
        ),
        (
            "redis-sentinel://z/?node=[::1]:5&db=2&sentinelServiceName=m",
            "m@[::1]:5/2",
        ),
        (
            "rediss-sentinel://a?sentinelServiceName=m&sentinelUsername=u&sentinelPassword=p",
            "m@a:26379",
        ),
    ] {
        assert_eq!(&**NodeConfig::from_url(url).unwrap().name(), name);
    }
}

#[test]
fn invalid_url_gives_hint_without_password() {
    for (url, words) in [
        ("redis-sentinel://:s3cret@a", "?sentinelServiceName=NAME"),
        ("sentinel://a", "write redis-sentinel://"),
        ("redis://a?sentinelServiceName=m", "write redis-sentinel://"),
        ("redis-sentinel://a?sentinelServiceName=", "is empty"),
        (
            "redis-sentinel://a?sentinelServiceName=m&sentinelServiceName=n",
            "twice",
        ),
        (
            "redis-sentinel://a?sentinelServiceName=m?sentinelPassword=s3cret",
            "write '&'",
        ),
        (
            "redis-sentinel://a?sentinelServiceName=m&node=b:1,c:1",
            "&node=HOST:PORT for each",
        ),
        (
            "redis-sentinel://a?sentinelServiceName=m&node=:s3cret@b",
            "&node=HOST:PORT for each",
        ),
        (
            "redis-sentinel://a?sentinelPassword=x&s3cret",
            "a group's are sentinelServiceName",
        ),
        (
            "redis-sentinel://a/mymaster?sentinelPassword=s3cret",
            "?sentinelServiceName=NAME",
        ),
        (
            "redis-sentinel://a&sentinelServiceName=m&sentinelPassword=s3cret",
            "write a '?'",
        ),
    ] {
        let error = NodeConfig::from_url(url).unwrap_err();
        let shown = format!("{error} {error:?}");
        assert!(
            shown.contains(words) && !shown.contains("s3cret"),
            "{url}: {shown}"
        );
    }
}

/// Connects with a time-out that no test waits for. Returns the node's fault.
async fn refusal(url: &str) -> Fault {
    let connecting = common::builder()
        .urls([url])
        .connect_timeout(10 * PATIENCE)
        .connect();
    let error = timeout(PATIENCE, connecting).await.unwrap().unwrap_err();
    assert!(!format!("{error} {error:?}").contains("s3cret"), "{error:?}");
    let (ConnectError::Misconfigured(votes) | ConnectError::NoQuorum { votes, .. }) = error else {
        panic!("{error:?}")
    };
    votes.iter().next().unwrap().answer.clone().unwrap().unwrap_err()
}

#[tokio::test]
async fn config_errors_are_reported_at_once() {
    let builder = Testbed::builder().nodes(1).sentinels(1).password("s3cret+");
    let testbed = builder.start().await.unwrap();
    let url = testbed.urls().remove(0).replace("%2B", "+");
    let (master, sentinel) = (&testbed.nodes()[0], &testbed.sentinels()[0]);
    let redlock = common::builder()
        .urls([&url])
        .connect_timeout(PATIENCE)
        .connect()
        .await
        .unwrap();
    assert!(redlock.lock("job").acquire().await.unwrap().is_held());

    let at_the_master = url.replace(&sentinel.addr().to_string(), &master.addr().to_string());
    assert_eq!(refusal(&at_the_master).await, Fault::Unfit(Unfit::NoSentinel));
    assert_eq!(refusal(&sentinel.url()).await, Fault::Unfit(Unfit::Sentinel));
    // Neither password stands in for the other.
    let of_sentinel = refusal(&url.replace("&sentinelPassword=s3cret+", "")).await;
    assert!(
        matches!(of_sentinel, Fault::Auth { code } if code.contains("sentinelPassword")),
        "{of_sentinel}"
    );
    assert_eq!(
        refusal(&url.replace(":s3cret+@", "")).await,
        Fault::Auth { code: "NOAUTH" }
    );
    // Only the password that has a line feed is blamed for it.
    for (passwords, is_named) in [
        ([":s3cret+@", "=other\n"], true),
        ([":s3cret+\n@", "=other"], false),
    ] {
        let url = url
            .replace(":s3cret+@", passwords[0])
            .replace("=s3cret+", passwords[1]);
        let message = refusal(&url).await.to_string();
        assert!(message.contains("at a sentinel"), "{message}");
        assert_eq!(message.contains("line feed"), is_named, "{message}");
    }
}

/// This error takes the connect timeout, because the address may lead to another sentinel the next time.
#[tokio::test]
async fn mistyped_group_name_is_reported() {
    let testbed = Testbed::builder().nodes(1).sentinels(1).start().await.unwrap();
    let builder = common::builder().urls([testbed.urls()[0].replace("=quorlock", "=other")]);
    let error = builder.connect_timeout(PATIENCE / 4).connect().await.unwrap_err();
    let ConnectError::Misconfigured(votes) = error else {
        panic!("{error:?}")
    };
    let fault = Fault::Unfit(Unfit::UnknownService { name: "other".into() });
    assert_eq!(votes.iter().next().unwrap().answer, Some(Err(fault)));
}

#[tokio::test]
async fn sentinels_of_two_groups_confirm_no_master() {
    let start = || Testbed::builder().nodes(1).sentinels(1).start();
    let (one, other) = (start().await.unwrap(), start().await.unwrap());
    let url = format!("{}&node={}", one.urls()[0], other.sentinels()[0].addr());
    let (redlock, _) = common::builder()
        .urls([url])
        .connect_without_quorum()
        .await
        .unwrap();
    super::is_down(&redlock, "does the URL mix two groups?").await;
}
