//! Commands that exhaust the stack or the memory, on real processes.
//!
//! Each node is a copy of the test's binary, and serves one request for each connection.

use std::hint::black_box;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;
use std::{env, process, thread};

use ranges::bare::FIRST_RANGE;
use ranges::{Config, Node, Rows, Service};
use rustix::process::{Resource, Rlimit, setrlimit};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use test_support::ports::addresses;
use test_support::process::{Process, memory_bytes};
use test_support::wait::wait_for;

/// The [`Setup`] as JSON, in a node's process.
const SETUP_VARIABLE: &str = "FATAL_NODE";
/// A node can take this much more memory than it has at the start of a leak.
const HEADROOM_BYTES: u64 = 300 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Add,
    Recurse,
    AllocateTooMuch,
    Leak,
    Sleep(Duration),
    Schedule(Box<Command>),
    Send(String, Box<Command>),
}

struct Fatal;

fn recurse(depth: u64) -> u64 {
    if black_box(depth) == u64::MAX { 0 } else { black_box([recurse(depth + 1); 20])[0] + 1 }
}

/// Takes three quarters of the memory, and the rest only after a loaded node has had time to act.
fn leak(mut step: impl FnMut()) -> ! {
    let limit = Some(memory_bytes(process::id(), "VmData:") + HEADROOM_BYTES);
    setrlimit(Resource::Data, Rlimit { current: limit, maximum: limit }).unwrap();
    let (mut taken, mut count) = (Vec::new(), 0);
    loop {
        count += 1;
        step();
        thread::sleep(Duration::from_millis(10));
        if (40..115).contains(&count) || count > 400 {
            taken.push(black_box(vec![1_u8; HEADROOM_BYTES as usize / 100]));
        }
    }
}

impl Service for Fatal {
    type Command = Command;
    /// Whether it keeps taking memory.
    type Query = bool;
    type Reply = u64;
    type Error = ();

    fn apply(&self, key: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<u64, ()> {
        let count = self.read(key, false, rows)? + 1;
        rows.store("", &count);
        match command {
            Command::Add => {}
            Command::Recurse => return Ok(recurse(0)),
            Command::AllocateTooMuch => drop(black_box(vec![1_u8; 1 << 60])),
            Command::Leak => leak(|| {}),
            Command::Sleep(duration) => thread::sleep(duration),
            Command::Schedule(command) => rows.schedule("", rows.now(), &*command),
            Command::Send(target, command) => rows.send(target, &*command),
        }
        Ok(count)
    }

    fn read(&self, _: &[u8], leaks: bool, rows: &Rows<'_>) -> Result<u64, ()> {
        if leaks {
            leak(|| (0..50).for_each(|_| drop(rows.get(""))));
        }
        Ok(rows.load("").unwrap_or(0))
    }
}

#[derive(Serialize, Deserialize)]
struct Setup {
    node: u64,
    data: PathBuf,
    peers: Vec<SocketAddr>,
    port: SocketAddr,
}

#[derive(Serialize, Deserialize)]
enum Request {
    Write(Vec<(String, Command)>),
    Leak(String),
    Leader,
    FailedKeys,
    Check,
}

/// Every test calls this first. In a node's process, it never returns.
fn serve_if_node() {
    let Ok(setup) = env::var(SETUP_VARIABLE) else { return };
    tracing_subscriber::fmt().with_ansi(false).init();
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).unwrap();
    let Setup { node, data, peers, port } = serde_json::from_str(&setup).unwrap();
    let mut config = Config::new(node, data, (1..).zip(peers));
    (config.cores, config.election_timeout_ms, config.placement.enabled) = (1, 800, false);
    let node = Node::start(config, Fatal).unwrap();
    for stream in TcpListener::bind(port).unwrap().incoming() {
        let (mut stream, mut line) = (stream.unwrap(), String::new());
        BufReader::new(&stream).read_line(&mut line).unwrap();
        let reply = answer(&node, serde_json::from_str(&line).unwrap());
        stream.write_all(reply.as_bytes()).unwrap();
    }
}

fn answer(node: &Node<Fatal>, request: Request) -> String {
    let client = node.client().with_timeout(Duration::from_secs(60));
    match request {
        Request::Write(commands) => {
            format!("{:?}", client.write_many(commands).wait().map(|replies| replies[0]))
        }
        Request::Leak(key) => format!("{:?}", client.read(key, true).wait()),
        Request::Leader => {
            node.engine().view().leader(FIRST_RANGE).map_or(0, |it| it.0).to_string()
        }
        Request::FailedKeys => {
            let failed = client.failed_commands(..).wait().unwrap();
            failed.iter().map(|failed| format!("{};", failed.key().escape_ascii())).collect()
        }
        Request::Check => {
            let ranges = node.admin().check().unwrap_or_default();
            ranges.iter().any(|range| range.is_ok() && range.digests.len() == 3).to_string()
        }
    }
}

struct Cluster {
    nodes: Vec<Process>,
    peers: Vec<SocketAddr>,
    ports: Vec<SocketAddr>,
    dir: TempDir,
}

impl Cluster {
    fn start() -> Self {
        let (peers, ports, dir) = (addresses(3), addresses(3), test_support::temp_dir());
        let mut cluster = Self { nodes: Vec::new(), peers, ports, dir };
        cluster.nodes = (0..3).map(|index| cluster.spawn(index)).collect();
        cluster.wait_until_equal();
        cluster
    }

    fn spawn(&self, index: usize) -> Process {
        let (node, data) = (index as u64 + 1, self.dir.path().join(index.to_string()));
        let log = data.with_extension("log");
        let setup = Setup { node, data, peers: self.peers.clone(), port: self.ports[index] };
        let mut command = process::Command::new(env::current_exe().unwrap());
        command.args(test_support::own_arguments());
        command.env(SETUP_VARIABLE, serde_json::to_string(&setup).unwrap());
        Process::spawn_appending(command, &log)
    }

    fn ask(&self, index: usize, request: &Request) -> String {
        let mut stream = wait_for("the node's port", || TcpStream::connect(self.ports[index]));
        writeln!(stream, "{}", serde_json::to_string(request).unwrap()).unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).unwrap();
        reply
    }

    fn wait_until_equal(&self) {
        for index in 0..3 {
            wait_for("three equal replicas", || self.ask(index, &Request::Check) == "true");
        }
    }

    /// Sends commands through a follower, and returns the reply. Expects that it ends exactly one
    /// node, whose log names `fatal_key`, and starts that again.
    fn survive(&mut self, commands: &[(&str, Command)], fatal_key: &str) -> String {
        let key = commands[0].0;
        let commands = commands.iter().map(|(key, command)| ((*key).into(), command.clone()));
        let leader = || self.ask(0, &Request::Leader).parse::<usize>().unwrap().checked_sub(1);
        let follower = (wait_for("a leader", leader) + 1) % 3;
        let reply = self.ask(follower, &Request::Write(commands.collect()));
        let ended = wait_for("an abort", || self.nodes.iter_mut().position(|it| !it.is_running()));
        let log = self.nodes[ended].output();
        assert!(log.contains(&format!("for key \"{fatal_key}\"")), "{log}");

        // The failed command has left no row.
        let add = Request::Write(vec![(fatal_key.into(), Command::Add)]);
        let expected = if key == fatal_key && reply.starts_with("Ok") { "Ok(2)" } else { "Ok(1)" };
        assert_eq!(self.ask((ended + 1) % 3, &add), expected);
        self.nodes[ended] = self.spawn(ended);
        self.wait_until_equal();
        assert!(self.nodes.iter_mut().all(Process::is_running));
        reply
    }
}

#[test]
fn a_command_that_exhausts_the_stack_or_the_memory_fails_and_ends_one_node() {
    serve_if_node();
    let mut cluster = Cluster::start();
    for (key, command, cause) in [
        ("stack", Command::Recurse, "aborts its node"),
        ("allocation", Command::AllocateTooMuch, "aborts its node"),
        ("leak", Command::Leak, "takes half of the memory"),
    ] {
        let reply = cluster.survive(&[(key, command)], key);
        assert!(reply.starts_with("Err(Failed(TooLarge"), "{reply}");
        assert!(reply.contains(key) && reply.contains(cause), "{reply}");
    }

    // The node outlives the repetition of the first command.
    let commands = [("a", Command::Sleep(Duration::from_millis(2500))), ("b", Command::Recurse)];
    assert!(cluster.survive(&commands, "b").contains("aborts its node"));

    // The use of its rows unwinds a query in time.
    assert!(cluster.ask(0, &Request::Leak("report".into())).contains("takes half of the memory"));
    cluster.wait_until_equal();
}

#[test]
fn a_timer_or_message_that_aborts_a_node_becomes_a_failed_command() {
    serve_if_node();
    let mut cluster = Cluster::start();
    let schedule = Command::Schedule(Command::Recurse.into());
    assert_eq!(cluster.survive(&[("timer", schedule)], "timer"), "Ok(1)");
    let send = Command::Send("target".into(), Command::AllocateTooMuch.into());
    assert_eq!(cluster.survive(&[("sender", send)], "target"), "Ok(1)");
    assert_eq!(cluster.ask(0, &Request::FailedKeys), "target;timer;");
}
