//! The HTTP port names keys only to readers who could list them on a client port.

use std::process::Command;

use serde_json::Value;
use test_support::process::Process;
use test_support::resp::{connect, slot};
use test_support::temp_dir;
use test_support::wait::wait_for;

use super::Monitored;
use crate::support::background::repeating;
use crate::support::cluster::Cluster;
use crate::support::files::write_certificates;
use crate::support::tools;

const KEY: &str = "popular";

/// Waits until the key's slot is reported as busy, and returns whether any route names the key.
fn names_key(node: &Monitored) -> bool {
    let documents = ["/v1/state", "/v1/cluster"].map(|path| {
        wait_for("the key is sampled", || {
            let (_, text) = node.get(1, path);
            let document: Value = serde_json::from_str(&text).ok()?;
            (document["hot_keys"][0]["slot"] == slot(KEY)).then_some(text)
        })
    });
    let others = ["/", "/metrics", "/livez", "/readyz", "/servingz"].map(|it| node.get(1, it).1);
    documents.iter().chain(&others).any(|text| text.contains(KEY))
}

#[test]
fn keys_are_named_only_while_the_default_user_can_list_them() {
    let node = Monitored::start_single(Cluster::prepare("key-names").with_groups(1));
    let [mut admin, mut reader] = [(); 2].map(|()| {
        let mut client = connect(node.cluster.client(1));
        client.retry(&["ACL", "SETUSER", "admin", "on", ">secret", "~*", "+@all"]).text();
        assert_eq!(client.retry(&["AUTH", "admin", "secret"]).text(), "OK");
        client
    });
    let check = || {
        assert!(names_key(&node));
        for (rules, is_named) in [
            ("off", false),
            ("-@all", false),
            ("-keys", false),
            ("resetkeys ~app:*", false),
            ("resetkeys %W~*", false),
            (">secret", false),
            ("-@write", true),
        ] {
            let line = format!("ACL SETUSER default reset on nopass ~* +@all {rules}");
            assert_eq!(admin.retry(&Vec::from_iter(line.split(' '))).text(), "OK");
            assert_eq!(names_key(&node), is_named, "{rules}");
        }
    };
    repeating(|| drop(reader.call(&["GET", KEY])), check);
}

#[test]
fn keys_are_not_named_if_clients_need_a_certificate() {
    let Some(cli) = tools::find("redis-cli") else { return };
    let (mut cluster, dir) = (Cluster::prepare("key-tls").with_groups(1), temp_dir());
    let [ca, cert, key] = write_certificates(dir.path());
    cluster.layout.settings =
        vec![format!("client_tls = {{ cert = {cert:?}, key = {key:?}, ca = {ca:?} }}\n")];
    let node = Monitored::start_single(cluster);
    let mut reader = Command::new(cli);
    reader.args(["-p", &node.cluster.client(1).port().to_string(), "--tls"]);
    reader.arg("--cert").arg(cert).arg("--key").arg(key).arg("--cacert").arg(ca);
    reader.args(["-r", "-1", "-i", "0.001", "GET", KEY]);
    let _reader = Process::spawn(reader, &dir.path().join("log"));
    assert!(!names_key(&node));
}

#[test]
fn a_key_that_was_used_once_is_not_busy_and_a_long_one_has_its_slot() {
    let node = Monitored::start_single(Cluster::prepare("key-counts").with_groups(1));
    let mut client = connect(node.cluster.client(1));
    let (long, mut used) = ("k".repeat(200), 0);
    let busy = wait_for("a key is sampled", || {
        for _ in 0..100 {
            used += 1;
            client.retry(&["EXISTS", &format!("{long}{used}")]).integer();
            client.retry(&["EXISTS", &long]).integer();
        }
        let state: Value = serde_json::from_str(&node.get(1, "/v1/state").1).ok()?;
        state["hot_keys"].as_array().filter(|keys| !keys.is_empty()).cloned()
    });
    assert!(busy.len() == 1 && busy[0]["slot"] == slot(long.as_str()), "{busy:?}");
}
