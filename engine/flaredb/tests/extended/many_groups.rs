//! Pipelined counters in so many active groups that the shards are crowded, while each node is
//! killed in turn. With `OLD_BIN_DIR`, node 3 runs that release.
//! `TEST_SCALE` multiplies the groups.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use std::{io, thread};

use test_support::release;
use test_support::resp::{Connection, Reply, command};
use test_support::settings::scaled;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::background::StopOnDrop;
use crate::support::cluster::Cluster;
use crate::support::node::PROGRAM;

const GROUPS: usize = 900;
const CLIENTS: usize = 8;
const PIPELINE: usize = 128;

/// A key that only one client increments.
#[derive(Default)]
struct Counter {
    key: String,
    /// The index of the node to ask next.
    node: usize,
    /// The highest value that a reply has shown.
    seen: i64,
    acknowledged: i64,
    /// Increments with an unknown outcome.
    uncertain: i64,
}

impl Counter {
    /// Checks the reply to a GET, or to an INCR. Returns whether the command has succeeded.
    fn check(&mut self, reply: &Reply, is_write: bool, nodes: &[SocketAddr]) -> bool {
        let value = match reply {
            Reply::Error(error) => {
                self.uncertain += i64::from(is_write && error.starts_with("UNCERTAIN"));
                let leader = nodes.iter().position(|node| error.ends_with(&format!(" {node}")));
                self.node = leader.unwrap_or(self.node);
                return false;
            }
            Reply::Integer(value) => *value,
            Reply::Nil => 0,
            text => text.text().parse().unwrap(),
        };
        self.acknowledged += i64::from(is_write);
        let possible = self.seen + i64::from(is_write)..=self.acknowledged + self.uncertain;
        assert!(possible.contains(&value), "{} is {value}, not in {possible:?}", self.key);
        self.seen = value;
        true
    }
}

/// Sends a GET and an INCR for each counter as one pipeline. Returns the successful increments.
fn exchange(node: SocketAddr, part: &mut [&mut Counter], nodes: &[SocketAddr]) -> io::Result<u64> {
    let mut connection = Connection::open(node, TIMEOUT)?;
    let pair = |counter: &&mut Counter| ["GET", "INCR"].map(|name| command(&[name, &counter.key]));
    let pipeline: Vec<u8> = part.iter().flat_map(pair).flatten().collect();
    // If the connection fails, any of them may have been applied.
    part.iter_mut().for_each(|counter| counter.uncertain += 1);
    connection.send(&pipeline)?;
    let mut written = 0;
    for counter in part {
        let [read, write] = [connection.receive()?, connection.receive()?];
        counter.uncertain -= 1;
        counter.check(&read, false, nodes);
        written += u64::from(counter.check(&write, true, nodes));
    }
    Ok(written)
}

fn count(mut counters: Vec<Counter>, nodes: &[SocketAddr], writes: &AtomicU64, stop: &AtomicBool) {
    while !stop.load(Relaxed) {
        for (index, &node) in nodes.iter().enumerate() {
            let mut led = Vec::from_iter(counters.iter_mut().filter(|c| c.node == index));
            for part in led.chunks_mut(PIPELINE) {
                let written = exchange(node, part, nodes).unwrap_or_else(|_| {
                    part.iter_mut().for_each(|counter| counter.node = (index + 1) % nodes.len());
                    0
                });
                writes.fetch_add(written, Relaxed);
                if written == 0 {
                    thread::sleep(Duration::from_millis(10));
                }
            }
        }
    }
}

#[test]
fn no_increment_is_lost_or_repeated_in_crowded_shards() {
    let groups = scaled(GROUPS);
    let programs = [PROGRAM.into(), PROGRAM.into(), release::old_program(Path::new(PROGRAM))];
    let mut cluster = Cluster::prepare("many-groups").with_groups(groups);
    let start = |cluster: &mut Cluster, node: usize| {
        cluster.program.clone_from(&programs[node - 1]);
        cluster.start_node(node);
    };
    (1..=3).for_each(|node| start(&mut cluster, node));
    cluster.wait_until_ready();
    let (nodes, writes, stop) =
        (cluster.layout.clients.clone(), AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        let clients = Vec::from_iter((0..CLIENTS).map(|client| {
            let counter = |key| Counter { key: format!("{client}:{key}"), ..Counter::default() };
            let counters = (0..groups / 2).map(counter).collect();
            scope.spawn(|| count(counters, &nodes, &writes, &stop))
        }));
        // About twice per counter.
        let wait_for_writes = || {
            let goal = writes.load(Relaxed) + (CLIENTS * groups) as u64;
            wait_for("writes are acknowledged", || {
                assert!(!clients.iter().any(|client| client.is_finished()), "a client failed");
                writes.load(Relaxed) >= goal
            });
        };
        wait_for_writes();
        for node in 1..=3 {
            cluster.kill(node);
            wait_for_writes();
            start(&mut cluster, node);
            cluster.wait_until_ready();
            wait_for_writes();
        }
    });
    println!("{groups} groups, node 3 {}: {writes:?} increments verified", programs[2].display());
}
