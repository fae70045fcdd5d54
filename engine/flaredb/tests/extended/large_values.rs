//! Commands on large values, with three real processes. No group may lose its leader.
//!
//! `TEST_SCALE` multiplies the size of the values, and `FLAREDB_LARGE_VALUE_COMMANDS` selects
//! commands of the table, separated by commas.

mod invocations;
mod table;

use std::ops::Range;

use test_support::process::peak_bytes;
use test_support::resp::{Connection, Reply, commands, connect};
use test_support::settings::scaled;
use test_support::wait::TIMEOUT;

use crate::support::cluster::Cluster;
use crate::support::node::info_number;

/// Elements per command when a value is filled.
const CHUNK: usize = 10_000;

/// A cluster with one core per node, so that every command stalls all groups.
struct Servers {
    cluster: Cluster,
    client: Connection,
    memory_bytes_max: u64,
    elections: Option<u64>,
}

impl Servers {
    fn start(name: &str, memory_bytes_max: u64) -> Self {
        let mut cluster = Cluster::prepare(name).with_standalone();
        cluster.layout.snapshot_log_bytes = 64 << 20;
        for node in 1..=3 {
            cluster.start_with(node, &["--memory-bytes-max", &memory_bytes_max.to_string()]);
        }
        cluster.wait_until_settled();
        let client = connect(cluster.standalone_addr(1));
        Self { cluster, client, memory_bytes_max, elections: None }
    }

    fn connect(&self, node: usize) -> Connection {
        connect(self.cluster.standalone_addr(node))
    }

    fn call(&mut self, line: &str) -> Reply {
        self.client.run(line)
    }

    /// Adds the elements with these numbers. The type is the first word of the key after its tag.
    fn fill(&mut self, key: &str, numbers: Range<usize>) {
        let kind = key.rsplit('}').next().unwrap().split(':').next().unwrap();
        let (name, element): (_, fn(usize) -> String) = match kind {
            "list" => ("RPUSH", |n| format!(" m{n:07}")),
            "set" => ("SADD", |n| format!(" m{n:07}")),
            "zset" => ("ZADD", |n| format!(" {n} m{n:07}")),
            "hash" => ("HSET", |n| format!(" m{n:07} 1")),
            "sketch" => ("PFADD", |n| format!(" m{n:07}")),
            "stream" => ("XADD", |n| format!(" {}-1 field 1", n + 1)),
            _ => panic!("no elements for {key}"),
        };
        for first in numbers.clone().step_by(CHUNK) {
            let elements = (first..numbers.end.min(first + CHUNK)).map(element);
            let lines = match kind {
                "stream" => elements.map(|entry| format!("{name} {key}{entry}")).collect(),
                _ => vec![format!("{name} {key}{}", String::from_iter(elements))],
            };
            let replies = self.client.pipeline(&lines);
            assert_eq!(replies.iter().find(|reply| matches!(reply, Reply::Error(_))), None);
        }
    }

    fn elections_won(&self) -> u64 {
        // A follower may still be applying a slow command, so this needs the long timeout.
        let of_node = |node| {
            let mut connection = connect(self.cluster.client(node));
            let info = connection.call(&["INFO", "raft"]).unwrap();
            let count = info.text().lines().find_map(|line| line.strip_prefix("elections_won:"));
            count.unwrap().trim().parse::<u64>().unwrap()
        };
        (1..=3).map(of_node).sum()
    }

    /// Runs `act`, and then [`Self::assert_still_stable`].
    fn assert_stable<T>(&mut self, what: &str, act: impl FnOnce(&mut Self) -> T) -> T {
        self.elections = self.elections.or_else(|| Some(self.elections_won()));
        let result = act(self);
        self.assert_still_stable(what);
        result
    }

    /// Asserts that no election has been won since the first [`Self::assert_stable`], and that no
    /// node has ever taken twice its memory limit.
    fn assert_still_stable(&mut self, what: &str) {
        assert_eq!(Some(self.elections_won()), self.elections, "elections up to {what}");
        for node in 1..=3 {
            let peak = peak_bytes(self.cluster.process(node).pid());
            assert!(peak < 2 * self.memory_bytes_max, "node {node} took {peak} bytes for {what}");
        }
    }
}

/// The default is enough for reads to take several steps.
fn elements() -> usize {
    scaled(5000)
}

fn multi(lines: impl IntoIterator<Item = String>) -> Vec<String> {
    ["MULTI".to_owned()].into_iter().chain(lines).chain(["EXEC".to_owned()]).collect()
}

#[test]
fn other_groups_are_served_between_slow_commands() {
    const SLOW: usize = 150;
    let mut servers = Servers::start("slow-commands", 512 << 20);
    let length = elements().max(100_000);
    servers.fill("{t}list", 0..length);
    let (group, leader) = servers.cluster.owner("t");
    let other = servers.cluster.key_of(if group == 1 { 2 } else { 1 });
    let ports = [servers.cluster.standalone_addr(leader), servers.cluster.client(leader)];
    // Each command removes the last element, after it has passed all the others.
    for (round, port) in ports.into_iter().enumerate() {
        let last = length - 1 - round * SLOW;
        let lines = Vec::from_iter((0..SLOW).map(|n| format!("LREM {{t}}list 0 m{:07}", last - n)));
        servers.assert_stable("LREM", |servers| {
            let mut slow = connect(port);
            let before = info_number(port, "entries_applied");
            slow.send(&commands(&lines)).unwrap();
            assert_eq!(slow.receive().unwrap(), Reply::Integer(1));
            servers.call(&format!("INCR {other}")).integer();
            assert!(info_number(port, "entries_applied") < before + SLOW as u64, "port {port}");
            (1..SLOW).for_each(|_| assert_eq!(slow.receive().unwrap(), Reply::Integer(1)));
        });
    }

    servers.assert_stable("stale reads", |servers| {
        let port = servers.cluster.client(leader % 3 + 1);
        let mut slow = connect(port);
        slow.call(&["READONLY"]).unwrap();
        let staleness = TIMEOUT.as_millis().to_string();
        slow.call(&["CONFIG", "SET", "readonly-staleness-max", &staleness]).unwrap().text();
        let before = info_number(port, "keyspace_hits");
        slow.send(&commands(["LPOS {t}list missing"; SLOW])).unwrap();
        assert_eq!(slow.receive().unwrap(), Reply::Nil);
        assert!(info_number(port, "keyspace_hits") < before + SLOW as u64);
        (1..SLOW).for_each(|_| assert_eq!(slow.receive().unwrap(), Reply::Nil));
    });

    servers.assert_stable("MULTI", |servers| {
        // With 1,000,000 elements, this is a hundred times the work limit.
        let count = length.pow(2) / 100_000_000;
        let lines = (0..count).map(|n| format!("LREM {{t}}list 0 m{n:07}"));
        let removed = match servers.client.pipeline(&multi(lines)).pop().unwrap() {
            Reply::Error(text) if text.contains("limit on work") => 0,
            reply => reply.list().len(),
        };
        assert_eq!(servers.call("LLEN {t}list").integer() as usize, length - 2 * SLOW - removed);
    });
}

#[test]
fn large_removals_and_stores_are_served() {
    let mut servers = Servers::start("large-changes", 512 << 20);
    servers.fill("zset", 0..300_000);
    servers.fill("set", 0..120_000);
    let keys = String::from_iter((0..12_000).map(|n| format!(" key:{n}")));
    let pairs = String::from_iter((0..12_000).map(|n| format!(" key:{n} 1")));
    servers.assert_stable("large changes", |servers| {
        assert_eq!(servers.call("ZREMRANGEBYSCORE zset 0 149999").integer(), 150_000);
        assert_eq!(servers.call("ZCOUNT zset -inf +inf").integer(), 150_000);
        for destination in ["{set}copy", "copy"] {
            assert_eq!(servers.call(&format!("SUNIONSTORE {destination} set")).integer(), 120_000);
        }
        assert_eq!(servers.call(&format!("MSET{pairs}")).text(), "OK");
        assert_eq!(servers.call(&format!("DEL{keys}")).integer(), 12_000);
    });
}
