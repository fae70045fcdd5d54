//! A cluster that is observed through its HTTP ports.

use std::net::SocketAddr;
use std::process::Command;
use std::thread;
use std::time::Duration;

use test_support::http;
use test_support::ports::addresses;
use test_support::resp::Reply;
use test_support::wait::wait_for;

use super::background::repeating;
use super::client::{ClusterClient, Outcome};
use super::cluster::Cluster;
use super::node::metric;
use super::tools::flaredb;

/// A cluster whose nodes have HTTP ports and log only warnings.
pub(crate) struct Monitored {
    pub(crate) cluster: Cluster,
    pub(crate) http: Vec<SocketAddr>,
    pub(crate) environment: Vec<(&'static str, &'static str)>,
}

impl Monitored {
    /// Starts three nodes and waits until they are ready.
    pub(crate) fn start(cluster: Cluster, environment: &[(&'static str, &'static str)]) -> Self {
        let http = match cluster.hosts {
            Some(_) => cluster.layout.clients.iter().map(|it| (it.ip(), 9700).into()).collect(),
            None => addresses(4),
        };
        let mut nodes = Self { cluster, http, environment: environment.to_vec() };
        (1..=3).for_each(|node| nodes.start_node(node));
        nodes.cluster.wait_until_settled();
        (1..=3).for_each(|node| nodes.wait_until_ready(node));
        nodes
    }

    /// Starts a cluster of one node and waits until it is ready.
    pub(crate) fn start_single(cluster: Cluster) -> Self {
        let cluster = cluster.with_one_node();
        let mut node = Self { cluster, http: addresses(1), environment: Vec::new() };
        node.start_node(1);
        node.wait_until_ready(1);
        node
    }

    pub(crate) fn command(&self, node: usize) -> Command {
        let mut command = self.cluster.command(node);
        command.env("FLAREDB_HTTP", self.http[node - 1].to_string()).env("FLAREDB_LOG", "warn");
        command.envs(self.environment.iter().copied());
        command
    }

    pub(crate) fn start_node(&mut self, node: usize) {
        self.cluster.run(node, self.command(node));
    }

    /// Returns the status and body, or status 0 if the node does not reply.
    pub(crate) fn get(&self, node: usize, path: &str) -> (u16, String) {
        http::get(path).send(self.http[node - 1]).unwrap_or_default()
    }

    pub(crate) fn wait_until_ready(&self, node: usize) {
        wait_for(&format!("node {node} is ready"), || self.get(node, "/readyz").0 == 200);
    }

    pub(crate) fn metric(&self, node: usize, name: &str) -> Option<u64> {
        metric(self.http[node - 1], name)
    }

    /// Waits until node 1 sends no Raft messages, so all groups have quiesced.
    pub(crate) fn wait_until_quiesced(&self) {
        wait_for("all groups quiesce", || {
            let sent = || self.metric(1, "messages_sent_total{core=\"0\"}").unwrap();
            let before = sent();
            thread::sleep(Duration::from_millis(400));
            sent() == before
        });
    }

    /// Runs `status` or `top` on the first three nodes.
    pub(crate) fn console(&self, words: &[&str]) -> Result<String, String> {
        let at: Vec<_> = self.http[..3].iter().map(SocketAddr::to_string).collect();
        flaredb(&[words, &["--at", &at.join(",")]].concat())
    }

    /// Runs `status` with the address of one node. Returns its text as an error if it fails.
    pub(crate) fn status(&self, node: usize) -> Result<String, String> {
        flaredb(&["status", "--at", &self.http[node - 1].to_string()])
    }

    /// Runs an idempotent write until it is acknowledged.
    pub(crate) fn write(&self, words: &[&str]) -> Reply {
        ClusterClient::new(&self.cluster.layout.clients).retry(words)
    }

    /// Runs `work` while a client writes to all groups.
    pub(crate) fn under_load<R>(&self, work: impl FnOnce() -> R) -> R {
        let mut client = ClusterClient::new(&self.cluster.layout.clients);
        let mut acknowledged = 0;
        let write = || {
            let key = format!("load{}", acknowledged % 500);
            let outcome = client.call(&["SET", &key, &"v".repeat(500), "PX", "2000"]);
            acknowledged += u64::from(matches!(outcome, Outcome::Known(_)));
        };
        let result = repeating(write, work);
        assert!(acknowledged > 0, "there was no load");
        result
    }
}

/// Repeats `observe` until its text contains all of `parts`, and prints that text.
pub(crate) fn wait_for_text(parts: &[&str], mut observe: impl FnMut() -> String) -> String {
    let text = wait_for(&format!("{parts:?} appear"), || {
        let text = observe();
        if parts.iter().all(|part| text.contains(part)) { Ok(text) } else { Err(text) }
    });
    println!("{text}");
    text
}
