//! Runs three nodes under load, kills and restarts one, and checks that no acknowledged write is
//! lost.
//!
//! This process is node 1 and runs the clients, so their record of acknowledgements survives the
//! kill. Nodes 2 and 3 are child processes.

mod cluster;
mod ledger;
mod load;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use engine::{Engine, NodeId};

use crate::cluster::{Cluster, NODE_FLAG};
use crate::load::{Load, VALUE_BYTES, Writer};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const USAGE: &str = "\
Usage: engine-demo [GROUPS [SECONDS]]

  GROUPS   Number of Raft groups, from 1 to 10000 [default: 48]
  SECONDS  Length of each of the three phases, from 1 to 20 [default: 3]";

/// How long a group may be unavailable before the run fails.
const TIMEOUT: Duration = Duration::from_secs(60);
const VICTIM: NodeId = NodeId(3);

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let number = |position: usize, default: u64, max: u64| {
        let number = arguments.get(position).map_or(Some(default), |text| text.parse().ok());
        number.filter(|number| (1..=max).contains(number))
    };
    let result = if arguments.first().is_some_and(|first| first == NODE_FLAG) {
        cluster::run_child(&arguments[1..])
    } else if let (Some(groups), Some(seconds), None) =
        (number(0, 48, 10_000), number(1, 3, 20), arguments.get(2))
    {
        run(groups, Duration::from_secs(seconds))
    } else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if let Err(error) = result {
        eprintln!("engine-demo: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run(groups: u64, phase: Duration) -> Result<()> {
    // The system's temporary directory may be in memory, where a sync costs nothing.
    let directory = tempfile::tempdir_in(std::env::current_exe()?.with_file_name(""))?;
    let cluster = Cluster::new(directory.path(), groups);
    let engine = cluster.start(NodeId(1))?;
    let _second = cluster.spawn(NodeId(2))?;
    let victim = cluster.spawn(VICTIM)?;
    wait_for_leaders(&engine)?;

    let load = Load::start(&engine)?;
    println!("3 nodes, {groups} Raft groups with 3 replicas each, {} clients.", load.clients());
    println!("Each write has {VALUE_BYTES} bytes, and is acknowledged once it is on two disks.\n");
    println!("{:<20}  writes/s    p50 ms    p99 ms  p99.9 ms    max ms", "");
    measure(&load, "all nodes up", phase);
    let led = groups_led_by(&engine, Some(VICTIM));
    drop(victim);
    measure(&load, "node 3 killed", phase);
    let _restarted = cluster.spawn(VICTIM)?;
    measure(&load, "node 3 restarted", phase);
    let writers = load.stop()?;

    println!("\nNode 3 led {led} groups when it received SIGKILL.");
    let total: u64 = writers.iter().map(Writer::acknowledged).sum();
    load::verify(&engine, writers)?;
    println!("All {total} acknowledged writes are there.");
    compare_replicas(&engine)?;
    println!("All three replicas of each group are equal.");
    engine.shutdown();
    Ok(())
}

fn groups_led_by(engine: &Engine, leader: Option<NodeId>) -> usize {
    let view = engine.view();
    view.groups().iter().filter(|group| view.leader(group.id) == leader).count()
}

/// Waits until every group has a leader, and the victim has enough of them for its death to matter.
fn wait_for_leaders(engine: &Engine) -> Result<()> {
    let (share, deadline) = (engine.view().groups().len() / 4, Instant::now() + TIMEOUT);
    while groups_led_by(engine, None) > 0 || groups_led_by(engine, Some(VICTIM)) < share {
        if Instant::now() > deadline {
            return Err("timed out waiting for the nodes to elect and balance their leaders".into());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Lets the load run for `length`, and prints a row for the writes that completed meanwhile.
fn measure(load: &Load, name: &str, length: Duration) {
    std::thread::sleep(length);
    let (latencies, elapsed) = load.take_latencies();
    print!("{name:<20}{:>10.0}", latencies.len() as f64 / elapsed.as_secs_f64());
    for quantile in [0.5, 0.99, 0.999, 1.0] {
        print!("{:>10.1}", latencies.value_at_quantile(quantile) as f64 / 1000.0);
    }
    println!();
}

/// Checks that every node has the same state of every group. Waits for nodes that are starting.
fn compare_replicas(engine: &Engine) -> Result<()> {
    let admin = engine.client().cluster_admin(TIMEOUT);
    for group in engine.view().groups().iter().map(|group| group.id) {
        let deadline = Instant::now() + TIMEOUT;
        let mut replicas = admin.compare_replicas(group)?;
        while !replicas.unchecked.is_empty() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(50));
            replicas = admin.compare_replicas(group)?;
        }
        if replicas.has_diverged() || !replicas.unchecked.is_empty() {
            return Err(format!("group {group} lacks three equal replicas: {replicas:?}").into());
        }
    }
    Ok(())
}
