//! The released example as real processes, through kills, splits, a wiped node and a replacement.
//!
//! `RANGE_STORE_MEGABYTES` sets the size of the state. The peak memory of each node must then stay
//! below a tenth of that. A large state also needs `TEST_SCALE`, which extends the waits.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;
use std::{env, fs, thread};

use engine::LogSync;
use linearizability::{Operation, Verdict};
use test_support::ports::addresses;
use test_support::process::{Process, peak_bytes};
use test_support::settings::scaled;

use super::*;

/// Set for a node process, with one argument of the example per line.
const NODE_VARIABLE: &str = "RANGE_STORE_NODE";
const VALUE_BYTES: usize = 15_000;
/// One for each range.
const COUNTERS: [&str; 3] = ["0-count", "4-count", "9-count"];

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(addr: SocketAddr) -> Option<Self> {
        TcpStream::connect(addr).ok().map(BufReader::new).map(Self)
    }

    /// Returns `None` after any error.
    fn call(&mut self, line: &str) -> Option<String> {
        self.0.get_ref().write_all(format!("{line}\n").as_bytes()).ok()?;
        let mut reply = String::new();
        self.0.read_line(&mut reply).ok()?;
        if reply.starts_with("error") {
            print!("{line:.20}: {reply}");
            return None;
        }
        reply.strip_suffix('\n').map(str::to_owned)
    }

    fn call_until_ok(&mut self, line: &str) -> String {
        wait_for("a reply", || self.call(line))
    }
}

/// An increment or a read, with the time and value of its reply.
struct Call {
    delta: u64,
    started: u64,
    reply: Option<(u64, u64)>,
}

impl Operation for Call {
    type State = u64;

    fn started(&self) -> u64 {
        self.started
    }

    fn ended(&self) -> Option<u64> {
        self.reply.map(|(at, _)| at)
    }

    fn outcomes(&self, state: &u64, next: &mut Vec<u64>) {
        next.extend(Some(state + self.delta).filter(|it| self.reply.is_none_or(|r| r.1 == *it)));
    }

    fn changes_nothing(&self) -> bool {
        self.delta == 0
    }

    fn does_the_same(&self, other: &Self) -> bool {
        self.delta == other.delta
    }
}

fn run_client(key: &str, addr: SocketAddr, epoch: Instant, stop: &AtomicBool) -> Vec<Call> {
    let (mut history, mut connection) = (Vec::new(), None);
    let now = || epoch.elapsed().as_nanos() as u64;
    for delta in [1, 0].into_iter().cycle().take_while(|_| !stop.load(Relaxed)) {
        thread::sleep(Duration::from_millis(50));
        let Some(mut open) = connection.take().or_else(|| Connection::open(addr)) else { continue };
        let line = if delta == 0 { format!("get {key}") } else { format!("add {key} 1") };
        let (started, reply) = (now(), open.call(&line));
        let value = |text: String| text.strip_prefix("value ").map_or(0, |it| it.parse().unwrap());
        let reply = reply.map(|text| (now(), value(text)));
        history.extend((delta > 0 || reply.is_some()).then_some(Call { delta, started, reply }));
        connection = reply.map(|_| open);
    }
    history
}

struct Nodes {
    children: BTreeMap<usize, Process>,
    peers: Vec<SocketAddr>,
    clients: Vec<SocketAddr>,
    peak_bytes: usize,
    stop: Arc<AtomicBool>,
    dir: TempDir,
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
    }
}

impl Nodes {
    fn data(&self, node: usize) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    fn start(&mut self, nodes: &[usize]) {
        for &node in nodes {
            let addrs = self.clients[node - 1..node].iter().chain(&self.peers[..node.max(3)]);
            let addrs = String::from_iter(addrs.map(|addr| format!("\n{addr}")));
            let mut command = Command::new(env::current_exe().unwrap());
            command.args(test_support::own_arguments());
            command.env(NODE_VARIABLE, format!("{node}\n{}{addrs}", self.data(node).display()));
            let log = self.data(node).with_extension("log");
            self.children.insert(node, Process::spawn_appending(command, &log));
        }
        let is_up = |node: &usize| Connection::open(self.clients[node - 1]).is_some();
        wait_for("the start", || nodes.iter().all(is_up));
    }

    fn kill(&mut self, nodes: &[usize]) {
        for node in nodes {
            let child = self.children.get_mut(node).unwrap();
            self.peak_bytes = self.peak_bytes.max(peak_bytes(child.pid()) as usize);
            child.signal(libc::SIGKILL);
        }
        self.children.retain(|node, _| !nodes.contains(node));
    }

    /// Repeats a request until it succeeds.
    fn call(&self, node: usize, line: &str) -> String {
        Connection::open(self.clients[node - 1]).unwrap().call_until_ok(line)
    }

    /// Passes each key and its value to `visit`, on several connections.
    fn each_key(&self, node: usize, keys: usize, visit: fn(&mut Connection, &str, &str)) {
        let addr = self.clients[node - 1];
        thread::scope(|scope| {
            for digit in 0..10 {
                scope.spawn(move || {
                    let mut connection = Connection::open(addr).unwrap();
                    for key in (0..keys.div_ceil(10)).map(|n| format!("{digit}{n:09}")) {
                        visit(&mut connection, &key, &key.repeat(VALUE_BYTES / 10));
                    }
                });
            }
        });
    }
}

#[test]
fn the_example_is_linearizable_through_faults() {
    let megabytes = env::var("RANGE_STORE_MEGABYTES").ok().map(|it| it.parse::<usize>().unwrap());
    if let Ok(args) = env::var(NODE_VARIABLE) {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr).init();
        let args = Vec::from_iter(args.lines().map(str::to_owned));
        let mut config = server::config(&args[0], &args[1], &args[3..]).unwrap();
        config.log_sync = LogSync::Dsync;
        if megabytes.is_none() {
            config.snapshot_log_bytes = 256 << 10;
        }
        return server::run(config, &args[2]).unwrap();
    }
    let [peers, clients] = [4; 2].map(addresses);
    let (children, stop, dir) = (BTreeMap::new(), Arc::default(), temp_dir());
    let mut nodes = Nodes { children, peers, clients, peak_bytes: 0, stop, dir };
    let (keys, epoch) = ((megabytes.unwrap_or(scaled(6)) << 20) / VALUE_BYTES + 1, Instant::now());
    let report = |stage: &str| println!("{:7.2} s: {stage}", epoch.elapsed().as_secs_f64());
    nodes.start(&[1, 2, 3]);
    nodes.each_key(1, keys, |it, key, value| drop(it.call_until_ok(&format!("put {key} {value}"))));
    report("filled");
    let clients = COUNTERS.map(|key| {
        let with_stop = nodes.clients.iter().map(|addr| (*addr, Arc::clone(&nodes.stop)));
        let spawn =
            |(addr, stop): (_, Arc<_>)| thread::spawn(move || run_client(key, addr, epoch, &stop));
        Vec::from_iter(with_stop.map(spawn))
    });

    // All nodes are killed in the middle of the first split.
    nodes.call(2, "split 7");
    nodes.kill(&[1, 2, 3]);
    report("killed all nodes");
    nodes.start(&[1, 2, 3]);
    report("started");
    nodes.call(3, "split 3");
    nodes.call(3, "get 3");
    // Waits for all replicas. One without an entry could not vote for a successor of node 2.
    nodes.call(3, "check");
    report("split twice");

    nodes.kill(&[2]);
    fs::remove_dir_all(nodes.data(2)).unwrap();
    nodes.start(&[2, 4]);
    nodes.call(1, &format!("replace 3 4 {}", nodes.peers[3]));
    nodes.kill(&[3]);
    report("wiped node 2 and replaced node 3");
    wait_for("the repair", || {
        let groups = nodes.data(2).join("state").read_dir().unwrap().count();
        let are_equal = || Connection::open(nodes.clients[0])?.call("check");
        groups >= 3 && are_equal().is_some()
    });
    // The file of an interrupted transfer stays for a minute.
    wait_for("the deletion", || [1, 2, 4].iter().all(|it| snapshot_files(&nodes.data(*it)) == 0));

    // Only the repaired node and the new one remain.
    nodes.kill(&[1, 2, 4]);
    report("killed all nodes, which have no snapshot file");
    nodes.start(&[2, 4]);
    report("started");
    nodes.each_key(4, keys, |it, key, value| {
        assert!(it.call_until_ok(&format!("get {key}")) == format!("value {value}"), "{key}");
    });
    nodes.stop.store(true, Relaxed);
    for (key, clients) in COUNTERS.into_iter().zip(clients) {
        let mut history = Vec::from_iter(clients.into_iter().flat_map(|it| it.join().unwrap()));
        let last = nodes.call(2, &format!("get {key}"))["value ".len()..].parse().unwrap();
        history.push(Call { delta: 0, started: u64::MAX - 2, reply: Some((u64::MAX - 1, last)) });
        assert_eq!(linearizability::check(&history, 0, 1_000_000), Verdict::Linearizable, "{key}");
        report(&format!("{key}: {} calls are linearizable", history.len()));
    }
    nodes.kill(&[2, 4]);
    report(&format!("peak memory of a node: {} MiB", nodes.peak_bytes >> 20));
    assert!(megabytes.is_none_or(|megabytes| 10 * nodes.peak_bytes <= megabytes << 20));
}
