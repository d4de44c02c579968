//! Advice about URLs. A row of a table is `wrong URL | words of the advice | the URL that follows it`.

use std::time::Duration;

use quorlock::cli::split_urls;
use quorlock::testbed::Testbed;
use quorlock::{NodeConfig, Redlock, ReleaseOutcome};

async fn connect(list: &str) -> Result<Redlock, String> {
    let urls = split_urls(list).map_err(|error| error.to_string())?;
    common::unguarded(urls)
        .connect()
        .await
        .map_err(|error| error.to_string())
}

/// `places` fills the URLs in. If a row has no third column, the URL after the advice's "write" is used.
async fn follow(table: &str, places: &[(&str, &str)]) {
    let fill = |url: &str| {
        places
            .iter()
            .fold(url.to_owned(), |url, (name, value)| url.replace(name, value))
    };
    for row in table.trim().lines() {
        let cells = Vec::from_iter(row.trim().split(" | "));
        let said = connect(&fill(cells[0])).await.expect_err(row);
        assert!(said.contains(cells[1]) && !said.contains("sEc"), "{row}: {said}");
        let right = cells.get(2).copied().or(cells[1].strip_prefix("write ")).unwrap();
        let redlock = connect(&fill(right)).await.expect(row);
        let lease = redlock.lock("job").acquire().await.expect(row);
        assert_eq!(lease.release().await, ReleaseOutcome::Released, "{row}");
        redlock.shutdown_within(Duration::MAX).await;
    }
}

#[tokio::test]
async fn addresses_and_parameters() {
    let testbed = Testbed::builder()
        .nodes(2)
        .unix_sockets(true)
        .start()
        .await
        .unwrap();
    let [at, other] = [0, 1].map(|node| testbed.nodes()[node].addr().to_string());
    let socket = testbed.nodes()[0].unix_url().unwrap();
    let table = "
        ADDR | write redis://host:port
        redis//ADDR | write redis://host:port
        tcp://ADDR | known are redis, | redis://ADDR
        'redis://ADDR | a quote or a bracket; remove | redis://ADDR
        redis://ADDR # staging | URL number 2 cannot be used | redis://ADDR
        redis://ADDR#staging | remove it and what follows | redis://ADDR
        REDIS_URL=redis://ADDR | remove it, with its '=' | redis://ADDR
        ${REDIS_URL} | write redis://host:port
        redis://<ADDR | remove that character | redis://ADDR
        redis://:@ADDR | leave it out, with its colon | redis://ADDR
        redis://ADDR?pool_size=5 | unknown parameter; remove it | redis://ADDR
        redis://ADDR?ssl=false | remove it, and for TLS | redis://ADDR
        redis://ADDR?database=2 | write db=NUMBER | redis://ADDR?db=2
        redis://ADDR/2?db=3 | keep the one after the '/' | redis://ADDR/2
        redis://127.0.0.1&db=2 | write a '?' in front | redis://ADDR?db=2
        redis://ADDR&restart_guard=off | write ?restart_guard=off | redis://ADDR?restart_guard=off
        redis://ADDR?restartGuard=off | write restart_guard=off | redis://ADDR?restart_guard=off
        redis://ADDR?db=2?restart_guard=off | write &restart_guard= | redis://ADDR?db=2&restart_guard=off
        redis://ADDR?restart_guard=off?db=2 | write '&' in front | redis://ADDR?restart_guard=off&db=2
        redis://ADDR?restart_guard=on | remove one of the two | redis://ADDR
        redis://ADDR,redis://ADDR | list it once | redis://ADDR
        redis://ADDR/4,OTHER/4 | redis:// in front of every node | redis://ADDR/4,redis://OTHER/4
        redis://ADDR/4;redis://OTHER/4 | separate URLs by commas | redis://ADDR/4,redis://OTHER/4
        /PATH | write unix:///PATH
        unix:/PATH | write unix:///PATH
        unix://run/socket | absolute: redis+unix:/// | redis+unix:///PATH";
    let path = socket.split_once("://").unwrap().1;
    // The path is random, so it is filled in last.
    follow(
        table,
        &[
            ("ADDR", &at),
            ("host:port", &at),
            ("OTHER", &other),
            ("/PATH", path),
        ],
    )
    .await;
}

#[tokio::test]
async fn passwords() {
    let testbed = Testbed::builder()
        .nodes(1)
        .unix_sockets(true)
        .password("sEc")
        .start()
        .await
        .unwrap();
    let node = &testbed.nodes()[0];
    common::tell(
        node,
        &[
            "ACL",
            "SETUSER",
            "default",
            ">sEc/?#",
            ">sEc x",
            ">sEc%ff",
            ">x&sEc=1",
            ">x,sEc=1",
            ">sEc,password=1",
        ],
    )
    .await;
    let socket = node.unix_url().unwrap();
    let path = socket.split_once("@localhost").unwrap().1;
    let table = "
        HOST:PORT,password=sEc,ssl=False | write redis://:PASSWORD@HOST:PORT
        HOST:PORT,ssl=False,Password=sEc//@x | write redis://:PASSWORD@HOST:PORT
        HOST:PORT, password=sEc | write redis://:PASSWORD@HOST:PORT
        redis://HOST:PORT,password=sEc | write redis://:PASSWORD@HOST:PORT
        redis://:sEc,password=1@HOST:PORT?x | unknown parameter | redis://:sEc,password=1@HOST:PORT
        redis://HOST:PORT?password=sEc | write redis://user:password@host | redis://default:sEc@HOST:PORT
        redis://x,sEc%3D1@HOST:PORT | :password@host for the default user | redis://:x,sEc=1@HOST:PORT
        redis://:sEc/?#@HOST:PORT | %2F for '/', %3F for '?', %23 for '#' | redis://:sEc%2F%3F%23@HOST:PORT
        redis://:sEc x@HOST:PORT | %20 for a blank | redis://:sEc%20x@HOST:PORT
        redis://:sEc%ff@HOST:PORT | %25 for '%' | redis://:sEc%25ff@HOST:PORT
        redis+unix://:sEc@localhost/PATH | write unix:///PATH?password=PASSWORD
        unix://:sEc@/PATH | write unix:///PATH?password=PASSWORD
        unix:///PATH&password=sEc | write unix:///PATH?password=PASSWORD
        unix:///PATH;Password=sEc | write unix:///PATH?password=PASSWORD
        unix:///PATH,password=sEc | write unix:///PATH?password=PASSWORD
        redis+unix:///PATH&pass=sEc | write unix:///PATH?password=PASSWORD
        unix:///PATH%3Fpassword%3DsEc | write unix:///PATH?password=PASSWORD
        unix:///:sEc@/PATH | write unix:///PATH?password=PASSWORD
        unix:///default:sEc@/PATH | write unix:///PATH?password=PASSWORD
        unix:///PATH?password=x&sEc=1 | %26 for a '&' | unix:///PATH?password=x%26sEc=1";
    follow(
        table,
        &[
            ("HOST:PORT", &node.addr().to_string()),
            ("PASSWORD", "sEc"),
            ("/PATH", path),
        ],
    )
    .await;
}

#[tokio::test]
async fn sentinels() {
    let testbed = Testbed::builder().nodes(1).sentinels(1).start().await.unwrap();
    let node = NodeConfig::from_url(&testbed.urls()[0]).unwrap();
    let (name, at) = node.name().split_once('@').unwrap();
    common::tell(
        &testbed.sentinels()[0],
        &["ACL", "SETUSER", "u", "on", ">sEc x", "+@all", "&*"],
    )
    .await;
    let table = "
        redis+sentinel://HOST:PORT/NAME | write GROUP
        redis-sentinel://HOST:PORT#NAME | write GROUP
        redis://HOST:PORT?master_name=NAME | write GROUP
        sentinel://HOST:PORT;sentinel://HOST:PORT | write GROUP&node=HOST:PORT
        redis-sentinel://HOST:PORT,HOST:PORT | each further sentinel or seed as a parameter | GROUP&node=HOST:PORT
        GROUP&node=redis://HOST:PORT | without a scheme | GROUP&node=HOST:PORT
        GROUP&node=HOST:PORT/0 | &node=HOST:PORT for each | GROUP&node=HOST:PORT
        GROUP?db=0 | write '&' in front | GROUP&db=0
        GROUP&sentinelUsername=u | needs sentinelPassword | GROUP&sentinelUsername=u&sentinelPassword=sEc%20x
        GROUP&sentinelUsername=u&sentinelPassword=sEc x | %20 for a blank | GROUP&sentinelUsername=u&sentinelPassword=sEc%20x";
    let table = table.replace("GROUP", "redis-sentinel://HOST:PORT?sentinelServiceName=NAME");
    follow(&table, &[("HOST:PORT", at), ("NAME", name)]).await;
}

#[tokio::test]
async fn clusters() {
    let cluster = common::cluster::Cluster::start(1, 0).await;
    let table = "
        redis+cluster://HOST:PORT | write CLUSTER?node=HOST:PORT
        redis://HOST:PORT?addr=HOST:PORT | write CLUSTER?node=HOST:PORT
        redis://HOST:PORT?partitions=1 | write CLUSTER?partitions=NUMBER
        CLUSTER?partitions=1?db=0 | write '&' in front | CLUSTER?partitions=1&db=0
        CLUSTER,CLUSTER | Further seeds are ?node=HOST:PORT | CLUSTER?node=HOST:PORT";
    let table = table.replace("CLUSTER", "redis-cluster://HOST:PORT");
    follow(
        &table,
        &[
            ("HOST:PORT", &cluster.0.nodes()[0].addr().to_string()),
            ("NUMBER", "1"),
        ],
    )
    .await;

    let whole = NodeConfig::from_url(&cluster.url()).unwrap();
    let some = whole
        .nodes()
        .into_iter()
        .take(2)
        .fold(Redlock::builder(), quorlock::RedlockBuilder::node);
    assert!(
        some.connect()
            .await
            .unwrap_err()
            .to_string()
            .contains("of the whole cluster")
    );
    Redlock::builder().node(whole).connect().await.unwrap();
}

/// A program passes single URLs, which no list has tidied.
#[test]
fn single_urls() {
    for (wrong, advice, right) in [
        (
            "h,password=sEc",
            "write redis://:PASSWORD@HOST:PORT",
            "redis://:sEc@h:1",
        ),
        (
            "redis://:sEc@h # staging",
            "remove that character",
            "redis://:sEc@h",
        ),
        ("\u{feff}redis://h", "without one", "redis://h"),
        ("redis://::1:6379", "redis://[::1]:6379", "redis://[::1]:6379"),
        ("redis://u:1/sEc@h/x", "write %2F", "redis://u:1%2FsEc@h"),
        (
            "redis-cluster://:sEc@a:1,b:1",
            "a parameter node=HOST:PORT",
            "redis-cluster://:sEc@a:1?node=b:1",
        ),
        #[cfg(feature = "tls")]
        (
            "rediss://a?node=b",
            "write rediss-cluster://",
            "rediss-cluster://a?node=b",
        ),
        #[cfg(feature = "tls")]
        (
            "rediss://a?password=sEc",
            "write rediss://user:",
            "rediss://u:sEc@a",
        ),
    ] {
        let said = NodeConfig::from_url(wrong).unwrap_err().to_string();
        assert!(said.contains(advice) && !said.contains("sEc"), "{said}");
        NodeConfig::from_url(right).unwrap();
    }
}
