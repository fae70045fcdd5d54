//! Bank transfers between real processes that are killed, paused and restarted.
//!
//! The test binary runs itself as each node. `TEST_SCALE` sets the number of rounds, each of which
//! has every kind of fault.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};
use std::{env, fs, io};

use engine::{EngineConfig, NodeId, NodeSpec};
use tempfile::TempDir;
use test_support::process::Process;
use test_support::settings::{Rng, scaled, seed};
use test_support::temp_dir;
use test_support::wait::wait_for;

use super::bank::{POSITION, STATEMENT, Statement, audit, transfer};
use super::protocol::{Connection, LOCAL_READ, READ, Reply, SNAPSHOTS, WRITE};
use super::{config, decode, nodes, start};

/// Set for a node process. Its lines are the node ID, the directory and all addresses.
const NODE_VARIABLE: &str = "ENGINE_MESSAGING_NODE";
/// Node 4 has no replica.
const NODES: [u64; 4] = [1, 2, 3, 4];
const PLACEMENT: &[&[u64]] = &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
const GROUPS: [u64; 3] = [1, 2, 3];
const TRANSFERS_PER_PIPELINE: u64 = 6;
/// A file in the test's directory. Once it exists, each node logs the cluster's health.
const FAILURE_FILE: &str = "failed";
const HEALTH_PREFIX: &str = "health after the failure:";
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a node until it fails or is killed.
fn run_node(settings: &str) -> ! {
    tracing_subscriber::fmt().with_ansi(false).with_writer(io::stderr).init();
    let lines = Vec::from_iter(settings.lines());
    let dir = Path::new(lines[1]);
    let nodes = Vec::from_iter((1..).zip(lines[2..].chunks(2)).map(|(id, addrs)| NodeSpec {
        id: NodeId(id),
        peer_addr: addrs[0].parse().unwrap(),
        client_addr: addrs[1].parse().ok(),
    }));
    let engine = start(EngineConfig {
        election_timeout_ticks: 25,
        heartbeat_interval_ticks: 5,
        snapshot_log_bytes: 16 << 10,
        // Splits the larger messages, so that crashes and snapshots find them half delivered.
        entry_bytes_max: 4096,
        ..config(lines[0].parse().unwrap(), &nodes, PLACEMENT, dir)
    });
    let mut has_reported = false;
    while engine.is_running() {
        if !has_reported && dir.join(FAILURE_FILE).exists() {
            // One write, because the test kills this process once it sees the prefix.
            let line = format!("{HEALTH_PREFIX} {:?}", engine.client().health(HEALTH_TIMEOUT));
            eprintln!("{line}");
            has_reported = true;
        }
        sleep(Duration::from_millis(20));
    }
    std::process::exit(1)
}

/// The state that the test shares with its client threads.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    next_id: AtomicU64,
    /// By group: the number of acknowledged transfers, and the latest journal position seen.
    acknowledged: [AtomicU64; GROUPS.len()],
    position: [AtomicU64; GROUPS.len()],
}

struct Cluster {
    processes: BTreeMap<u64, Process>,
    nodes: Vec<NodeSpec>,
    load: Arc<Load>,
    dir: TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.load.stop.store(true, Relaxed);
        if thread::panicking() {
            self.report_failure();
        }
    }
}

impl Cluster {
    /// Makes the running nodes log their health, and prints the logs of the killed ones. Each
    /// [`Process`] prints its own log when it is dropped.
    fn report_failure(&self) {
        if let Err(error) = fs::write(self.dir.path().join(FAILURE_FILE), "") {
            eprintln!("failed to ask the nodes for their health: {error}");
        }
        // A paused node never reports.
        let deadline = Instant::now() + 3 * HEALTH_TIMEOUT;
        let has_reported = |process: &Process| process.output().contains(HEALTH_PREFIX);
        while !self.processes.values().all(has_reported) && Instant::now() < deadline {
            sleep(Duration::from_millis(20));
        }
        for node in NODES.into_iter().filter(|node| !self.processes.contains_key(node)) {
            let log = fs::read_to_string(self.log(node)).unwrap_or_default();
            eprintln!("--- node {node} (killed)\n{log}");
        }
        eprintln!("acknowledged transfers by group: {:?}", self.load.acknowledged);
    }

    fn log(&self, node: u64) -> PathBuf {
        self.dir.path().join(format!("{node}.log"))
    }

    fn start(&mut self, nodes: &[u64]) {
        let addrs = |n: &NodeSpec| format!("{}\n{}\n", n.peer_addr, n.client_addr.unwrap());
        let addrs = String::from_iter(self.nodes.iter().map(addrs));
        for node in nodes {
            let mut command = Command::new(env::current_exe().unwrap());
            command.args(test_support::own_arguments());
            command.env(NODE_VARIABLE, format!("{node}\n{}\n{addrs}", self.dir.path().display()));
            let log = self.log(*node);
            self.processes.insert(*node, Process::spawn_appending(command, &log));
        }
        self.wait("startup", |c| nodes.iter().all(|node| c.snapshots(*node).is_some()));
    }

    fn signal(&mut self, nodes: &[u64], signal: i32) {
        self.assert_running();
        for node in nodes {
            self.processes.get_mut(node).unwrap().signal(signal);
        }
    }

    fn kill(&mut self, nodes: &[u64]) {
        self.signal(nodes, libc::SIGKILL);
        self.processes.retain(|node, _| !nodes.contains(node));
    }

    fn assert_running(&mut self) {
        for (node, process) in &mut self.processes {
            assert!(process.is_running(), "node {node} exited");
        }
    }

    #[track_caller]
    fn wait(&mut self, name: &str, mut holds: impl FnMut(&Self) -> bool) {
        wait_for(name, || {
            self.assert_running();
            holds(self)
        });
    }

    /// Waits until every group has acknowledged `count` more transfers.
    #[track_caller]
    fn progress(&mut self, count: u64) {
        let counts = |c: &Self| c.load.acknowledged.each_ref().map(|count| count.load(Relaxed));
        let before = counts(self);
        self.wait("progress", |c| counts(c).iter().zip(before).all(|(now, b)| *now >= b + count));
    }

    /// Waits until every replica has applied a transfer. A group makes progress without a late
    /// founder, which [cannot vote](engine::ReplicaFault::CannotVote) before it has an entry.
    fn wait_for_first_entries(&mut self) {
        for (group, replicas) in GROUPS.into_iter().zip(PLACEMENT) {
            for node in *replicas {
                self.wait(&format!("node {node} has an entry of group {group}"), |cluster| {
                    let reply = cluster.ask(*node, group, LOCAL_READ);
                    reply.is_some_and(|reply| !Statement::parse(&reply).debits().is_empty())
                });
            }
        }
    }

    fn ask(&self, node: u64, group: u64, kind: u64) -> Option<Vec<u8>> {
        let mut connection = Connection::open(&self.nodes[node as usize - 1]).ok()?;
        connection.call(group, &[(kind, vec![STATEMENT])]).ok()?[0].ok().map(Vec::from)
    }

    /// The snapshots taken and installed for group 2, which has a shard to itself.
    fn snapshots(&self, node: u64) -> Option<[u64; 2]> {
        Some(decode(&self.ask(node, 2, SNAPSHOTS)?))
    }

    /// The accounts, if all outboxes are empty and all replicas agree. Reading the replicas last
    /// also shows that no account changed while the others were read.
    fn settled_accounts(&self) -> Option<Vec<Statement>> {
        let read = |node, group, kind| Some(Statement::parse(&self.ask(node, group, kind)?));
        let settled = |group| read(4, group, READ).filter(|account| account.outbox_bytes == 0);
        let accounts: Vec<_> = GROUPS.into_iter().map(settled).collect::<Option<_>>()?;
        for ((group, account), replicas) in (1..).zip(&accounts).zip(PLACEMENT) {
            for node in *replicas {
                read(*node, group, LOCAL_READ).filter(|local| local.digest == account.digest)?;
            }
        }
        Some(accounts)
    }

    /// Injects one fault of each kind.
    fn inject_faults(&mut self, rng: &mut Rng) {
        let victim = 1 + rng.below(3);
        self.kill(&[victim]);
        self.progress(50);
        // One snapshot may predate the kill, and the log reaches back to the previous one.
        let survivors = [victim % 3 + 1, (victim + 1) % 3 + 1];
        let taken = |cluster: &Self, node| cluster.snapshots(node).unwrap()[0];
        for (node, before) in survivors.map(|node| (node, taken(self, node))) {
            self.wait("log compaction", |cluster| taken(cluster, node) >= before + 3);
        }
        self.start(&[victim]);
        self.wait("a snapshot transfer", |cluster| cluster.snapshots(victim).unwrap()[1] > 0);

        let paused = [survivors[0]];
        self.signal(&paused, libc::SIGSTOP);
        self.progress(100);
        self.signal(&paused, libc::SIGCONT);
        self.progress(50);

        // The origin of forwarded requests restarts and reuses its request IDs.
        self.kill(&[4]);
        self.start(&[4]);
        self.progress(50);

        // No quorum, for a time on either side of the forwarding timeouts.
        for least_ms in [0, 3000] {
            self.signal(&[victim, paused[0]], libc::SIGSTOP);
            sleep(Duration::from_millis(rng.below(500)));
            self.kill(&[victim]);
            sleep(Duration::from_millis(least_ms + rng.below(500)));
            self.signal(&paused, libc::SIGCONT);
            self.start(&[victim]);
            self.progress(50);
        }

        self.kill(&NODES);
        self.start(&NODES);
        self.progress(50);
    }
}

/// The replies to a pipeline of alternating reads and transfers. The transfer IDs are consecutive.
struct Pipeline {
    first_id: u64,
    /// A journal position that some client had seen before the pipeline was sent.
    floor: u64,
    replies: Vec<Reply>,
}

fn position(reply: &Reply) -> Option<u64> {
    reply.ok().map(|payload| decode::<1>(payload)[0])
}

/// Sends pipelines to one group through one node. Never resends a transfer.
fn run_client(node: &NodeSpec, group: u64, load: &Load) -> Vec<Pipeline> {
    let (mut history, mut kept, index) = (Vec::new(), None, group as usize - 1);
    let mut rng = Rng::new(seed(1) ^ (group << 40) ^ (node.id.0 << 32));
    while !load.stop.load(Relaxed) {
        sleep(Duration::from_millis(rng.below(40)));
        let Some(mut connection) = kept.take().or_else(|| Connection::open(node).ok()) else {
            continue;
        };
        let first_id = load.next_id.fetch_add(TRANSFERS_PER_PIPELINE, Relaxed);
        let requests = Vec::from_iter((0..TRANSFERS_PER_PIPELINE).flat_map(|n| {
            let bytes_max = if rng.one_in(40) { 10_000 } else { 50 };
            let bytes = 8 + rng.below(bytes_max) as usize;
            let to = 1 + rng.below(GROUPS.len() as u64);
            [(READ, vec![POSITION]), (WRITE, transfer(first_id + n, to, bytes))]
        }));
        let floor = load.position[index].load(Relaxed);
        let replies = connection.call(group, &requests);
        kept = replies.is_ok().then_some(connection);
        let replies = replies.unwrap_or_else(|_| vec![Reply::Uncertain; requests.len()]);
        let acknowledged = replies.chunks(2).filter_map(|pair| pair[1].ok()).count();
        load.acknowledged[index].fetch_add(acknowledged as u64, Relaxed);
        let latest = replies.iter().filter_map(position).max();
        load.position[index].fetch_max(latest.unwrap_or(0), Relaxed);
        history.push(Pipeline { first_id, floor, replies });
    }
    history
}

/// Checks a pipeline against the journal positions of its group's debits.
fn check(pipeline: &Pipeline, debits: &BTreeMap<u64, u64>) {
    let Pipeline { first_id, mut floor, ref replies } = *pipeline;
    let mut refused = false;
    for (id, pair) in (first_id..).zip(replies.chunks(2)) {
        let debit = debits.get(&id).copied();
        refused |= pair.contains(&Reply::Refused);
        assert!(!refused || debit.is_none(), "{id} was applied despite a refusal: {replies:?}");
        if let Some(read) = position(&pair[0]) {
            assert!(read >= floor, "the read before {id} is stale: {replies:?}");
            assert!(debit.is_none_or(|debit| debit > read), "{id} overtook a read: {replies:?}");
            floor = read;
        }
        if let Some(written) = position(&pair[1]) {
            assert_eq!(debit, Some(written), "{id} was acknowledged");
            assert!(written > floor, "{id} is out of order: {replies:?}");
            floor = written;
        }
    }
}

#[test]
fn transfers_arrive_once_and_in_order_despite_kills_and_pauses() {
    if let Ok(settings) = env::var(NODE_VARIABLE) {
        run_node(&settings);
    }
    let (nodes, dir) = (nodes(NODES.len()), temp_dir());
    let mut cluster = Cluster { processes: BTreeMap::new(), nodes, load: Arc::default(), dir };
    cluster.start(&NODES);
    let clients = GROUPS.map(|group| {
        Vec::from_iter(cluster.nodes.iter().cloned().map(|node| {
            let load = Arc::clone(&cluster.load);
            thread::spawn(move || run_client(&node, group, &load))
        }))
    });
    cluster.wait_for_first_entries();
    cluster.progress(50);
    let (rounds, mut rng) = (scaled(1_u32), Rng::new(seed(1)));
    (0..rounds).for_each(|_| cluster.inject_faults(&mut rng));
    cluster.load.stop.store(true, Relaxed);
    let histories = clients.map(|c| Vec::from_iter(c.into_iter().flat_map(|c| c.join().unwrap())));

    let accounts = wait_for("empty outboxes and equal replicas", || {
        cluster.assert_running();
        cluster.settled_accounts()
    });
    audit(&accounts);
    for (account, history) in accounts.iter().zip(&histories) {
        let debits = account.debit_positions();
        assert_eq!(debits.len(), account.debits().len(), "a transfer was applied twice");
        history.iter().for_each(|pipeline| check(pipeline, &debits));
    }
    let writes = histories.iter().flatten().flat_map(|p| p.replies.iter().skip(1).step_by(2));
    let [refused, uncertain] =
        [Reply::Refused, Reply::Uncertain].map(|r| writes.clone().filter(|w| **w == r).count());
    println!(
        "{rounds} rounds of faults, {} transfers ({refused} refused, {uncertain} uncertain)",
        writes.count()
    );
}
