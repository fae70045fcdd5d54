//! Runs the programs of `bench/cost` under cachegrind, with a fixed number of requests.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::cachegrind::{self, Profile};
use super::{Request, System};
use crate::error::{BenchError, Tried};
use crate::load::{Conversation, Reply, Routing, Target, command, key, slot};
use crate::peers::{flaredb_target, is_flaredb_ready};
use crate::process::{Scratch, free_ports, local};
use crate::random::next_random;

/// The requests by which a run is longer than its base.
pub(super) const MEASURED: u64 = 60_000;
/// The writes with which every run of the library starts.
const LIBRARY_BASE: u64 = 20_000;
/// The keys of FlareDB. Every run starts by writing each once.
const KEYS: u64 = 30_000;
const VALUE: [u8; 128] = [b'x'; 128];
const CLIENTS_PER_NODE: usize = 17;
const PIPELINE: usize = 16;
/// A hundred times the default, which offsets the slowdown of cachegrind.
const TICK_MS: &str = "1000";
const TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Runner {
    programs: PathBuf,
    dir: PathBuf,
}

impl Runner {
    pub(super) fn new(programs: Option<&Path>, dir: &Path) -> Result<Self, BenchError> {
        cachegrind::check_version()?;
        let own = std::env::current_exe().tried("locating the bench executable")?;
        let programs = programs.or(own.parent()).unwrap_or(dir).to_owned();
        Ok(Self { programs, dir: dir.to_owned() })
    }

    /// Runs the base writes, then [`MEASURED`] requests of the given kind, if any.
    pub(super) fn run(
        &self,
        system: System,
        groups: u64,
        request: Option<Request>,
    ) -> Result<Profile, BenchError> {
        let name = if system == System::Library { "cost-library" } else { "cost-flaredb" };
        let program = self.programs.join(name);
        if !program.is_file() {
            let missing = program.display();
            let message = format!("{missing} is missing; run: cargo build --release -p bench-cost");
            return Err(BenchError::Usage(message));
        }
        let scratch = Scratch::new(&self.dir, "cost")?;
        let (counts, log) = (scratch.path().join("counts"), scratch.path().join("log"));
        let ports = free_ports(6)?;
        let (peers, clients) = ports.split_at(3);
        let list = |ports: &[u16]| Vec::from_iter(ports.iter().map(u16::to_string)).join(",");
        let mut command = cachegrind::command(&program, &counts);
        command.arg(groups.to_string()).arg(TICK_MS).arg(scratch.path()).arg(list(peers));
        let measured = |kind| if request == Some(kind) { MEASURED } else { 0 };
        match system {
            System::Library => command
                .arg((LIBRARY_BASE + measured(Request::Write)).to_string())
                .arg(measured(Request::Read).to_string()),
            System::Flaredb => command.arg(list(clients)),
        };
        let errors = File::create(&log).tried(format!("creating {}", log.display()))?;
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(errors);
        let mut child = command.spawn().tried("starting valgrind")?;
        let loaded = match system {
            System::Library => Ok(()),
            System::Flaredb => load_flaredb(&mut child, clients, request),
        };
        // This closes standard input, which stops cost-flaredb.
        let status = child.wait().tried("waiting for valgrind")?;
        if !status.success() {
            let output = fs::read_to_string(&log).unwrap_or_default();
            return Err(BenchError::Usage(format!("{name} exited with {status}: {output}")));
        }
        loaded?;
        let text = fs::read_to_string(&counts).tried("reading the counts of cachegrind")?;
        Profile::parse(&text)
            .ok_or_else(|| BenchError::Answer("incomplete output of cachegrind".to_owned()))
    }
}

/// Waits until every slot has a leader. Each attempt is counted, so they are far apart.
fn wait_for_leaders(child: &mut Child, ports: &[u16]) -> Result<Target, BenchError> {
    let started = Instant::now();
    while !ports.iter().all(|&port| is_flaredb_ready(local(port))) {
        let has_exited = child.try_wait().tried("checking whether valgrind is running")?.is_some();
        if has_exited || started.elapsed() > TIMEOUT {
            return Err(BenchError::Usage("cost-flaredb did not elect its leaders".to_owned()));
        }
        thread::sleep(Duration::from_secs(2));
    }
    flaredb_target(local(ports[0]))
}

fn load_flaredb(
    child: &mut Child,
    ports: &[u16],
    request: Option<Request>,
) -> Result<(), BenchError> {
    let Target { endpoints, routing: Routing::Slots(leaders), .. } =
        wait_for_leaders(child, ports)?
    else {
        unreachable!("FlareDB is routed by slot");
    };
    let mut clients = Vec::new();
    for (place, &endpoint) in endpoints.iter().enumerate() {
        let is_led = |key: &[u8; 16]| usize::from(leaders[slot(key)]) == place;
        let keys: Vec<[u8; 16]> = (0..KEYS).map(key).filter(is_led).collect();
        for share in keys.chunks(keys.len().div_ceil(CLIENTS_PER_NODE).max(1)) {
            let connection = Conversation::open(endpoint, TIMEOUT)?;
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
    let Some(request) = request else { return Ok(()) };
    let sent = AtomicU64::new(0);
    in_parallel(&mut clients, |client| {
        while sent.fetch_add(PIPELINE as u64, Ordering::Relaxed) < MEASURED {
            let keys = [(); PIPELINE].map(|()| client.random_key());
            client.send(request, &keys)?;
        }
        Ok(())
    })
}

fn in_parallel(
    clients: &mut [Client],
    run: impl Fn(&mut Client) -> Result<(), BenchError> + Sync,
) -> Result<(), BenchError> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(clients.iter_mut().map(|client| scope.spawn(|| run(client))));
        let panicked = |_| BenchError::Usage("a load thread panicked".to_owned());
        threads.into_iter().try_for_each(|thread| thread.join().map_err(panicked)?)
    })
}

/// A connection to one node, with a share of the keys that the node leads.
struct Client {
    connection: Conversation,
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
                Request::Read => command(&[b"GET", key], &mut pipeline),
            }
        }
        let expected: &[u8] = if request == Request::Write { b"OK" } else { &VALUE };
        let replies = self.connection.ask_all(&pipeline, keys.len())?;
        let is_wrong = |reply: &&Reply| !matches!(reply, Reply::Text(text) if text == expected);
        replies
            .iter()
            .find(is_wrong)
            .map_or(Ok(()), |reply| Err(BenchError::Answer(format!("{reply:?}"))))
    }
}
