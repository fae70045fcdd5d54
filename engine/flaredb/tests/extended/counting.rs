//! redis-py, ioredis and the redis crate increment counters while leaders are killed. Each counter
//! must equal its acknowledged increments, plus at most those with an unknown outcome.
//!
//! `TEST_SCALE` multiplies the kills.

use std::collections::BTreeMap;
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use redis::AsyncCommands as _;
use redis::cluster::ClusterClientBuilder;
use redis::cluster_async::ClusterConnection;
use test_support::process::die_with_thread;
use test_support::resp::Reply;
use test_support::settings::scaled;
use test_support::wait::wait_for;
use tokio::task::JoinSet;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::tools;

const KILLS: usize = 3;

/// For each counter, the numbers of acknowledged, uncertain and refused increments.
type Report = BTreeMap<String, BTreeMap<String, u64>>;

/// A program that counts until its input ends.
struct Counting {
    name: &'static str,
    child: Child,
}

impl Counting {
    fn start(name: &'static str, mut command: Command, ports: &str) -> Self {
        command.arg(ports).stdin(Stdio::piped()).stdout(Stdio::piped());
        die_with_thread(&mut command);
        Self { name, child: command.spawn().unwrap() }
    }

    fn end(mut self) -> Report {
        drop(self.child.stdin.take());
        let mut text = String::new();
        self.child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
        assert!(self.child.wait().unwrap().success(), "{} failed: {text}", self.name);
        serde_json::from_str(&text).unwrap()
    }
}

/// Counts through the redis crate until told to stop.
fn count_with_redis_crate(nodes: Vec<String>, stop: &Arc<AtomicBool>) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        // A command whose connection was lost is not sent again: it may have been applied.
        let client = ClusterClientBuilder::new(nodes).retries(0).build().unwrap();
        let connection = client.get_async_connection().await.unwrap();
        let mut counting = JoinSet::new();
        for n in 0..8 {
            let name = format!("redis-rs:{n}");
            counting.spawn(count(connection.clone(), name, Arc::clone(stop)));
        }
        counting.join_all().await.into_iter().collect()
    })
}

async fn count(
    mut connection: ClusterConnection,
    name: String,
    stop: Arc<AtomicBool>,
) -> (String, BTreeMap<String, u64>) {
    let mut result = ["sure", "maybe", "refused"].map(|key| (key, 0));
    while !stop.load(Ordering::Relaxed) {
        let counted: Result<u64, _> = connection.incr(&name, 1).await;
        let kind = match counted {
            Ok(_) => 0,
            // These errors guarantee that the command was not applied.
            Err(error) => match error.code() {
                Some("MOVED" | "CLUSTERDOWN" | "LOADING" | "OVERLOADED") => 2,
                _ => 1,
            },
        };
        result[kind].1 += 1;
        if kind > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    (name, result.map(|(key, commands)| (key.to_owned(), commands)).into())
}

/// Checks the stored counters against a client's report.
fn check(name: &str, report: &Report, client: &mut ClusterClient) {
    let (mut sure, mut maybe, mut refused) = (0, 0, 0);
    for (counter, commands) in report {
        let counted: u64 = match client.retry(&["GET", counter]) {
            Reply::Nil => 0,
            digits => digits.text().parse().unwrap(),
        };
        let (least, open) = (commands["sure"], commands["maybe"]);
        assert!(
            (least..=least + open).contains(&counted),
            "{counter} is {counted}, but {least} commands succeeded and {open} may have"
        );
        sure += least;
        maybe += open;
        refused += commands["refused"];
    }
    println!("{name}: {sure} counted, {maybe} uncertain, {refused} refused");
    assert!(sure > 0, "{name} counted nothing");
}

#[test]
fn counters_count_what_succeeded_while_leaders_are_killed() {
    let mut cluster = Cluster::start_small("counting");
    let ports: Vec<String> = (1..=3).map(|node| cluster.client(node).port().to_string()).collect();
    let ports = ports.join(",");
    let scripts = [
        ("redis-py", tools::redis_py("support/counting.py")),
        ("ioredis", tools::ioredis("support/counting.js")),
    ];
    let start = |(name, script): (_, Option<_>)| Some(Counting::start(name, script?, &ports));
    let clients = Vec::from_iter(scripts.into_iter().filter_map(start));
    let nodes = cluster.layout.clients.iter().map(|address| format!("redis://{address}")).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let here = thread::spawn({
        let stop = Arc::clone(&stop);
        move || count_with_redis_crate(nodes, &stop)
    });
    // On a busy machine, an interpreter can take longer to start than the kills last.
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for name in clients.iter().map(|client| client.name).chain(["redis-rs"]) {
        let counter = format!("{name}:0");
        wait_for(&counter, || client.retry(&["GET", &counter]) != Reply::Nil);
    }
    for _ in 0..scaled(KILLS) {
        thread::sleep(Duration::from_millis(700));
        let (leader, _) = cluster.busiest_leader();
        cluster.kill(leader);
        thread::sleep(Duration::from_millis(300));
        cluster.start_node(leader);
        cluster.wait_until_ready();
    }
    thread::sleep(Duration::from_millis(500));
    stop.store(true, Ordering::Relaxed);
    let mut reports: Vec<_> =
        clients.into_iter().map(|client| (client.name, client.end())).collect();
    reports.push(("the redis crate", here.join().unwrap()));
    reports.iter().for_each(|(name, report)| check(name, report, &mut client));
}
