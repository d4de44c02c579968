//! Tests of URL parsing: the accepted forms, and the error for each rejected form.

use super::*;

fn config(url: &str) -> Config {
    NodeConfig::from_url(url)
        .unwrap_or_else(|error| panic!("{error}"))
        .config
}

fn tcp(url: &str) -> (String, u16) {
    match config(url).location {
        Location::Tcp(server) => (server.host.to_string(), server.port),
        other => panic!("{other:?}"),
    }
}

#[test]
fn addresses() {
    assert_eq!(tcp("redis://db1.example"), ("db1.example".into(), 6379));
    assert_eq!(tcp("valkey://10.0.0.1:7000"), ("10.0.0.1".into(), 7000));
    assert_eq!(tcp("redis://[::1]:7001/3"), ("::1".into(), 7001));
    assert_eq!(tcp("redis://%5B%3A%3A1%5D:7001"), ("::1".into(), 7001));
    for url in ["redis://h/3", "redis://h?db=3", "redis://h/3?db=3"] {
        assert_eq!(config(url).database, Some(3));
    }
    assert_eq!(
        &**NodeConfig::from_url("redis://:pw@[::1]/2").unwrap().name(),
        "[::1]:6379/2"
    );
}

#[test]
fn credentials_are_decoded_and_hidden() {
    let url = "redis://us%65r:p%40ss%3Aw@h:1";
    let parsed = config(url);
    assert_eq!(parsed.username.as_deref(), Some("user"));
    assert_eq!(parsed.password.as_deref(), Some("p@ss:w"));
    let node = NodeConfig::from_url(url).unwrap();
    assert_eq!(
        format!("{node:?} {}", node.name()),
        "NodeConfig { name: \"h:1\", .. } h:1"
    );
    assert_eq!(config("redis://:pw@h").password.as_deref(), Some("pw"));
    assert_eq!(config("redis://:pw@h").username, None);
}

#[test]
fn protocol_of_redis_rs_has_no_effect() {
    let parts = |url: &str| {
        let node = NodeConfig::from_url(url).unwrap();
        (
            node.name().clone(),
            node.config.database,
            node.config.password.clone(),
        )
    };
    for (url, separator) in [
        ("redis://:pw@h/2", '?'),
        ("valkey://h?restart_guard=off&db=2", '&'),
        ("unix:///r.sock?pass=p%40&db=2", '&'),
        ("redis-sentinel://h?sentinelServiceName=a+b", '&'),
        ("redis-cluster://h", '?'),
    ] {
        for version in ["2", "3", "resp2", "resp3", "RESP3"] {
            assert_eq!(parts(&format!("{url}{separator}protocol={version}")), parts(url));
        }
    }
    assert_eq!(config("redis://h?protocol=3&db=2").database, Some(2));
}

#[test]
fn sockets() {
    for url in [
        "redis+unix:///run/r.sock?db=2&password=p%40",
        "unix:///run/r.sock?password=p%40&db=2",
        "unix:///run/r.sock?user=u&pass=p%40&db=2",
    ] {
        let parsed = config(url);
        assert!(matches!(parsed.location, Location::Unix(ref path) if path.as_os_str() == "/run/r.sock"));
        assert_eq!(
            (parsed.database, parsed.password.as_deref()),
            (Some(2), Some("p@"))
        );
    }
}

#[test]
fn bad_urls_fail_without_secrets() {
    for (url, reason) in [
        ("", "empty"),
        ("10.0.0.1:6379", "no scheme; write redis://host:port"),
        ("localhost:6379", "no scheme"),
        ("db1", "no scheme"),
        ("redis://:s3/SECRET@h", "write %2F"),
        ("h:6379", "no scheme"),
        ("redis//:SECRET@h", "no ':' before"),
        ("redis://user:SECRET", "invalid port number"),
        ("redis://u:SECRET/x", "invalid port number"),
        ("app:SECRET", "no scheme"),
        ("redis://u:SECRET:1", "invalid port number"),
        ("app:SECRET@a;redis://b;redis://c", "more than one URL"),
        ("redis://u:SECRET@a;redis://b", "separate URLs"),
        ("http://h:1", "unknown scheme"),
        ("SECRET://h:1", "unknown scheme"),
        ("SECRET", "no scheme"),
        ("redis://h?SECRET=1", "only the parameters db"),
        ("h:1,password=SECRET", "write redis://:PASSWORD@HOST:PORT"),
        ("h:1,SECRET", "no scheme"),
        ("redis://[fe80::1%25lo]:1", "zone"),
        ("redis://:SECRET@fe80::1%lo", "zone"),
        ("redis-cluster://h?node=[fe80::1%25lo]:1", "zone"),
        ("redis-cluster://h/1", "only database 0 of a cluster"),
        ("redis-cluster://h?db=1", "only database 0 of a cluster"),
        ("redis-cluster://:SECRET@h:1&node=b:2", "write ?node="),
        (
            "redis-cluster://h?password=SECRET",
            "write redis-cluster://user:password@host",
        ),
        ("redis-cluster://h?partitions=0", "from 1 to 64"),
        ("redis-cluster://h?partitions=65", "from 1 to 64"),
        ("redis-cluster://h?partitions=", "from 1 to 64"),
        ("redis-cluster://h?partitions=4?node=b", "from 1 to 64"),
        ("redis-cluster://h?partitions=2&partitions=2", "given twice"),
        ("redis-cluster://h:1&partitions=2", "follows a '?'"),
        ("redis-cluster://h?partition=2", "node and partitions"),
        ("redis://h?partitions=2", "redis-cluster://"),
        ("redis://h?node=b", "redis-cluster://"),
        ("redis://", "no host"),
        ("redis:///3", "no host"),
        ("redis://h:99999", "invalid port number"),
        ("redis://h/x", "not the number of a database"),
        ("redis://h/300", "not the number of a database"),
        ("redis://h?protocol=SECRET", "resp2 or resp3"),
        ("redis://h?protocol=3?db=2", "write '&' in front"),
        (
            "redis://h?timeout=18446744073709551615s 1000000000ns",
            "unknown parameter",
        ),
        ("redis://h/2?db=3", "two databases"),
        ("redis://u:1?db=SECRET@h", "write %3F for '?'"),
        ("redis://h?password=SECRET", "write redis://user:password@host"),
        ("redis://h?ssl=true", "write rediss://"),
        ("\"redis://:SECRET@h\"", "a quote"),
        ("[redis://:SECRET@h]", "a bracket"),
        ("\u{feff}redis://:SECRET@h", "byte-order mark"),
        ("redis://user@h", "a user name without a password"),
        ("redis://:SECRET#x@h", ""),
        ("redis://:x@SECRET#x@h", ""),
        ("redis://:x@SECRET?x@h", ""),
        ("redis://:SECRET", ""),
        ("redis://u:SECRET?@h", ""),
        ("redis://user:123/SECRET@db1:6379", "write %2F"),
        ("redis://user:1?SECRET@h", "write %3F for '?'"),
        ("redis://tok?SECRET@h", "write %3F for '?'"),
        ("redis://u:12/SECRET", "not the number"),
        ("unix:///r.sock?password=abc&SECRET", "unknown parameter"),
        ("unix:///r.sock?x=1&password=@SECRET", "unknown parameter"),
        ("redis://u:SECRET@h:port", "invalid port number"),
        ("redis://::1:6379", "needs brackets: redis://[::1]:6379"),
        ("redis://:SECRET@fe80::1:6379/2", "needs brackets"),
        ("redis://:@h", "an empty password"),
        ("redis://u:@h/1", "an empty password"),
        ("unix:///r.sock?password=", "an empty password"),
        ("redis+unix://host/path", "absolute"),
        ("unix:///", "no path"),
        ("unix:///r.sock?password=SECRET&x=1", "unknown parameter"),
    ] {
        let checked = NodeConfig::from_url(url).and_then(NodeConfig::check);
        let error = checked.expect_err(url);
        assert!(error.to_string().contains(reason), "{url}: {error}");
        assert!(
            !format!("{error:?}").to_uppercase().contains("SECRET"),
            "{error:?}"
        );
    }
}

#[test]
fn errors_name_offending_character() {
    for (url, ending) in [
        ("redis://:SECRET#x@h", "write %23 for '#'"),
        ("redis://u:SECRET?x@h/1?restart_guard=off", "write %3F for '?'"),
        ("redis://:x@SECRET/x@h", "write %2F for '/'"),
        (
            "redis-cluster://:SECRET/#@h?node=b",
            "write %2F for '/', %23 for '#'",
        ),
        (
            "redis-sentinel://:SECRET#@h?sentinelServiceName=m",
            "write %23 for '#'",
        ),
        ("redis://:SECRET%ff@h", "write %25 for '%'"),
        ("redis://:SECRET@h:1;", "punctuation mark; remove that character"),
        ("redis://<host>:1", "punctuation mark; remove that character"),
        ("redis://:SECRET@h:99999", "invalid port number"),
        ("redis://u:SECRET!", "remove that character"),
    ] {
        let error = NodeConfig::from_url(url).expect_err(url).to_string();
        assert!(
            error.ends_with(ending) && !error.contains("SECRET"),
            "{url}: {error}"
        );
    }
}

#[cfg(not(feature = "_tls"))]
#[test]
fn tls_needs_feature() {
    let error = NodeConfig::from_url("rediss://h").unwrap_err().to_string();
    assert!(error.contains("feature \"tls\""), "{error}");
    assert!(error.contains("choose \"tls-aws-lc\" if"), "{error}");
}
