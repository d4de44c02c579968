//! Advice about the tool's options, variables and configuration file. A row of a table is
//! `wrong shell line | words of the advice | the line that follows it`, and `q` is the tool.

use std::fs;

use quorlock::testbed::Testbed;

use crate::one_node;
use crate::support::{Running, finish, program, text, with};

/// Runs a line in the testbed's folder. Returns whether it succeeds, and its standard error.
async fn shell(testbed: &Testbed, line: &str) -> (bool, String) {
    let mut sh = program("sh", &testbed.urls());
    let functions = r#"q() { "$Q" "$@"; }; run() { q run "$@" job -- true; }"#;
    sh.args(["-c", &format!("{functions}; set -a; {line}")])
        .current_dir(testbed.folder());
    sh.env("Q", env!("CARGO_BIN_EXE_quorlock"))
        .env("URL", &testbed.urls()[0])
        .env("ADDR", testbed.nodes()[0].addr().to_string());
    let output = finish(sh).await;
    (output.status.success(), text(&output.stderr))
}

async fn follow(testbed: &Testbed, table: &str) {
    for row in table.trim().lines() {
        let cells = Vec::from_iter(row.trim().split(" | "));
        let (_, said) = shell(testbed, cells[0]).await;
        assert!(said.contains(cells[1]), "{row}: {said}");
        let (succeeds, said) = shell(testbed, cells[2]).await;
        assert!(succeeds && !said.contains(cells[1]), "{row}: {said}");
    }
}

#[tokio::test]
async fn values() {
    let table = r#"
        run -w soon | write 30s, 500ms or 1h 30m | run -w '1h 30m' --ttl 30s --connect-grace 500ms
        run -w 5M | write 5m for five minutes, or 5months | run -w 5m --guard-wait 5months
        run --permits 0 | from 1 to 256 | run --permits 256
        run --once-per hourly | or a length such as 1h | run --once-per 1h
        run --once-for k --attempts 0 | from 1 to 255 | run --once-for k --attempts 255
        run --counter-retention 1s | at least 300s | run --counter-retention 300s
        run --counter-retention 20y | 3650 days, or forever | run --counter-retention '3650 days' && run --counter-retention forever
        run --connect-timeout 0s | at most 3600s | run --connect-timeout 3600s
        q release | give what `quorlock acquire` has printed | q release "$(q acquire a)"
        q acquire b >handle; q extend "$(cat handle) " | exactly as it was printed | q extend "$(cat handle)"
        q bench --chart c.png | has to end in .svg | q bench --chart c.svg --tasks 1 --duration 50ms"#;
    follow(&one_node().await, table).await;
}

#[tokio::test]
async fn settings() {
    let table = r#"
        QUORLOCK_NODES=; run | name them with --node | QUORLOCK_NODES=; run --node $URL && run --testbed
        QUORLOCK_CONFIG=none; run | give --config /dev/null | QUORLOCK_CONFIG=none; run --config /dev/null
        QUORLOCK_NO_FENCING=1 QUORLOCK_COUNTER_RETENTION=1h; run | remove one of them | QUORLOCK_NO_FENCING=1; run
        echo 'lease = "9s"' >c; run --config c | ttl, wait | echo 'ttl = "9s"' >c; run --config c
        echo 'ttl = 9' >c; run --config c | such as "60s" | echo 'ttl = "60s"' >c; run --config c
        run --node "$URL?keyPrefix=app:" | remove it, and use --key-prefix | run --node $URL --key-prefix app:
        run --address-map a:1=$ADDR | remove it, and write the reachable | run --node redis://$ADDR
        run --address-map a:1 | write ANNOUNCED=REACHABLE | run --address-map a:1=$ADDR
        run --address-map a=$ADDR | HOST:PORT on both sides | run --address-map a:1=$ADDR
        run --address-map a:1=$URL | without a scheme | run --address-map a:1=$ADDR
        run --address-map ::1:1=$ADDR | needs brackets | run --address-map "[::1]:1=$ADDR"
        run --address-map a:1=$ADDR,a:1=b:1 | remove one of the entries | run --address-map a:1=$ADDR"#;
    let testbed = one_node().await;
    // A new prefix would wait for the restart guard.
    common::route::skip_first_second(&testbed.nodes()[0], "app:").await;
    follow(&testbed, table).await;
}

#[tokio::test]
async fn passwords() {
    let testbed = crate::secured(1, "pw").await;
    fs::write(testbed.folder().join("pw"), "pw").unwrap();
    let table = "
        QUORLOCK_PASSWORD_FILE=pw; run --node redis://$ADDR | add --password-file | QUORLOCK_PASSWORD_FILE=pw; run --node redis://$ADDR --password-file pw";
    follow(&testbed, table).await;

    let exposed = r#"echo "nodes = '$URL'" >'my file'; chmod 644 'my file'; run --config 'my file'"#;
    let (_, said) = shell(&testbed, exposed).await;
    let advised = said
        .split_once("may read it: ")
        .unwrap()
        .1
        .lines()
        .next()
        .unwrap();
    let followed = shell(&testbed, &format!("{advised} && run --config 'my file'")).await;
    assert_eq!(followed, (true, String::new()));
}

#[tokio::test]
async fn password_of_sentinels() {
    let testbed = Testbed::builder().nodes(1).sentinels(1).start().await.unwrap();
    common::tell(
        &testbed.sentinels()[0],
        &["ACL", "SETUSER", "u", "on", ">pw", "+@all", "&*"],
    )
    .await;
    fs::write(testbed.folder().join("pw"), "pw").unwrap();
    let line =
        r#"QUORLOCK_SENTINEL_PASSWORD_FILE=pw; run --no-restart-guard --node "$URL&sentinelUsername=u""#;
    follow(
        &testbed,
        &format!("{line} | add --sentinel-password-file | {line} --sentinel-password-file pw"),
    )
    .await;
}

#[tokio::test]
async fn lines_for_flock() {
    let table = "
        q run job true | put -- before the command | q run job -- true
        q run -xn job -c 'true; true' | write -- sh -c | q run -xn job -- sh -c 'true; true'
        q run --exclusive job --command true | write -- sh -c | q run --exclusive job -- sh -c true
        run -o | leave this option out | run
        run --no-fork | leave this option out | run
        run -u | leave this option out | run";
    follow(&one_node().await, table).await;
}

#[tokio::test]
async fn listen_address() {
    let testbed = one_node().await;
    let (_, said) = shell(&testbed, "q lead --listen nowhere e -- true").await;
    assert!(said.contains("or localhost, and a port"), "{said}");
    let lead = Running::start(with(
        &testbed.urls(),
        &["lead", "--listen", "localhost:0", "e", "--", "true"],
    ));
    assert_eq!(lead.end().await.0, Some(0));
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn tls() {
    // The rows with LIBRARY start this test again, as a program that reads the variables.
    if std::env::var_os("AS_LIBRARY").is_some() {
        let (log, _guard) = common::log::Log::start();
        let redlock = quorlock::RedlockBuilder::from_env().connect().await;
        let redlock = redlock.unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(log.lines("WARN", "TLS"), 0, "{}", log.text());
        return redlock.lock("job").run(async |_| ()).await.unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    let (cert, key) = (folder.path().join("cert"), folder.path().join("key"));
    let mut openssl = program("openssl", &[]);
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=redis -addext subjectAltName=IP:127.0.0.1 -keyout key -out cert";
    openssl.args(request.split(' ')).current_dir(&folder);
    assert!(finish(openssl).await.status.success());
    let testbed = Testbed::builder()
        .nodes(1)
        .tls(&cert, &key, &cert)
        .start()
        .await
        .unwrap();
    fs::copy(cert, testbed.folder().join("cert")).unwrap();
    fs::copy(key, testbed.folder().join("key")).unwrap();
    let table = "
        run --node SECURE/#insecure | give it to --tls-ca | TRUSTING
        run --node SECURE?skip_verify=true | give it to --tls-ca | TRUSTING
        run --node SECURE?ssl_cert_reqs=none | give it to --tls-ca | TRUSTING
        run --node SECURE?ssl=true | remove it, and for TLS write rediss:// | TRUSTING
        run --node tls://$ADDR | write rediss:// | TRUSTING
        run --tls-ca cert | write rediss:// | TRUSTING
        q doctor --node SECURE >&2 | correct the certificates | q doctor --node SECURE --tls-ca cert >&2
        LIBRARY | write rediss:// | QUORLOCK_NODES=SECURE LIBRARY
        QUORLOCK_TLS_CERT=cert LIBRARY | set both | QUORLOCK_NODES=SECURE QUORLOCK_TLS_CERT=cert QUORLOCK_TLS_KEY=key LIBRARY
        run --tls-ca cert --node rediss://$ADDR | write redis:// in its URL | run --node redis://$ADDR && TRUSTING
        TRUSTING --tls-cert cert | needs --tls-cert and --tls-key | TRUSTING --tls-cert cert --tls-key key
        TRUSTING --tls-server-name $ADDR | without a port | TRUSTING --tls-server-name 127.0.0.1";
    let table = table.replace("TRUSTING", "run --node SECURE --tls-ca cert");
    let library = format!(
        "AS_LIBRARY=1 QUORLOCK_TLS_CA=cert '{}' --exact {} >&2",
        std::env::current_exe().unwrap().display(),
        std::thread::current().name().unwrap()
    );
    let table = table.replace("LIBRARY", &library);
    follow(
        &testbed,
        &table.replace("SECURE", &testbed.nodes()[0].tls_url().unwrap()),
    )
    .await;
}
