//! The HTTP port names keys only to readers who could list them on a client port.

use std::fs;
use std::process::Command;

use serde_json::Value;
use test_support::certs::Authority;
use test_support::ports::addresses;
use test_support::process::Process;
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use super::{Monitored, repeating};
use crate::support::cluster::Cluster;
use crate::support::resp::{Connection, slot};
use crate::support::tools;

const KEY: &str = "popular";

fn prepare_single(name: &str) -> Monitored {
    let mut cluster = Cluster::prepare(name);
    cluster.layout.peers.truncate(1);
    (cluster.layout.groups, cluster.layout.replicas) = (1, 1);
    Monitored { cluster, http: addresses(1), environment: Vec::new() }
}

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
    let mut node = prepare_single("key-names");
    node.start_node(1);
    node.wait_until_ready(1);
    let [mut admin, mut reader] = [(); 2].map(|()| {
        let mut client = Connection::open(node.cluster.client(1), TIMEOUT).unwrap();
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
    let (mut node, dir, authority) = (prepare_single("key-tls"), temp_dir(), Authority::new());
    let [cert, key, ca] = ["cert", "key", "ca"].map(|name| dir.path().join(name));
    let texts = authority.sign(&["127.0.0.1"]).into_iter().chain([authority.pem().to_owned()]);
    [&cert, &key, &ca].iter().zip(texts).for_each(|(file, text)| fs::write(file, text).unwrap());
    node.cluster.layout.settings =
        vec![format!("client_tls = {{ cert = {cert:?}, key = {key:?}, ca = {ca:?} }}\n")];
    node.start_node(1);
    node.wait_until_ready(1);
    let mut reader = Command::new(cli);
    reader.args(["-p", &node.cluster.client(1).port().to_string(), "--tls"]);
    reader.arg("--cert").arg(cert).arg("--key").arg(key).arg("--cacert").arg(ca);
    reader.args(["-r", "-1", "-i", "0.001", "GET", KEY]);
    let _reader = Process::spawn(reader, &dir.path().join("log"));
    assert!(!names_key(&node));
}
