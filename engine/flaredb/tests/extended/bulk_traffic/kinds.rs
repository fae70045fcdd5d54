//! The kinds of bulk traffic: their data, and the steps that move it.

use std::ops::RangeInclusive;

use test_support::resp::{Connection, Reply, command};
use test_support::settings::scaled;
use test_support::wait::{TIMEOUT, wait_for};

use super::{HANDOFF_GROUPS, LOG_GROUP, READ_GROUP, SNAPSHOT_GROUP, WRITE_GROUP, cuts};
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::cluster::groups::key_in;

const MIB: usize = 1 << 20;
const KEYS_PER_MIB: usize = 4;
const VALUE_BYTES: usize = MIB / KEYS_PER_MIB;
/// A write of this size is staged in several entries.
const STAGED_MIB: usize = 3;

/// Moves data once. Returns the MiB of its values, or the error of a request.
pub(super) type Step<'c> = Box<dyn FnMut() -> Result<usize, String> + Send + 'c>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A replica is added to a group whose log is compacted.
    Snapshots,
    /// A replica is added to a group that has its whole log.
    CatchUp,
    /// Slots move back and forth between two groups.
    Handoffs,
    /// A group's state is read through a follower, as in a backup.
    CutReads,
    /// Clients of a follower's standalone port read large values.
    Replies,
    /// Such clients write large values.
    Writes,
}

impl Kind {
    /// Writes the data, and returns concurrent steps that together move about `mib`.
    pub(super) fn prepare(self, cluster: &Cluster, mib: usize) -> Vec<Step<'_>> {
        match self {
            Self::Snapshots => vec![snapshots(cluster, mib)],
            Self::CatchUp => vec![catch_up(cluster, mib)],
            Self::Handoffs => vec![handoffs(cluster, mib)],
            Self::CutReads => vec![cut_reads(cluster, mib)],
            Self::Replies => readers(cluster, mib),
            Self::Writes => writers(cluster, mib),
        }
    }
}

fn slots_of(cluster: &Cluster, group: u64) -> RangeInclusive<u16> {
    cluster.groups(2).unwrap()[&group].slots.clone()
}

fn keys_in(slots: RangeInclusive<u16>, mib: usize) -> Vec<String> {
    (0..mib * KEYS_PER_MIB).map(|number| key_in(&format!("{number}-"), slots.clone())).collect()
}

/// Creates values with small log entries, so that the links stay idle.
fn fill(cluster: &Cluster, keys: &[String], value_bytes: usize) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for key in keys {
        let length = client.retry(&["SETRANGE", key, &(value_bytes - 1).to_string(), "x"]);
        assert_eq!(length, Reply::Integer(value_bytes as i64));
    }
}

fn admin(cluster: &Cluster, line: &str) {
    let line = format!("{line} --timeout {}s", scaled(TIMEOUT.as_secs()));
    if let Err(error) = cluster.admin(2, &line) {
        panic!("{line}: {error}");
    }
}

/// Waits until a node has applied the entries that nodes 2 and 3 have committed.
fn wait_until_applied(cluster: &Cluster, node: usize, group: u64) {
    let commit = |node| wait_for("a status", || cluster.replica(node, group)).commit;
    let commit = commit(2).max(commit(3));
    wait_for(&format!("node {node} applies the log of group {group}"), || {
        cluster.replica(node, group).is_some_and(|it| it.applied >= commit)
    });
}

fn snapshots(cluster: &Cluster, mib: usize) -> Step<'_> {
    admin(cluster, &format!("group remove-replica {SNAPSHOT_GROUP} 1"));
    let keys = keys_in(slots_of(cluster, SNAPSHOT_GROUP), mib);
    // The second snapshot compacts the log up to the first.
    for part in [&keys[..1], &keys[1..]] {
        fill(cluster, part, VALUE_BYTES);
        for node in [2, 3] {
            wait_until_applied(cluster, node, SNAPSHOT_GROUP);
            cluster.take_snapshot(node, SNAPSHOT_GROUP);
        }
    }
    add_and_remove_replica(cluster, SNAPSHOT_GROUP, mib)
}

fn catch_up(cluster: &Cluster, mib: usize) -> Step<'_> {
    admin(cluster, &format!("group remove-replica {LOG_GROUP} 1"));
    let (mut client, value) =
        (ClusterClient::new(&cluster.layout.clients), "x".repeat(VALUE_BYTES));
    for key in keys_in(slots_of(cluster, LOG_GROUP), mib) {
        client.set(&key, &value);
    }
    add_and_remove_replica(cluster, LOG_GROUP, mib)
}

fn add_and_remove_replica(cluster: &Cluster, group: u64, mib: usize) -> Step<'_> {
    Box::new(move || {
        admin(cluster, &format!("group add-replica {group} 1"));
        wait_until_applied(cluster, 1, group);
        admin(cluster, &format!("group remove-replica {group} 1"));
        Ok(mib)
    })
}

fn handoffs(cluster: &Cluster, mib: usize) -> Step<'_> {
    let [mut source, mut target] = HANDOFF_GROUPS;
    let first = *slots_of(cluster, source).start();
    let last = first + 1000;
    fill(cluster, &keys_in(first..=last, mib), VALUE_BYTES);
    Box::new(move || {
        admin(cluster, &format!("slots move {first}-{last} {target}"));
        std::mem::swap(&mut source, &mut target);
        Ok(mib)
    })
}

fn cut_reads(cluster: &Cluster, mib: usize) -> Step<'_> {
    fill(cluster, &keys_in(slots_of(cluster, READ_GROUP), mib), VALUE_BYTES);
    cluster.take_snapshot(2, READ_GROUP);
    Box::new(move || {
        let bytes = cuts::read_state(cluster, 1, 2, READ_GROUP)?;
        assert!(bytes >= mib * MIB, "the snapshot has only {bytes} bytes");
        Ok(mib)
    })
}

fn readers(cluster: &Cluster, count: usize) -> Vec<Step<'_>> {
    let keys = [key_in("read-", slots_of(cluster, READ_GROUP))];
    fill(cluster, &keys, MIB);
    let value = "\0".repeat(MIB - 1) + "x";
    (0..count).map(|_| client(cluster, &["GET", &keys[0]], value.clone(), 1)).collect()
}

fn writers(cluster: &Cluster, total_mib: usize) -> Vec<Step<'_>> {
    let key = key_in("written-", slots_of(cluster, WRITE_GROUP));
    let sizes = std::iter::repeat_n(1, total_mib - STAGED_MIB).chain([STAGED_MIB]);
    let writer =
        |mib: usize| client(cluster, &["SET", &key, &"x".repeat(mib * MIB)], "OK".to_owned(), mib);
    sizes.map(writer).collect()
}

/// Returns a step that sends a command to the standalone port of node 1.
fn client<'c>(cluster: &'c Cluster, words: &[&str], expected: String, mib: usize) -> Step<'c> {
    let timeout = TIMEOUT * scaled(1_u32);
    let mut connection = Connection::open(cluster.standalone_addr(1), timeout).unwrap();
    let request = command(words);
    Box::new(move || {
        connection.send(&request).unwrap();
        let reply = connection.receive().unwrap();
        if let Some(code) = reply.error_code() {
            return Err(code.to_owned());
        }
        assert!(reply.text() == expected, "a wrong reply of {} bytes", reply.text().len());
        Ok(mib)
    })
}
