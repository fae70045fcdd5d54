//! What a cluster of real processes reports about its health, and expiry in idle groups.

mod causes;
mod check;
mod degraded;
mod expiry;
mod failover;
mod full_disks;
mod key_names;
mod memory;
mod readiness;
mod replay;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use test_support::disks::Disk;
use test_support::ports::addresses;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::chaos::StopOnDrop;
use crate::support::client::{ClusterClient, Fate};
use crate::support::cluster::{Cluster, flaredb};
use crate::support::node::ask;
use crate::support::resp::{Reply, slot};

/// A cluster whose nodes have HTTP ports and log only warnings.
struct Monitored {
    cluster: Cluster,
    http: Vec<SocketAddr>,
    environment: Vec<(&'static str, &'static str)>,
}

impl Monitored {
    /// Starts three nodes and waits until they are ready.
    fn start(cluster: Cluster, environment: &[(&'static str, &'static str)]) -> Self {
        let http = match cluster.hosts {
            Some(_) => cluster.layout.clients.iter().map(|it| (it.ip(), 9700).into()).collect(),
            None => addresses(4),
        };
        let mut nodes = Self { cluster, http, environment: environment.to_vec() };
        (1..=3).for_each(|node| nodes.start_node(node));
        nodes.settled()
    }

    /// Starts three nodes, of which those from `first` on keep their data on `disk`.
    fn start_on_disk(cluster: Cluster, disk: &Disk, first: usize) -> Self {
        let mut nodes = Self { cluster, http: addresses(3), environment: Vec::new() };
        for node in 1..=3 {
            let mut command = nodes.command(node);
            if node >= first {
                command.env("FLAREDB_DATA", disk.path().join(format!("node-{node}")));
            }
            nodes.cluster.run(node, command);
        }
        nodes.settled()
    }

    fn settled(mut self) -> Self {
        self.cluster.wait_until_settled();
        (1..=3).for_each(|node| self.wait_until_ready(node));
        self
    }

    fn command(&self, node: usize) -> Command {
        let mut command = self.cluster.command(node);
        command.env("FLAREDB_HTTP", self.http[node - 1].to_string()).env("FLAREDB_LOG", "warn");
        command.envs(self.environment.iter().copied());
        command
    }

    fn start_node(&mut self, node: usize) {
        self.cluster.run(node, self.command(node));
    }

    /// Returns the status and body, or status 0 if the node does not reply.
    fn get(&self, node: usize, path: &str) -> (u16, String) {
        let fetch = || {
            let mut stream = TcpStream::connect(self.http[node - 1]).ok()?;
            stream.set_read_timeout(Some(TIMEOUT)).ok()?;
            write!(stream, "GET {path} HTTP/1.0\r\n\r\n").ok()?;
            let mut response = String::new();
            stream.read_to_string(&mut response).ok()?;
            let (head, body) = response.split_once("\r\n\r\n")?;
            Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
        };
        fetch().unwrap_or_default()
    }

    fn wait_until_ready(&self, node: usize) {
        wait_for(&format!("node {node} is ready"), || self.get(node, "/readyz").0 == 200);
    }

    fn metric(&self, node: usize, name: &str) -> Option<u64> {
        let (text, prefix) = (self.get(node, "/metrics").1, format!("flaredb_{name} "));
        text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
    }

    /// Waits until node 1 sends no Raft messages, so all groups have quiesced.
    fn wait_until_quiesced(&self) {
        wait_for("all groups quiesce", || {
            let sent = || self.metric(1, "messages_sent_total{core=\"0\"}").unwrap();
            let before = sent();
            thread::sleep(Duration::from_millis(400));
            sent() == before
        });
    }

    /// Runs `status` or `top` on the first three nodes.
    fn console(&self, words: &[&str]) -> Result<String, String> {
        let at: Vec<_> = self.http[..3].iter().map(SocketAddr::to_string).collect();
        flaredb(&[words, &["--at", &at.join(",")]].concat())
    }

    /// Runs `status` with the address of one node. Returns its text as an error if it fails.
    fn status(&self, node: usize) -> Result<String, String> {
        flaredb(&["status", "--at", &self.http[node - 1].to_string()])
    }

    /// Returns a key of `group`.
    fn key_of(&self, group: u64) -> String {
        let info = &self.cluster.groups(1).unwrap()[&group];
        let slots = info.first_slot..=info.last_slot;
        (0..).map(|number| format!("key{number}")).find(|key| slots.contains(&slot(key))).unwrap()
    }

    /// Runs an idempotent write until it is acknowledged.
    fn write(&self, words: &[&str]) -> Reply {
        ClusterClient::new(&self.cluster.layout.clients).read(words, TIMEOUT)
    }

    /// Runs `work` while a client writes to all groups.
    fn under_load<R>(&self, work: impl FnOnce() -> R) -> R {
        let mut client = ClusterClient::new(&self.cluster.layout.clients);
        let mut acknowledged = 0;
        let write = || {
            let key = format!("load{}", acknowledged % 500);
            let fate = client.call(&["SET", &key, &"v".repeat(500), "PX", "2000"], TIMEOUT);
            acknowledged += u64::from(matches!(fate, Fate::Done(_)));
        };
        let result = repeating(write, work);
        assert!(acknowledged > 0, "there was no load");
        result
    }
}

/// Calls `step` on another thread, at least once and until `work` returns.
fn repeating<R>(mut step: impl FnMut() + Send, work: impl FnOnce() -> R) -> R {
    let stop = &AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(stop);
        scope.spawn(move || {
            step();
            while !stop.load(Ordering::Relaxed) {
                step();
            }
        });
        work()
    })
}

/// Repeats `observe` until its text contains all of `parts`, and prints that text.
fn wait_for_text(parts: &[&str], mut observe: impl FnMut() -> String) -> String {
    let text = wait_for(&format!("{parts:?} appear"), || {
        let text = observe();
        if parts.iter().all(|part| text.contains(part)) { Ok(text) } else { Err(text) }
    });
    println!("{text}");
    text
}

/// The error with which a node replies, or an empty text.
fn error_of(client: SocketAddr, words: &[&str]) -> String {
    match ask(client, words) {
        Ok(Reply::Error(text)) => text,
        _ => String::new(),
    }
}

#[test]
fn status_shows_the_work_across_groups() {
    let nodes = Monitored::start(Cluster::prepare("crossing").with_standalone(), &[]);
    let mset = ["MSET", &nodes.key_of(1), "1", &nodes.key_of(2), "2"];
    assert_eq!(ask(nodes.cluster.standalone_addr(2), &mset).unwrap(), Reply::Text("OK".into()));
    let status = nodes.console(&["status"]).unwrap_or_else(|output| output);
    let (_, work) = status.split_once("work across groups").expect(&status);
    let line = work.lines().nth(1).unwrap();
    assert!(line.starts_with("  node 2: ") && !line.contains(" 0.0% of commands"), "{status}");
    assert!(line.ends_with(" 0.0% of transactions had a lock conflict"), "{status}");
}
