//! Runs three nodes of `ranges` with one shard each, writes every key once, and then sends a number
//! of requests of one kind.
//!
//! - `load`: tasks on all shards send them, and a hash map stands in for the database. Prints the
//!   allocations of the whole run.
//! - `lone`: a thread sends them one at a time, to nodes on the default database. Prints how often
//!   a thread of any node has been woken meanwhile.

mod allocator;
mod storage;

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use engine::{LogSync, ShardHandle};
use ranges::kv::{Command, Get, KeyValue, Mismatch};
use ranges::{Bytes, Client, Config, Node};

use self::allocator::Counting;
use self::storage::HashStorage;

const USAGE: &str = "usage: cost-ranges RANGES TICK_MS DIR PORT,PORT,PORT load|lone \
                     write|read|leased-read|scan|transfer REQUESTS";
const NODES: u64 = 3;
const TASKS_PER_NODE: u64 = 256;
const TASKS: u64 = NODES * TASKS_PER_NODE;
/// Each task has keys of its own, so that no request waits for a lock.
const KEYS_PER_TASK: u64 = 16;
const KEYS: u64 = TASKS * KEYS_PER_TASK;
const SCAN_KEYS: usize = 50;
const VALUE: Bytes = Bytes::from_static(&[7; 128]);
const TIMEOUT_MS: u64 = 600_000;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

type Result<T = (), E = Box<dyn Error>> = std::result::Result<T, E>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Write,
    Read,
    LeasedRead,
    Scan,
    /// One atomic write of two keys in different ranges.
    Transfer,
}

/// Returns 16 bytes, which sort like the numbers.
fn key(number: u64) -> [u8; 16] {
    let mut key = *b"account/00000000";
    for (place, digit) in key[8..].iter_mut().rev().enumerate() {
        *digit += (number >> (3 * place)) as u8 & 7;
    }
    key
}

/// Sends the request with this number among those of a task, and checks its reply.
async fn request(
    client: &Client<KeyValue>,
    kind: Kind,
    task: u64,
    number: u64,
) -> Result<(), ranges::Error<Mismatch>> {
    let own_key = |index: u64| key((task + 7 * index) % KEYS_PER_TASK * TASKS + task);
    match kind {
        Kind::Write => _ = client.put(own_key(number), VALUE).await?,
        Kind::Read | Kind::LeasedRead => {
            assert_eq!(client.get(own_key(number)).await?, Some(VALUE))
        }
        Kind::Scan => {
            let page = client.scan(own_key(number).., Get, SCAN_KEYS).await?;
            assert!(page.items.len() == SCAN_KEYS || page.rest.is_none());
        }
        Kind::Transfer => {
            let commands = [number, number + 1].map(|it| (own_key(it), Command::Put(VALUE)));
            client.write_many(commands).await?;
        }
    }
    Ok(())
}

/// Has all tasks send this many requests together.
fn load(nodes: &[Node<KeyValue>], kind: Kind, requests: u64) -> Result {
    let mut handles = Vec::new();
    for (task, node) in (0..TASKS).zip(nodes.iter().cycle()) {
        let client = node.client();
        handles.push(node.engine().spawn_on(0, move |_: ShardHandle| async move {
            for number in 0..(requests + task) / TASKS {
                request(&client, kind, task, number).await?;
            }
            Ok::<_, ranges::Error<Mismatch>>(())
        })?);
    }
    handles.into_iter().try_for_each(|handle| Ok(handle.wait()??))
}

/// Sends requests through each node in turn. Returns the number of wake-ups meanwhile.
fn lone(nodes: &[Node<KeyValue>], kind: Kind, requests: u64) -> Result<u64> {
    let clients = Vec::from_iter(nodes.iter().map(Node::client));
    let send = || {
        (0..requests).zip(clients.iter().cycle()).try_for_each(|(number, client)| {
            futures_lite::future::block_on(request(client, kind, number % TASKS, number / TASKS))
        })
    };
    // This fills the caches, and has the leases granted.
    send()?;
    let before = wakeups()?;
    send()?;
    Ok(wakeups()? - before)
}

/// Returns how often the threads of this process have slept.
fn wakeups() -> Result<u64> {
    let mut total = 0;
    for thread in fs::read_dir("/proc/self/task")? {
        let status = fs::read_to_string(thread?.path().join("status"))?;
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        total += count.ok_or("a thread has no count of context switches")?.trim().parse::<u64>()?;
    }
    Ok(total)
}

fn start(
    tick_ms: u64,
    dir: &Path,
    ports: &str,
    kind: Kind,
    is_lone: bool,
) -> Result<Vec<Node<KeyValue>>> {
    let mut peers = Vec::new();
    for (id, port) in (1..=NODES).zip(ports.split(',')) {
        peers.push((id, SocketAddr::from((Ipv4Addr::LOCALHOST, port.parse()?))));
    }
    let start = |id: u64| {
        let mut config = Config::new(id, dir.join(id.to_string()), peers.clone());
        (config.cores, config.read_leases) = (1, kind == Kind::LeasedRead);
        (config.request_timeout_ms, config.admin_timeout_ms) = (TIMEOUT_MS, TIMEOUT_MS);
        (config.scrub_interval_ms, config.placement.enabled) = (0, false);
        let builder = Node::builder(config, KeyValue).engine_config(|engine| {
            // `Auto` benchmarks the disk for a fixed time, which makes the counts vary.
            (engine.log_sync, engine.tick) = (LogSync::Dsync, Duration::from_millis(tick_ms));
        });
        match is_lone {
            true => builder.start(),
            false => builder.storage(HashStorage::default()).start(),
        }
    };
    Ok((1..=NODES).map(start).collect::<Result<_, _>>()?)
}

fn main() -> Result {
    let args = Vec::from_iter(std::env::args().skip(1));
    let [ranges, tick_ms, dir, ports, mode, kind, requests] = &args[..] else {
        return Err(USAGE.into());
    };
    let (ranges, requests): (u64, u64) = (ranges.parse()?, requests.parse()?);
    let kind = match &kind[..] {
        "write" => Kind::Write,
        "read" => Kind::Read,
        "leased-read" => Kind::LeasedRead,
        "scan" => Kind::Scan,
        "transfer" => Kind::Transfer,
        _ => return Err(USAGE.into()),
    };
    let is_lone = mode == "lone";
    let nodes = start(tick_ms.parse()?, Path::new(dir), ports, kind, is_lone)?;
    for range in 1..ranges {
        nodes[0].admin().split_at(key(range * KEYS / ranges))?;
    }
    load(&nodes, Kind::Write, KEYS)?;
    // The comparisons that follow those writes belong to the base.
    thread::sleep(Duration::from_secs(1));
    if is_lone {
        println!("{}", lone(&nodes, kind, requests)?);
    } else {
        load(&nodes, kind, requests)?;
        println!("{}", allocator::count());
    }
    // A shutdown would wait for transfers of leadership, which take many of the long ticks.
    std::process::exit(0)
}
