//! Checks of a cluster that no client writes to.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use test_support::process::resident_bytes;
use test_support::resp::{Reply, connect};
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::node::{info_column, info_number};

/// How much the memory of the keys may differ from its starting level, in percent.
const DATASET_PERCENT: u64 = 5;
/// How much a process may grow: a share of its starting size, plus a fixed amount for the buffers
/// and allocator pages that any load leaves behind.
const RESIDENT_PERCENT: u64 = 25;
const RESIDENT_SLACK_BYTES: u64 = 16 << 20;

/// Checks that the nodes together serve exactly these keys, each once, and that every node's
/// replicas hold as many. Retries, because a leader that moves between two nodes' scans makes them
/// overlap or leave a gap.
pub(crate) fn assert_keys(nodes: &[SocketAddr], expected: &BTreeSet<String>) {
    wait_for("every key is served once", || {
        let (mut found, mut counted) = (BTreeSet::new(), 0);
        for &node in nodes {
            let (keys, count) = scan(node)?;
            if let Some(key) = keys.intersection(&found).next() {
                return Err(format!("{node} and another node both list {key}"));
            }
            found.extend(keys);
            counted += count;
        }
        let lost: Vec<_> = expected.difference(&found).take(10).collect();
        let extra: Vec<_> = found.difference(expected).take(10).collect();
        if !lost.is_empty() || !extra.is_empty() {
            return Err(format!("SCAN misses {lost:?} and should not list {extra:?}"));
        }
        let held: Vec<usize> = nodes.iter().map(|&node| replica_keys(node)).collect();
        if counted != expected.len() || held.iter().any(|&keys| keys != counted) {
            return Err(format!("{} keys, DBSIZE {counted}, replicas {held:?}", expected.len()));
        }
        Ok(())
    });
}

/// Returns a node's keys according to SCAN, and their number according to DBSIZE.
fn scan(node: SocketAddr) -> Result<(BTreeSet<String>, usize), String> {
    let mut connection = connect(node);
    let mut call = |words: &[&str]| match connection.call(words).unwrap() {
        Reply::Error(error) => Err(format!("{words:?} at {node}: {error}")),
        reply => Ok(reply),
    };
    let (mut keys, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let page = call(&["SCAN", &cursor, "COUNT", "1000"])?;
        keys.extend(page.list()[1].texts());
        page.list()[0].text().clone_into(&mut cursor);
        if cursor == "0" {
            return Ok((keys, call(&["DBSIZE"])?.integer().try_into().unwrap()));
        }
    }
}

/// Returns the number of keys in all replicas of a node, followers included.
fn replica_keys(node: SocketAddr) -> usize {
    info_column(node, "group", "keys").iter().sum::<u64>() as usize
}

/// The memory of each node, in bytes.
pub(crate) struct Memory {
    /// `used_memory_dataset`.
    dataset: [u64; 3],
    resident: [u64; 3],
}

impl Memory {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self {
            dataset: [1, 2, 3].map(|n| info_number(cluster.client(n), "used_memory_dataset")),
            resident: [1, 2, 3].map(|n| resident_bytes(cluster.pid(n))),
        }
    }

    /// Waits until the cluster's memory is near this level again, and returns it.
    pub(crate) fn wait_for_return(&self, cluster: &Cluster) -> Self {
        let is_near = |now: &Self, node: usize| {
            let (dataset, resident) = (self.dataset[node], self.resident[node]);
            let resident_max = resident + resident * RESIDENT_PERCENT / 100 + RESIDENT_SLACK_BYTES;
            now.dataset[node].abs_diff(dataset) <= dataset * DATASET_PERCENT / 100
                && now.resident[node] <= resident_max
        };
        wait_for("the memory returns", || {
            let now = Self::of(cluster);
            if (0..3).all(|node| is_near(&now, node)) {
                return Ok(now);
            }
            Err(format!("memory was {self} and is {now}"))
        })
    }
}

impl std::fmt::Display for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mib = |bytes: [u64; 3]| bytes.map(|n| format!("{:.1}", n as f64 / 1_048_576.0));
        write!(
            f,
            "keys {} MiB, RSS {} MiB",
            mib(self.dataset).join("/"),
            mib(self.resident).join("/")
        )
    }
}
