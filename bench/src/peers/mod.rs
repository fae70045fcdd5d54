//! Starts and controls the servers under test. Every suite describes its servers with a [`Setup`],
//! and starts them with [`Cluster::start`].

mod etcd;
pub(crate) mod flaredb;
pub(crate) mod metrics;
mod nats;
mod peer;
mod postgres;
mod ranges;
mod redis;
mod setup;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::control::Control;
use crate::error::{BenchError, Context};
use crate::load::{self, Measured, Plan, Protocol, Target, call};
use crate::network::{Link, Network};
use crate::process::{Scratch, Server};

pub(crate) use peer::Peer;
pub(crate) use setup::{FlaredbMode, ServerArgs, Setup};

/// How often an operation is repeated because a leader moved, and the pause before each repeat.
const LEADER_RETRIES: usize = 5;
const LEADER_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Servers that have not written to disk for this long are idle.
const DISK_IDLE: Duration = Duration::from_millis(500);
const DISK_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The WAL releases its cache after 5 s without writes.
pub(crate) const WAL_CACHE_RELEASE: Duration = Duration::from_secs(6);

/// The servers of one system. Nodes are indexed from 0.
///
/// The fields are dropped in order, so the servers are killed before their data is removed.
#[derive(Debug)]
pub(crate) struct Cluster {
    servers: Vec<Server>,
    network: Network,
    scratch: Scratch,
    setup: Setup,
    target: Target,
}

impl Cluster {
    /// Starts the servers without data, and waits until they accept requests.
    pub(crate) fn start(setup: Setup) -> Result<Self, BenchError> {
        let mut cluster = Self::new(setup)?;
        match cluster.launch() {
            // The error names a log file, so the directory must stay.
            Err(error @ BenchError::Server { .. }) => {
                std::mem::forget(cluster.scratch);
                Err(error)
            }
            result => result.map(|()| cluster),
        }
    }

    /// Like [`Cluster::start`], but also waits until the servers have preallocated their files.
    pub(crate) fn start_idle(setup: Setup) -> Result<Self, BenchError> {
        Self::start(setup).inspect(Self::wait_for_idle_disk)
    }

    /// Creates only the directory. [`Cluster::launch`] starts the servers.
    pub(crate) fn new(setup: Setup) -> Result<Self, BenchError> {
        let scratch = Scratch::new(&setup.dir, setup.peer.program().0)?;
        let target = Target::spread(Vec::new(), Protocol::Resp);
        Ok(Self { servers: Vec::new(), network: Network::default(), scratch, setup, target })
    }

    /// Starts all servers on free ports, with any data that they already have.
    pub(crate) fn launch(&mut self) -> Result<(), BenchError> {
        self.servers.clear();
        self.network = Network::new(self.setup.nodes + self.setup.spare_nodes, self.setup.link)?;
        self.target = match self.setup.peer {
            Peer::Flaredb | Peer::FlaredbSingle => flaredb::start(self),
            Peer::FlaredbStandalone => flaredb::start(self).map(|_| self.standalone_target()),
            Peer::Redis => redis::start(self),
            Peer::RedisWaitaof | Peer::ValkeyWaitaof => redis::start_replicated(self),
            Peer::ValkeyCluster => redis::start_for_migration(self),
            Peer::Nats => nats::start(self),
            Peer::Etcd => etcd::start(self),
            Peer::Chainfire => etcd::start_chainfire(self),
            Peer::Ranges | Peer::RangesRocksdb | Peer::Unreplicated => ranges::start(self),
            Peer::RangeStore => ranges::start_range_store(self),
            Peer::Postgres => postgres::start(self),
        }?;
        Ok(())
    }

    /// Returns the server's command, without arguments.
    fn command(&self) -> Result<Command, BenchError> {
        let Setup { peer, program, .. } = &self.setup;
        Ok(Command::new(program.clone().map_or_else(|| peer.find_program(), Ok)?))
    }

    /// Starts the process of the next node, or replaces that of a killed node.
    fn spawn(&mut self, node: usize, command: &mut Command) -> Result<(), BenchError> {
        let log = self.data_dir(node).with_extension("log");
        let server = Server::start(self.setup.peer.program().0, command, log)?;
        match self.servers.get_mut(node) {
            Some(killed) => *killed = server,
            None => self.servers.push(server),
        }
        Ok(())
    }

    /// Writes the config file of a FlareDB or ChainFire node, and starts the node.
    fn spawn_configured(&mut self, node: usize, settings: &str) -> Result<(), BenchError> {
        let (data, addresses) = (self.data_dir(node), self.network.nodes()[node]);
        let mut text = format!("node = {}\ncluster = \"bench\"\ndata = {data:?}\n", node + 1);
        // Only a node behind the relay listens at another address.
        if addresses.listen_peer != addresses.peer {
            text += &format!("listen_peer = \"{}\"\n", addresses.listen_peer);
        }
        // The initial members must not list a spare node.
        let members = self.network.members_toml(self.setup.nodes.max(node + 1));
        self.spawn_with_config(node, &format!("{text}{settings}\n{members}"))
    }

    /// Starts a node of one of this project's servers with this config file.
    fn spawn_with_config(&mut self, node: usize, text: &str) -> Result<(), BenchError> {
        let config = self.data_dir(node).with_extension("toml");
        fs::write(&config, text).context(format!("writing {}", config.display()))?;
        self.spawn(node, self.command()?.args(["start", "--config"]).arg(config))
    }

    /// Waits until `is_ready` holds for the client address of every process.
    fn wait_for_all(&mut self, is_ready: fn(SocketAddr) -> bool) -> Result<(), BenchError> {
        let mut nodes = self.servers.iter_mut().zip(self.network.nodes());
        nodes.try_for_each(|(server, node)| server.wait_until(|| is_ready(node.client)))
    }

    /// Repeats a Redis command on a node until its reply contains `expected`.
    pub(crate) fn wait_for_reply(
        &mut self,
        node: usize,
        line: &str,
        expected: &str,
    ) -> Result<(), BenchError> {
        let address = self.client(node);
        self.servers[node].wait_until(|| reply_contains(address, line, expected))
    }

    pub(crate) fn peer(&self) -> Peer {
        self.setup.peer
    }

    pub(crate) fn network(&self) -> &Network {
        &self.network
    }

    /// See [`Network::set_link`].
    pub(crate) fn set_link(&mut self, link: Link) -> Result<(), BenchError> {
        self.network.set_link(link)
    }

    pub(crate) fn data_dir(&self, node: usize) -> PathBuf {
        self.scratch.path().join(format!("node-{}", node + 1))
    }

    /// Returns the client address of a node.
    pub(crate) fn client(&self, node: usize) -> SocketAddr {
        self.network.nodes()[node].client
    }

    pub(crate) fn clients(&self) -> Vec<SocketAddr> {
        self.network.nodes().iter().map(|node| node.client).collect()
    }

    /// Returns the process of a node.
    pub(crate) fn server(&mut self, node: usize) -> &mut Server {
        &mut self.servers[node]
    }

    /// Returns the default target, which routes each key to its leader if the system has slots.
    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// Returns FlareDB's standalone ports, or the default target of another system.
    pub(crate) fn standalone_target(&self) -> Target {
        if !self.peer().is_flaredb() {
            return self.target.clone();
        }
        let endpoints = self.network.nodes().iter().map(|node| node.standalone);
        Target::spread(endpoints.collect(), Protocol::Resp)
    }

    /// Sends a load to the default target.
    pub(crate) fn run(&self, plan: &Plan) -> Result<Measured, BenchError> {
        self.run_on(&self.target, plan)
    }

    /// Sends a load to some of its ports, beside a [`Control`].
    pub(crate) fn run_on(&self, target: &Target, plan: &Plan) -> Result<Measured, BenchError> {
        let control = Control::start(self.dir(), plan.warmup)?;
        let measured = load::run(target, plan, || self.cpu_seconds())?;
        Ok(Measured { control_millis: Some(control.stop()?), ..measured })
    }

    /// Returns the directory that has those of its nodes.
    pub(crate) fn dir(&self) -> &Path {
        self.scratch.path()
    }

    /// Writes every key of the plan once.
    pub(crate) fn fill(&mut self, plan: &Plan) -> Result<(), BenchError> {
        self.with_stable_leaders(|cluster| load::fill(&cluster.target, plan))?;
        if self.peer() == Peer::Postgres { postgres::vacuum(self) } else { Ok(()) }
    }

    /// Updates the default target with the current leaders.
    pub(crate) fn refresh_leaders(&mut self) -> Result<(), BenchError> {
        self.target = flaredb::target(self.target.endpoints[0])?;
        Ok(())
    }

    /// Fails with [`BenchError::Moved`] if the leaders are no longer those of `target`.
    pub(crate) fn check_leaders(&self) -> Result<(), BenchError> {
        if flaredb::target(self.target.endpoints[0])? == self.target {
            return Ok(());
        }
        Err(BenchError::Moved("CLUSTER SLOTS has changed".to_owned()))
    }

    /// Runs `operation`, and repeats it with the new leaders if a leader has moved.
    pub(crate) fn with_stable_leaders<T>(
        &mut self,
        mut operation: impl FnMut(&Self) -> Result<T, BenchError>,
    ) -> Result<T, BenchError> {
        for _ in 0..LEADER_RETRIES {
            match operation(self) {
                Err(BenchError::Moved(_)) => thread::sleep(LEADER_RETRY_DELAY),
                other => return other,
            }
            self.refresh_leaders()?;
        }
        operation(self)
    }

    /// Waits until the servers stop writing, so that background work does not slow the next load.
    pub(crate) fn wait_for_idle_disk(&self) {
        let (until, mut before) = (Instant::now() + DISK_IDLE_TIMEOUT, self.written_bytes());
        while Instant::now() < until {
            thread::sleep(DISK_IDLE);
            let now = self.written_bytes();
            if now == before {
                return;
            }
            before = now;
        }
        println!("a server is still writing to disk without load; measuring anyway");
    }

    /// Returns the bytes that its processes have written to disk so far.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.servers.iter().map(Server::written_bytes).sum()
    }

    /// Returns the bytes that its processes have read from disk so far.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.servers.iter().map(Server::read_bytes).sum()
    }

    /// Returns the resident memory of its processes, in bytes.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.servers.iter().map(Server::resident_bytes).sum()
    }

    /// Returns the highest peak of a server's resident memory.
    pub(crate) fn peak_resident_bytes(&self) -> u64 {
        self.servers.iter().map(Server::peak_resident_bytes).max().unwrap_or(0)
    }

    /// Returns the resident memory once FlareDB's WAL has released its cache.
    pub(crate) fn idle_resident_bytes(&self) -> u64 {
        if self.peer().is_flaredb() {
            thread::sleep(WAL_CACHE_RELEASE);
        }
        self.resident_bytes()
    }

    /// Returns the CPU seconds of its processes so far.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        self.servers.iter().map(Server::cpu_seconds).sum()
    }
}

fn reply_contains(address: SocketAddr, line: &str, expected: &str) -> bool {
    call(address, line).is_ok_and(|reply| reply.text().is_some_and(|text| text.contains(expected)))
}
