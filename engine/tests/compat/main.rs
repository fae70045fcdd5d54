//! The data directories that the released on-disk example wrote still open.
//!
//! Group 1 has a checkpoint, which node 3 wrote when it restored a snapshot. Before that checkpoint
//! and again after it, a session wrote keys and split the group. Then the nodes were killed.

#![expect(clippy::unwrap_used, reason = "test code")]

#[path = "range_store/range.rs"]
mod range;
#[path = "range_store/store.rs"]
mod store;

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use engine::{Client, Engine, GroupId, NodeId, TestCluster};
use test_support::modes::assert_private;
use test_support::release::{FIFTH, FOURTH, Release, SIXTH, THIRD};
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::range::{Command, Link, Reply};
use crate::store::{SESSION_PREFIX, Store};

/// Each group, and a key in its range.
const RANGES: [(GroupId, &str); 3] = [(GroupId(1), "a"), (GroupId(3), "f"), (GroupId(2), "m")];

/// Unlike the example, this leaves `auto_repair` off, which would hide an unreadable replica.
fn start(directory: &Path) -> TestCluster {
    let build = |config| Engine::builder(config).disk_state_machine(Store::open);
    TestCluster::new(directory, 3, 1, build).unwrap()
}

/// Reads the replicas on the client's node, and follows the links between the ranges.
fn get(client: &Client, group: GroupId, key: &str) -> Reply {
    let reply = wait_for("the read", || client.read_on_follower(group, key).wait());
    match postcard::from_bytes(&reply).unwrap() {
        Reply::Moved(Link(_, next)) => get(client, GroupId(next), key),
        reply => reply,
    }
}

/// Asserts that the last write of each released session returns its stored reply.
fn assert_sessions(release: Release, client: &Client) {
    let five = postcard::to_stdvec(&Reply::Value(Some("5".into()))).unwrap();
    for hex in release.lines("session-entries.txt") {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let entry = Bytes::from_iter((0..hex.len()).step_by(2).map(byte));
        let reply = wait_for("the write", || client.write(GroupId(1), entry.clone()).wait());
        assert_eq!(reply, [SESSION_PREFIX, &[0], &five].concat(), "{hex}");
    }
}

fn assert_content(release: Release, cluster: &TestCluster, content: &BTreeMap<&str, &str>) {
    assert_sessions(release, &cluster.client(NodeId(1)));
    for node in 1..=3 {
        let client = cluster.client(NodeId(node));
        for (key, &value) in content {
            let expected = Reply::Value(Some(value.to_owned()));
            assert_eq!(get(&client, GroupId(1), key), expected, "node {node}: {key}");
        }
        let installed = client.view().shards()[0].snapshots_installed.read();
        assert_eq!(installed, 0, "node {node} was rebuilt from another");
        assert_private(&cluster.data_dir(NodeId(node)));
    }
    let admin = cluster.client(NodeId(1)).cluster_admin(TIMEOUT);
    for (group, _) in RANGES {
        wait_for("all replicas are compared", || {
            let digests = admin.compare_replicas(group).unwrap();
            assert!(!digests.has_diverged(), "group {group}: {digests:?}");
            digests.unchecked.is_empty()
        });
    }
}

#[test]
fn released_data_directories_of_the_example_open() {
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    [THIRD, FOURTH, FIFTH, SIXTH].into_iter().for_each(assert_opens);
}

fn assert_opens(release: Release) {
    let directory = temp_dir();
    release.unpack(directory.path());
    let lines = release.lines("content.txt");
    let mut content = BTreeMap::from_iter(lines.iter().map(|line| line.split_once(' ').unwrap()));
    let cluster = start(directory.path());
    assert_content(release, &cluster, &content);

    let mut session = cluster.client(NodeId(1)).session(SESSION_PREFIX, TIMEOUT);
    for (group, key) in RANGES {
        session.write(group, &postcard::to_stdvec(&(Command::Add(1), key)).unwrap()).unwrap();
        content.insert(key, "1");
    }
    drop((session, cluster));
    assert_content(release, &start(directory.path()), &content);
}
