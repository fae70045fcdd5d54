//! Runs three engines with one shard each, and a fixed number of requests to random groups of three
//! replicas: first durable writes of 128 bytes, then linearizable reads. With `disk`, the state
//! machines use the on-disk interface, but do no I/O.

use std::cell::Cell;
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use engine::{
    ApplyBatch, DiskStateMachine, Engine, EngineConfig, GroupId, GroupSpec, Index, LogSync,
    MachineResult, NodeId, NodeSpec, Outcome, ShardHandle, SnapshotChunks, StateMachine,
};

const USAGE: &str = "usage: cost-library GROUPS TICK_MS DIR PORT,PORT,PORT WRITES READS [disk]";
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const IN_FLIGHT_PER_NODE: usize = 267;
const ELECTION_TIMEOUT: Duration = Duration::from_secs(300);

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
static SENT: AtomicU64 = AtomicU64::new(0);
static DONE: AtomicU64 = AtomicU64::new(0);
static FAILED: AtomicU64 = AtomicU64::new(0);

#[derive(Default)]
struct Counter(u64);

impl StateMachine for Counter {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, _, reply)) = batch.next_entry() {
            self.0 += 1;
            reply.extend_from_slice(b"OK");
        }
    }

    fn read(&mut self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0.to_be_bytes());
    }

    fn digest(&self) -> u64 {
        self.0
    }
}

#[derive(Default)]
struct DiskCounter {
    count: u64,
    applied: Index,
}

impl DiskStateMachine for DiskCounter {
    fn applied_index(&self) -> Index {
        self.applied
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        while let Some((id, _, reply)) = batch.next_entry() {
            (self.count, self.applied) = (self.count + 1, id.index);
            reply.extend_from_slice(b"OK");
        }
        Ok(())
    }

    fn read(&mut self, _query: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        reply.extend_from_slice(&self.count.to_be_bytes());
        Ok(())
    }

    fn sync(&mut self) -> MachineResult {
        Ok(())
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        Ok(Box::new(std::iter::once(Ok(self.count.to_be_bytes().to_vec()))))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        self.count = u64::from_be_bytes(chunk.try_into()?);
        Ok(())
    }
}

/// The load of one node. All nodes count their requests in [`SENT`].
struct Load {
    led: Vec<GroupId>,
    random: Cell<u64>,
    writes: u64,
    requests: u64,
}

/// Submits a request, and the next one when it completes.
fn submit(handle: &ShardHandle, load: Rc<Load>) {
    let number = SENT.fetch_add(1, Relaxed);
    if number >= load.requests {
        return;
    }
    let random = load.random.get().wrapping_mul(6_364_136_223_846_793_005);
    load.random.set(random.wrapping_add(1_442_695_040_888_963_407));
    let group = load.led[(load.random.get() >> 33) as usize % load.led.len()];
    let (next, is_write) = (handle.clone(), number < load.writes);
    let then = move |outcome: Outcome| {
        FAILED.fetch_add(u64::from(outcome.is_err()), Relaxed);
        DONE.fetch_add(1, Relaxed);
        submit(&next, load);
    };
    if is_write {
        handle.write(group, &[7u8; 128][..], then);
    } else {
        handle.read(group, &[7u8; 16][..], then);
    }
}

fn start(
    groups: u64,
    tick: Duration,
    dir: &Path,
    ports: &str,
    is_on_disk: bool,
) -> Result<Vec<Engine>, Box<dyn Error>> {
    let mut nodes = Vec::new();
    for (id, port) in NODES.into_iter().zip(ports.split(',')) {
        let peer_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port.parse()?));
        nodes.push(NodeSpec { id, peer_addr, client_addr: None });
    }
    let group = |number: u64| {
        let mut replicas = NODES.to_vec();
        replicas.rotate_left(number as usize % NODES.len());
        GroupSpec { id: GroupId(number), replicas }
    };
    let start = |id: NodeId| {
        let config = EngineConfig {
            groups: (1..=groups).map(group).collect(),
            // `Auto` benchmarks the disk for a fixed time, which makes the counts vary.
            log_sync: LogSync::Dsync,
            pin: false,
            shards: 1,
            tick,
            ..EngineConfig::new(id, nodes.clone(), dir.join(id.to_string()))
        };
        let builder = Engine::builder(config);
        match is_on_disk {
            true => builder.disk_state_machine(|_, _: &Path| Ok(DiskCounter::default())).start(),
            false => builder.state_machine(|_| Box::<Counter>::default()).start(),
        }
    };
    Ok(NODES.into_iter().map(start).collect::<Result<_, _>>()?)
}

fn led_by(engine: &Engine, groups: u64) -> Vec<GroupId> {
    let view = engine.view();
    (1..=groups).map(GroupId).filter(|group| view.leader(*group) == Some(view.node())).collect()
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut args: Vec<String> = std::env::args().skip(1).collect();
    let is_on_disk = args.last().is_some_and(|last| last == "disk");
    args.truncate(args.len() - usize::from(is_on_disk));
    let [groups, tick, dir, ports, writes, reads] = &args[..] else { return Err(USAGE.into()) };
    let (groups, tick) = (groups.parse()?, Duration::from_millis(tick.parse()?));
    let writes: u64 = writes.parse()?;
    let requests = writes + reads.parse::<u64>()?;
    let engines = start(groups, tick, Path::new(dir), ports, is_on_disk)?;
    let started = Instant::now();
    while engines.iter().map(|engine| led_by(engine, groups).len() as u64).sum::<u64>() < groups {
        if started.elapsed() > ELECTION_TIMEOUT {
            return Err("leader election timed out".into());
        }
        thread::sleep((20 * tick).min(Duration::from_secs(1)));
    }
    let started = Instant::now();
    for (engine, seed) in engines.iter().zip(1..) {
        let led = led_by(engine, groups);
        if led.is_empty() {
            return Err(format!("node {seed} leads no group").into());
        }
        engine.run_on(0, move |handle| {
            let load = Rc::new(Load { led, random: Cell::new(seed), writes, requests });
            (0..IN_FLIGHT_PER_NODE).for_each(|_| submit(handle, Rc::clone(&load)));
        });
    }
    while DONE.load(Relaxed) < requests {
        thread::sleep(tick);
    }
    println!("{:.0} requests/s", requests as f64 / started.elapsed().as_secs_f64());
    engines.into_iter().for_each(Engine::shutdown);
    match FAILED.load(Relaxed) {
        0 => Ok(()),
        failed => Err(format!("{failed} requests failed").into()),
    }
}
