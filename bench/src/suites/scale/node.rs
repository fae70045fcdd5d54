//! The node child process. It runs the engine, reads commands from standard input and replies
//! with lines of JSON.

use std::collections::BTreeMap;
use std::io::{BufRead, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Args;
use engine::{
    ApplyBatch, ClusterSecret, Engine, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec,
    NodeView, StateMachine,
};
use serde::{Deserialize, Serialize};

use super::file_store::FileStore;
use super::store::Store;
use super::synthetic_store::{COMMAND_BYTES, SyntheticStore, resize_command};
use super::writer::Writer;
use crate::error::{BenchError, Context};
use crate::process::local;
use crate::wait::poll;

/// The timeout of the `watch` command.
const WATCH_MAX: Duration = Duration::from_secs(60);
/// The writes of `resize` per group. Each checkpoint compacts the log up to the one before.
const RESIZE_WRITES: usize = 4;
const WRITE_RETRY: Duration = Duration::from_millis(50);
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// The nodes listen on loopback, so this protects nothing.
const SECRET: &str = "the-cluster-secret-of-the-benchmark";

/// Arguments of `bench node`.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// Node ID, starting at 1.
    #[arg(long)]
    id: u64,
    /// Peer ports of all nodes in ID order, comma-separated.
    #[arg(long, value_delimiter = ',')]
    ports: Vec<u16>,
    /// Number of groups.
    #[arg(long)]
    groups: u64,
    /// Data directory.
    #[arg(long)]
    dir: PathBuf,
    /// Store the written values instead of running empty state machines.
    #[arg(long)]
    store: bool,
    /// Store the written values in one file per group.
    #[arg(long, conflicts_with = "store")]
    on_disk: bool,
    /// Run on-disk state machines that only generate snapshots, and repair lost replicas.
    #[arg(long, conflicts_with_all = ["store", "on_disk"])]
    synthetic: bool,
    /// Authenticate and encrypt the peer connections with a cluster secret.
    #[arg(long)]
    secret: bool,
    /// Address on which to accept peers [default: its entry in --ports].
    #[arg(long)]
    listen: Option<SocketAddr>,
}

/// The reply to `stats`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Stats {
    /// Milliseconds from the start of the engine until its shards ran.
    pub(crate) start_millis: u64,
    /// Groups whose leader this node knows.
    pub(crate) known: u64,
    /// The counters, summed over the shards.
    pub(crate) metrics: BTreeMap<String, u64>,
}

/// The final reply to `watch`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct NewLeaders {
    /// For each group that the killed node led: its ID, the Unix time of the new election in
    /// microseconds, and the new leader. The last two are 0 if there was none.
    pub(crate) led: Vec<(u64, u64, u64)>,
}

struct EmptyMachine;

impl StateMachine for EmptyMachine {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while batch.next_entry().is_some() {}
    }

    fn read(&mut self, _query: &[u8], _reply: &mut Vec<u8>) {}

    fn digest(&self) -> u64 {
        0
    }
}

/// Runs until the standard input ends.
pub(crate) fn run(args: &NodeArgs) -> Result<(), BenchError> {
    let refused = |error| BenchError::Usage(format!("failed to start the node: {error}"));
    let began = Instant::now();
    let store = args.store;
    let secret = args.secret.then(|| ClusterSecret::new(SECRET)).transpose();
    let secret = secret.map_err(|error| BenchError::Usage(format!("invalid secret: {error}")))?;
    let mut builder = Engine::builder(config(args, secret));
    if let Some(peer) = args.listen {
        // Without a protocol, the engine does not bind the client address.
        builder = builder.listen_on(peer, local(0));
    }
    let builder = if args.synthetic {
        builder.disk_state_machine(SyntheticStore::open).auto_repair(true)
    } else if args.on_disk {
        builder.disk_state_machine(FileStore::open)
    } else {
        builder.state_machine(
            move |_| if store { Box::<Store>::default() } else { Box::new(EmptyMachine) },
        )
    };
    let engine = builder.start().map_err(refused)?;
    let start_millis = began.elapsed().as_millis() as u64;
    let view = engine.view();
    let (stdin, mut stdout) = (std::io::stdin(), std::io::stdout());
    let mut writer: Option<Writer> = None;
    for line in stdin.lock().lines() {
        let line = line.context("reading a command from standard input")?;
        match line.split_once(' ') {
            Some(("watch", dead)) => {
                let dead = NodeId(dead.parse().unwrap_or(0));
                let led_by = led_by(&view, dead);
                // The parent waits for this reply before it kills the node.
                reply(&mut stdout, &led_by.len())?;
                reply(&mut stdout, &watch(&view, dead, led_by))?
            }
            Some(("write", job)) => {
                writer = Some(Writer::start(&engine, &serde_json::from_str(job)?)?);
                reply(&mut stdout, &())?
            }
            Some(("resize", bytes)) => {
                resize(&engine, args.groups, serde_json::from_str(bytes)?)?;
                reply(&mut stdout, &())?
            }
            None if line == "restored" => {
                reply(&mut stdout, &restored_bytes(&engine, args.groups))?
            }
            None if line == "progress" => {
                reply(&mut stdout, &writer.as_ref().map(Writer::take_progress))?
            }
            None if line == "stop" => reply(&mut stdout, &writer.take().map(drop))?,
            _ => reply(&mut stdout, &stats(&view, start_millis))?,
        }
    }
    Ok(())
}

fn reply(out: &mut impl Write, what: &impl Serialize) -> Result<(), BenchError> {
    let line = serde_json::to_string(what)?;
    writeln!(out, "{line}").and_then(|()| out.flush()).context("writing a reply")
}

fn config(args: &NodeArgs, cluster_secret: Option<ClusterSecret>) -> EngineConfig {
    let ids: Vec<NodeId> = (1..=args.ports.len() as u64).map(NodeId).collect();
    let spec = |(id, port): (&NodeId, &u16)| NodeSpec {
        id: *id,
        peer_addr: local(*port),
        client_addr: None,
    };
    let nodes = ids.iter().zip(&args.ports).map(spec).collect();
    let group = |id: u64| {
        let mut replicas = ids.clone();
        replicas.rotate_left(id as usize % ids.len());
        GroupSpec { id: GroupId(id), replicas }
    };
    let mut config = EngineConfig {
        groups: (1..=args.groups).map(group).collect(),
        pin: false,
        cluster_secret,
        ..EngineConfig::new(NodeId(args.id), nodes, &args.dir)
    };
    if args.synthetic {
        config.snapshot_log_bytes = COMMAND_BYTES as u64;
    }
    config
}

/// Sets the size of each [`SyntheticStore`], and makes its replicas compact their logs.
fn resize(engine: &Engine, groups: u64, bytes: u64) -> Result<(), BenchError> {
    let client = engine.client().forwarding();
    for _ in 0..RESIZE_WRITES {
        for group in (1..=groups).map(GroupId) {
            poll("a write to an on-disk group", WRITE_RETRY, WRITE_TIMEOUT, || {
                Ok(client.write(group, resize_command(bytes)).wait().is_ok())
            })?;
        }
    }
    Ok(())
}

/// Returns the bytes that each readable [`SyntheticStore`] of this node has restored, in total.
fn restored_bytes(engine: &Engine, groups: u64) -> u64 {
    let client = engine.client();
    let read = |group: u64| -> Option<u64> {
        serde_json::from_slice(&client.read_stale(GroupId(group), "").wait().ok()?).ok()
    };
    (1..=groups).filter_map(read).sum()
}

fn stats(view: &NodeView, start_millis: u64) -> Stats {
    let mut metrics = BTreeMap::new();
    for (name, value) in view.shards().iter().flat_map(|shard| shard.each()) {
        *metrics.entry(name.to_owned()).or_default() += value;
    }
    for (_, lane) in view.shards().iter().flat_map(|shard| shard.peers.all()) {
        *metrics.entry("peer_bytes_sent".to_owned()).or_default() += lane.bytes_sent.read();
    }
    let known = view.groups().iter().filter(|g| view.leader(g.id).is_some()).count() as u64;
    Stats { start_millis, known, metrics }
}

fn led_by(view: &NodeView, dead: NodeId) -> Vec<GroupId> {
    view.groups().iter().map(|g| g.id).filter(|g| view.leader(*g) == Some(dead)).collect()
}

/// Records when each group gets a new leader.
fn watch(view: &NodeView, dead: NodeId, mut waiting: Vec<GroupId>) -> NewLeaders {
    let until = Instant::now() + WATCH_MAX;
    let mut led = Vec::with_capacity(waiting.len());
    while !waiting.is_empty() && Instant::now() < until {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        waiting.retain(|group| match view.leader(*group).filter(|leader| *leader != dead) {
            Some(leader) => {
                led.push((group.0, now.as_micros() as u64, leader.0));
                false
            }
            None => true,
        });
        std::thread::sleep(Duration::from_millis(1));
    }
    led.extend(waiting.into_iter().map(|group| (group.0, 0, 0)));
    NewLeaders { led }
}
