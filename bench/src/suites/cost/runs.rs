//! Runs the programs of `bench/cost` under cachegrind, with a fixed number of requests.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::cachegrind::{self, Profile};
use super::{Point, Request, System, ranges};
use crate::error::{BenchError, Context};
use crate::load::{Connection, Reply, Routing, Target, command, key, slot};
use crate::peers::flaredb;
use crate::process::{Scratch, free_ports, local};
use crate::random::next_random;
use crate::wait::in_parallel;

/// The writes with which every run of the library starts.
const LIBRARY_BASE: u64 = 20_000;
/// The keys of FlareDB. Every run starts by writing each once.
const KEYS: u64 = 30_000;
const VALUE: [u8; 128] = [b'x'; 128];
const CLIENTS_PER_NODE: usize = 17;
const UNPIPELINED_CLIENTS_PER_NODE: usize = 16;
const PIPELINE: usize = 16;
/// A hundred times the default, which offsets the slowdown of cachegrind.
pub(super) const TICK_MS: &str = "1000";
const TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Runner {
    programs: PathBuf,
    dir: PathBuf,
}

impl Runner {
    pub(super) fn new(programs: Option<&Path>, dir: &Path) -> Result<Self, BenchError> {
        cachegrind::check_version()?;
        let own = std::env::current_exe().context("locating the bench executable")?;
        let programs = programs.or(own.parent()).unwrap_or(dir).to_owned();
        Ok(Self { programs, dir: dir.to_owned() })
    }

    /// Returns the counts per request. `base` keeps the run without requests, for the other points
    /// with the same system and groups.
    pub(super) fn measure(
        &self,
        point @ Point { system, request, groups }: Point,
        base: &mut Option<Profile>,
    ) -> Result<Profile, BenchError> {
        if system == System::Ranges {
            return ranges::measure(&self.program("cost-ranges")?, &self.dir, point);
        }
        let base = match base {
            Some(base) => base,
            None => base.insert(self.run(system, groups, None)?),
        };
        Ok(self.run(system, groups, Some(request))?.per_request(base, system.requests(request)))
    }

    fn program(&self, name: &str) -> Result<PathBuf, BenchError> {
        let program = self.programs.join(name);
        if !program.is_file() {
            let missing = program.display();
            let message = format!("{missing} is missing; run: cargo build --release -p bench-cost");
            return Err(BenchError::Usage(message));
        }
        Ok(program)
    }

    /// Runs the base writes, then [`System::requests`] requests of the given kind, if any.
    fn run(
        &self,
        system: System,
        groups: u64,
        request: Option<Request>,
    ) -> Result<Profile, BenchError> {
        let name = if system.is_library() { "cost-library" } else { "cost-flaredb" };
        let program = self.program(name)?;
        let scratch = Scratch::new(&self.dir, "cost")?;
        let (counts, log) = (scratch.path().join("counts"), scratch.path().join("log"));
        let nodes = system.nodes() as usize;
        let ports = free_ports(3 * nodes)?;
        let [peers, clients, standalone] = [0, 1, 2].map(|kind| &ports[kind * nodes..][..nodes]);
        let list = |ports: &[u16]| Vec::from_iter(ports.iter().map(u16::to_string)).join(",");
        let mut command = cachegrind::command(&program, &counts, system.is_unpipelined());
        command.arg(groups.to_string()).arg(TICK_MS).arg(scratch.path()).arg(list(peers));
        let measured = |kind| if request == Some(kind) { system.requests(kind) } else { 0 };
        match system {
            System::Library | System::Disk => command
                .arg((LIBRARY_BASE + measured(Request::Write)).to_string())
                .arg(measured(Request::Read).to_string())
                .args((system == System::Disk).then_some("disk")),
            _ => command.args([list(clients), list(standalone), system.cores(groups).to_string()]),
        };
        let errors = File::create(&log).context(format!("creating {}", log.display()))?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors);
        let mut child = command.spawn().context("starting valgrind")?;
        let loaded = match system {
            System::Library | System::Disk => Ok(()),
            _ => load_flaredb(&mut child, system, clients, standalone, request),
        };
        // This closes standard input, which stops cost-flaredb.
        let Output { status, stdout, .. } =
            child.wait_with_output().context("waiting for valgrind")?;
        let log = fs::read(&log).context("reading the output of valgrind")?;
        let log = String::from_utf8_lossy(&log);
        if !status.success() {
            let lines = log.split_inclusive('\n').filter(|line| !cachegrind::is_trace(line));
            let output = String::from_iter(lines);
            return Err(BenchError::Usage(format!("{name} exited with {status}: {output}")));
        }
        loaded?;
        let text = fs::read_to_string(&counts).context("reading the counts of cachegrind")?;
        let incomplete = |source| BenchError::Reply(format!("incomplete output of {source}"));
        let profile = Profile::parse(&text).ok_or_else(|| incomplete("cachegrind"))?;
        if !system.is_unpipelined() {
            return Ok(profile);
        }
        let totals = Vec::from_iter(String::from_utf8_lossy(&stdout).lines().map(str::parse));
        let [Ok(iterations), Ok(frames)] = totals[..] else { return Err(incomplete(name)) };
        Ok(profile.with_events([iterations, frames, cachegrind::count_system_calls(&log) as f64]))
    }
}

/// Waits until every slot has a leader. Each attempt is counted, so they are far apart.
fn wait_for_leaders(child: &mut Child, ports: &[u16]) -> Result<Target, BenchError> {
    let started = Instant::now();
    while !ports.iter().all(|&port| flaredb::is_ready(local(port))) {
        let has_exited =
            child.try_wait().context("checking whether valgrind is running")?.is_some();
        if has_exited || started.elapsed() > TIMEOUT {
            return Err(BenchError::Usage("cost-flaredb did not elect its leaders".to_owned()));
        }
        thread::sleep(Duration::from_secs(2));
    }
    flaredb::target(local(ports[0]))
}

fn load_flaredb(
    child: &mut Child,
    system: System,
    ports: &[u16],
    standalone_ports: &[u16],
    request: Option<Request>,
) -> Result<(), BenchError> {
    let Target { endpoints, routing: Routing::Slots(leaders), .. } =
        wait_for_leaders(child, ports)?
    else {
        unreachable!("FlareDB is routed by slot");
    };
    let (per_node, pipeline) = match system.is_unpipelined() {
        true => (UNPIPELINED_CLIENTS_PER_NODE, 1),
        false => (CLIENTS_PER_NODE, PIPELINE),
    };
    let mut clients = Vec::new();
    for (place, &endpoint) in endpoints.iter().enumerate() {
        let is_led = |key: &[u8; 16]| usize::from(leaders[slot(key)]) == place;
        let keys: Vec<[u8; 16]> = (0..KEYS).map(key).filter(is_led).collect();
        for share in keys.chunks(keys.len().div_ceil(per_node).max(1)) {
            let connection = Connection::open(endpoint, TIMEOUT)?;
            clients.push(Client {
                connection,
                keys: share.to_vec(),
                random: 1 + clients.len() as u64,
            });
        }
    }
    in_parallel(&mut clients, |client| {
        let keys = client.keys.clone();
        keys.chunks(PIPELINE).try_for_each(|keys| client.send(Request::Write, keys))
    })?;
    if system.uses_standalone_port() {
        for (client, &port) in clients.iter_mut().zip(standalone_ports.iter().cycle()) {
            client.connection = Connection::open(local(port), TIMEOUT)?;
            client.keys = (0..KEYS).map(key).collect();
        }
    }
    let Some(request) = request else { return Ok(()) };
    let sent = AtomicU64::new(0);
    in_parallel(&mut clients, |client| {
        while sent.fetch_add(pipeline as u64, Ordering::Relaxed) < system.requests(request) {
            let keys = Vec::from_iter((0..pipeline).map(|_| client.random_key()));
            client.send(request, &keys)?;
        }
        Ok(())
    })
    .map(drop)
}

/// A connection to one node, with a share of the keys that its port serves.
struct Client {
    connection: Connection,
    keys: Vec<[u8; 16]>,
    random: u64,
}

impl Client {
    fn random_key(&mut self) -> [u8; 16] {
        self.random = next_random(self.random);
        self.keys[(self.random % self.keys.len() as u64) as usize]
    }

    /// Sends one pipeline and checks its replies.
    fn send(&mut self, request: Request, keys: &[[u8; 16]]) -> Result<(), BenchError> {
        let mut pipeline = Vec::new();
        for key in keys {
            match request {
                Request::Write => command(&[b"SET", key, &VALUE], &mut pipeline),
                _ => command(&[b"GET", key], &mut pipeline),
            }
        }
        let expected: &[u8] = if request == Request::Write { b"OK" } else { &VALUE };
        let replies = self.connection.pipeline(&pipeline, keys.len())?;
        let is_wrong = |reply: &&Reply| !matches!(reply, Reply::Text(text) if text == expected);
        replies
            .iter()
            .find(is_wrong)
            .map_or(Ok(()), |reply| Err(BenchError::Reply(format!("{reply:?}"))))
    }
}
