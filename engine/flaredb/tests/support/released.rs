//! Checks of a cluster that runs on the recorded data of a release.
//!
//! Names that contain `snapshot` were written before the snapshots. Names that contain `tail` exist
//! only in the WAL. The second release adds collections, scripts, the autopilot's record, a split
//! and a move, and its nodes were killed during a transaction and a handoff. The third adds users,
//! databases, field order, consumer groups, bits, HyperLogLog, geo and combined handoffs. The
//! fourth adds staged writes, watched keys, early locks and a fragmented snapshot chunk. The
//! fifth adds summed fingerprints, scripts that may keep their locks, and the cluster's UUID. The
//! sixth adds transactions that edit one string many times.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use test_support::process::run;
use test_support::release::{Release, THIRD};
use test_support::resp::{Connection, Reply, ask, connect};
use test_support::wait::wait_for;

use super::client::ClusterClient;
use super::cluster::Cluster;
use super::node::{PROGRAM, wait_until_up};

/// The base of the recorded session IDs. Their timestamp is in 2100, so they do not time out.
pub(crate) const SESSIONS: u64 = 4_102_444_800_000 << 22;

/// The expiry time and value of each key. A hash maps each field to its value and expiry time, and
/// a collection is its type and its elements.
type Content = BTreeMap<String, (i64, Value)>;

/// Converts a reply as the generator does.
pub(crate) fn to_json(reply: &Reply) -> Value {
    match reply {
        Reply::Text(text) | Reply::Error(text) => json!(text),
        Reply::Integer(number) => json!(number),
        Reply::List(items) => items.iter().map(to_json).collect(),
        Reply::Nil => Value::Null,
    }
}

fn released_content(release: Release) -> Content {
    let entry = |line: &String| {
        let (key, expiry, value) = serde_json::from_str(line).unwrap();
        (key, (expiry, value))
    };
    release.lines("content.jsonl").iter().map(entry).collect()
}

fn read_key(client: &mut ClusterClient, key: &str) -> (i64, Value) {
    let mut read = |args: &[&str]| client.retry(args);
    let value = match read(&["TYPE", key]).text() {
        "string" => json!(read(&["GET", key]).text()),
        "hash" => {
            let pairs = read(&["HGETALL", key]);
            let field = |pair: &[Reply]| {
                let expiry = read(&["HPEXPIRETIME", key, "FIELDS", "1", pair[0].text()]);
                (pair[0].text().to_owned(), json!([pair[1].text(), expiry.list()[0].integer()]))
            };
            pairs.list().chunks(2).map(field).collect()
        }
        "list" => json!(["list", to_json(&read(&["LRANGE", key, "0", "-1"]))]),
        "set" => {
            let members = read(&["SMEMBERS", key]);
            json!(["set", BTreeSet::from_iter(members.list().iter().map(Reply::text))])
        }
        "zset" => json!(["zset", to_json(&read(&["ZRANGE", key, "0", "-1", "WITHSCORES"]))]),
        "stream" => json!(["stream", to_json(&read(&["XRANGE", key, "-", "+"]))]),
        other => panic!("{key} has type {other}"),
    };
    (read(&["PEXPIRETIME", key]).integer(), value)
}

/// Repeats the reads in `replies.jsonl`, which cover the state that [`Content`] omits.
fn assert_replies(release: Release, cluster: &Cluster) {
    let mut connection = connect(cluster.standalone_addr(1));
    for line in release.lines("replies.jsonl") {
        let (database, query, expected): (u8, String, Value) = serde_json::from_str(&line).unwrap();
        read(&mut connection, &format!("SELECT {database}"));
        assert_eq!(to_json(&read(&mut connection, &query)), expected, "{database}: {query}");
    }
}

/// Retries after an error, because an election may start at any time.
fn read(connection: &mut Connection, query: &str) -> Reply {
    let words = Vec::from_iter(query.split(' '));
    wait_for(&format!("`{query}` succeeds"), || match connection.call(&words).unwrap() {
        Reply::Error(error) => Err(error),
        reply => Ok(reply),
    })
}

/// Asserts that a node has the recorded users, with their passwords and restrictions.
pub(crate) fn assert_users(cluster: &Cluster, node: usize) {
    let at = cluster.client(node);
    wait_until_up(at);
    let mut connection = connect(at);
    for user in ["snapshot", "tail"] {
        read(&mut connection, &format!("AUTH {user} {user}-password"));
        let refused = connection.call(&["CLIENT", "LIST"]).unwrap();
        assert!(matches!(&refused, Reply::Error(it) if it.starts_with("NOPERM")), "{refused:?}");
        let deleted = connection.call(&["AUTH", &format!("deleted-{user}"), "any"]).unwrap();
        assert!(matches!(deleted, Reply::Error(_)), "{deleted:?}");
    }
}

fn assert_content(release: Release, cluster: &Cluster, expected: &Content) {
    if release.is_at_least(THIRD) {
        assert_replies(release, cluster);
        (1..=3).for_each(|node| assert_users(cluster, node));
    }
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for (key, entry) in expected {
        assert_eq!(&read_key(&mut client, key), entry, "{key}");
    }
    // A node lists the groups that it leads, so one pass can miss a group whose leader moves.
    let mut keys = BTreeSet::new();
    wait_for("all keys are listed", || {
        for node in 1..=3 {
            if let Ok(Reply::List(listed)) = ask(cluster.client(node), &["KEYS", "*"]) {
                keys.extend(listed.iter().map(|key| key.text().to_owned()));
            }
        }
        expected.keys().all(|key| keys.contains(key))
    });
    keys.retain(|key| !expected.contains_key(key));
    assert!(keys.is_empty(), "unexpected keys: {keys:?}");
}

/// Asserts that the open transaction took effect entirely or not at all, and deletes its keys.
fn assert_transaction_ended(cluster: &Cluster) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let keys = ["{a}open", "{c}open"];
    let [a, c] = [1, 2].map(|n| {
        let session = (SESSIONS + 3).to_string();
        client.once(&session, n, &["GETDEL", keys[n as usize - 1]]).unwrap()
    });
    assert!(a == c && !matches!(a, Reply::Error(_)), "{a:?} and {c:?}");
}

/// Checks the released content, writes to every group, restarts all nodes and checks again.
pub(crate) fn assert_usable(release: Release, cluster: &mut Cluster) {
    assert_transaction_ended(cluster);
    let mut content = released_content(release);
    assert_content(release, cluster, &content);
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for n in 1..=16 {
        let key = format!("new-{n}");
        let reply = client.once(&SESSIONS.to_string(), n, &["APPEND", &key, "new"]);
        assert_eq!(reply, Some(Reply::Integer(3)), "{key}");
        content.insert(key, (-1, json!("new")));
    }
    cluster.kill_all();
    cluster.restart_all();
    assert_content(release, cluster, &content);
}

pub(crate) fn assert_restores(release: Release, file: &Path) {
    let mut cluster = Cluster::prepare_small("restored").with_standalone().started();
    let at = cluster.client(1).to_string();
    run(Command::new(PROGRAM).args(["restore", "--at", &at]).arg(file));
    assert_usable(release, &mut cluster);
}

/// Group 1 lost node 3 before its snapshot. Group 2 lost nodes 4 and 1 after its snapshot.
pub(crate) fn assert_membership(cluster: &Cluster) {
    let admin = |node, args: &[&str]| {
        ask(cluster.client(node), &[&["FLARE.ADMIN"], args].concat()).unwrap()
    };
    for node in 1..=3 {
        for (group, voters) in [("1", "1,2"), ("2", "2,3"), ("3", "1,2,3"), ("4", "1,2,3")] {
            let status = admin(node, &["STATUS", group]);
            if voters.contains(&node.to_string()) {
                assert!(status.text().contains(&format!(" voters={voters} ")), "{status:?}");
            } else {
                assert!(matches!(status, Reply::Error(_)), "node {node}: {status:?}");
            }
        }
        let nodes = admin(node, &["NODES"]);
        let removed = |line: &str| line.starts_with("node=4 ") && line.contains("removed=1");
        assert!(nodes.text().lines().any(removed), "{nodes:?}");
    }
}

pub(crate) fn released_nodes(release: Release) -> Cluster {
    let mut cluster = Cluster::prepare("release").with_standalone();
    (cluster.layout.cores, cluster.layout.groups) = (2, 4);
    cluster.layout.segment_bytes = Some(8 << 20);
    release.unpack(cluster.data(1).parent().unwrap());
    cluster
}
