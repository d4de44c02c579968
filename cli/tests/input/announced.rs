//! The address map and the sentinels' password, as options, variables and keys of the file.

use std::fs;

use common::tell;
use quorlock::testbed::{SERVICE_NAME, Testbed};

use super::settings::{config, ends, set};
use crate::one_node;
use crate::support::ports::reserve;
use crate::support::{finish, keep_default_connect_timeout, text, with};

#[tokio::test]
async fn map_and_sentinel_password_come_from_each_source() {
    keep_default_connect_timeout();
    let builder = Testbed::builder().nodes(1).sentinels(1).password("s3cret");
    let testbed = builder.start().await.unwrap();
    let sentinel = &testbed.sentinels()[0];
    // The sentinel announces a port on which nothing listens.
    let closed = reserve();
    let announced = closed.addr;
    let port = announced.port().to_string();
    tell(sentinel, &["SENTINEL", "REMOVE", SERVICE_NAME]).await;
    tell(
        sentinel,
        &["SENTINEL", "MONITOR", SERVICE_NAME, "127.0.0.1", &port, "1"],
    )
    .await;
    let url = format!(
        "redis-sentinel://:s3cret@{}?sentinelServiceName={SERVICE_NAME}&restart_guard=off",
        sentinel.addr()
    );
    let entry = format!("{announced}={}", testbed.nodes()[0].addr());
    let password = testbed.folder().join("password");
    fs::write(&password, "s3cret\n").unwrap();
    let password = password.to_str().unwrap();

    let options = [
        "--node",
        &url,
        "--address-map",
        &entry,
        "--address-map",
        "a:1=b:2",
        "--sentinel-password-file",
        password,
    ];
    ends(with(&[], &[&["acquire", "a"], &options[..]].concat()), 0).await;
    let examined = finish(with(&[], &[&["doctor"], &options[..]].concat())).await;
    let report = text(&examined.stdout);
    assert!(
        report.contains("Sentinel") && !report.contains("refused"),
        "{report}"
    );

    let list = format!("\"a:1=b:2, {entry}\"\r");
    let variables = [
        ("QUORLOCK_NODES", &*url),
        ("QUORLOCK_ADDRESS_MAP", &list),
        ("QUORLOCK_SENTINEL_PASSWORD_FILE", password),
    ];
    ends(set(&[], &variables, &["acquire", "b"]), 0).await;

    let lines = format!("nodes = [{url:?}]\naddress-map = [{entry:?}]\nsentinel-password-file = 'password'");
    let file = config(testbed.folder(), &lines);
    ends(with(&[], &["acquire", "--config", &file, "c"]), 0).await;

    // Both settings stay with the nodes of the file.
    let other_nodes = ["acquire", "d", "--no-wait", "--config", &file, "--node", &url];
    let said = text(&finish(with(&[], &other_nodes)).await.stderr);
    assert!(said.contains("sentinel-password-file is not used"), "{said}");
    let with_password = [&other_nodes[..], &["--sentinel-password-file", password]].concat();
    let said = ends(with(&[], &with_password), 69).await;
    assert!(said.contains("refused"), "{said}");
}

#[tokio::test]
async fn faulty_or_useless_map_is_named() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let said = ends(
        with(&urls, &["show", "r", "--address-map", "a:1=redis://:s3cret@b"]),
        2,
    )
    .await;
    assert!(said.contains("a scheme") && !said.contains("s3cret"), "{said}");
    let said = ends(set(&urls, &[("QUORLOCK_ADDRESS_MAP", "a=b")], &["show", "r"]), 2).await;
    assert!(
        said.contains("QUORLOCK_ADDRESS_MAP: ") && said.contains("no port"),
        "{said}"
    );
    for (lines, words) in [
        ("address-map = ['a:1=b:2', 'a:1=b:3']", "mapped to both"),
        ("address-map = { 'a:1' = 'b:2' }", "a list of strings, such as"),
    ] {
        let file = config(testbed.folder(), lines);
        let said = ends(with(&urls, &["show", "r", "--config", &file]), 2).await;
        assert!(
            said.contains("line 1: address-map") && said.contains(words),
            "{said}"
        );
    }
    let said = ends(with(&urls, &["show", "r", "--address-map", "a:1=b:2"]), 0).await;
    assert!(said.contains("the address map has no effect"), "{said}");
}
