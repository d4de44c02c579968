//! Each form of a URL gives a node the same name, and the same keys, in the last release and in today's tool.

use std::fs;

use quorlock::testbed::{TestNode, Testbed};

use super::kinds::assert_exclusion;
use super::{TODAY, Tool, released_tool};

/// Checks that the tools agree on the nodes' names, and exclude each other. `options` are given to each command.
async fn assert_shared(urls: &[String], options: &str) {
    let tools = [Tool::new(&released_tool(), urls), Tool::new(TODAY, urls)];
    // The testbed declares only database 0 new.
    tools[0].ends(&format!("init --yes{options}"), 0).await;
    let names = async |tool: &Tool| tool.json(&format!("members{options}")).await["set"]["members"].clone();
    let released_names = names(&tools[0]).await;
    assert!(released_names[0].is_string(), "{released_names}");
    assert_eq!(names(&tools[1]).await, released_names);
    assert_exclusion(&tools, &format!("job{options}")).await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn releases_exclude_each_other_with_each_plain_url() {
    let forms: [fn(&TestNode) -> String; 6] = [
        |node| format!("redis://default:p%40ss@{}/3", node.addr()),
        |node| format!("valkey://:p%40ss@localhost:{}?db=2", node.addr().port()),
        |node| format!("redis://:p%40ss@[::ffff:127.0.0.1]:{}/0", node.addr().port()),
        |node| format!("redis://:p%40ss@{}?protocol=3&restart_guard=on", node.addr()),
        |node| format!("redis+unix://{}?db=1&password=p%40ss", socket(node)),
        |node| format!("unix://{}?user=default&pass=p%40ss", socket(node)),
    ];
    for forms in forms.chunks(3) {
        let servers = Testbed::builder().nodes(3).password("p@ss").unix_sockets(true);
        let testbed = servers.start().await.unwrap();
        let urls = Vec::from_iter(forms.iter().zip(testbed.nodes()).map(|(form, node)| form(node)));
        assert_shared(&urls, "").await;
    }
}

fn socket(node: &TestNode) -> String {
    let url = node.unix_url().unwrap();
    url.split_once("@localhost").unwrap().1.to_owned()
}

#[tokio::test]
#[ignore = "make compat"]
async fn releases_exclude_each_other_over_tls() {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let [certificate, key] = ["certificate.pem", "key.pem"].map(|name| directory.path().join(name));
    fs::write(&certificate, issued.cert.pem()).unwrap();
    fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
    let servers = || Testbed::builder().tls(&certificate, &key, &certificate);
    let options = format!(" --tls-ca {}", certificate.display());

    let masters = servers().nodes(3).start().await.unwrap();
    let urls = Vec::from_iter(masters.nodes().iter().map(|node| node.tls_url().unwrap()));
    assert_shared(&urls, &options).await;

    let group = servers().nodes(2).sentinels(3).start().await.unwrap();
    assert_shared(&group.urls(), &options).await;
}
