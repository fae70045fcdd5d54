//! The servers under test, each started with empty data for every round.

pub(crate) mod chainfire;
pub(crate) mod etcd;
pub(crate) mod flaredb;
mod nats;
pub(crate) mod redis;

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::error::BenchError;
use crate::load::Target;
use crate::network::Network;
use crate::process::Server;
use crate::report::Role;

pub(crate) use flaredb::{
    find as flaredb_program, is_ready as is_flaredb_ready, metrics as flaredb_metrics,
    target as flaredb_target,
};

/// How often leaders may move before that is an answer in itself, and how long they get to settle.
const MOVES_MAX: usize = 5;
const SETTLE: Duration = Duration::from_secs(2);
/// Who has written nothing for so long is at rest, and how long that is waited for at most.
const REST: Duration = Duration::from_millis(500);
const REST_MAX: Duration = Duration::from_secs(10);

/// A system that can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Peer {
    /// `flaredb dev`: three nodes in one process, every write durable on a majority.
    Flaredb,
    /// `flaredb dev` with one node, not replicated.
    FlaredbSingle,
    /// One redis-server, not replicated, `appendfsync always`.
    Redis,
    /// The same with `appendfsync everysec`: it answers before a write is durable.
    RedisEverysec,
    /// Three redis-server that share the slots, not replicated, `appendfsync always`.
    RedisCluster,
    /// A Redis primary with two replicas, `appendfsync always` and WAITAOF.
    RedisWaitaof,
    /// The same with Valkey.
    ValkeyWaitaof,
    /// Three NATS servers with JetStream streams of three replicas, `sync_interval: always`.
    Nats,
    /// Three etcd processes.
    Etcd,
    /// Three ChainFire processes.
    Chainfire,
}

/// A system that runs and can take load. Dropping it ends it.
#[derive(Debug)]
pub(crate) struct Running {
    servers: Vec<Server>,
    /// Whom to load.
    pub(crate) target: Target,
}

/// How FlareDB is started.
#[derive(Clone, Debug, Default)]
pub(crate) struct FlaredbOptions {
    /// The binary; found beside `bench` or on PATH if not given.
    pub(crate) binary: Option<std::path::PathBuf>,
    /// More arguments of `flaredb dev`.
    pub(crate) arguments: Vec<String>,
    /// Start one node instead of three.
    pub(crate) single: bool,
    /// A node of a cluster that runs already, here or elsewhere: then nothing is started.
    pub(crate) at: Option<String>,
}

impl Peer {
    /// All of them, ours first.
    pub(crate) const ALL: [Self; 10] = [
        Self::Flaredb,
        Self::FlaredbSingle,
        Self::Chainfire,
        Self::Redis,
        Self::RedisEverysec,
        Self::RedisCluster,
        Self::RedisWaitaof,
        Self::ValkeyWaitaof,
        Self::Nats,
        Self::Etcd,
    ];

    /// The other systems that acknowledge a write once it is durable on two of three nodes.
    pub(crate) const REPLICATED: [Self; 4] =
        [Self::RedisWaitaof, Self::ValkeyWaitaof, Self::Nats, Self::Etcd];

    /// Its name beside a figure.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Flaredb => "FlareDB",
            Self::FlaredbSingle => "one FlareDB",
            Self::Chainfire => "ChainFire",
            Self::Redis => "one Redis",
            Self::RedisEverysec => "one Redis, everysec",
            Self::RedisCluster => "three Redis",
            Self::RedisWaitaof => "Redis, WAITAOF",
            Self::ValkeyWaitaof => "Valkey, WAITAOF",
            Self::Nats => "NATS JetStream",
            Self::Etcd => "etcd",
        }
    }

    /// Where it stands in a comparison.
    pub(crate) fn role(self) -> Role {
        match self {
            Self::Flaredb | Self::FlaredbSingle | Self::Chainfire => Role::Ours,
            _ => Role::Peer,
        }
    }

    /// Its name and what it is, for the table.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Flaredb => "flaredb x3",
            Self::FlaredbSingle => "flaredb x1 (not replicated)",
            Self::Redis => "redis x1 (not replicated)",
            Self::RedisEverysec => "redis x1 (not durable)",
            Self::RedisCluster => "redis x3 (not replicated)",
            Self::RedisWaitaof => "redis x3 (WAITAOF)",
            Self::ValkeyWaitaof => "valkey x3 (WAITAOF)",
            Self::Nats => "nats x3 (JetStream R3)",
            Self::Etcd => "etcd x3 (native gRPC)",
            Self::Chainfire => "chainfire x3 (etcd's gRPC)",
        }
    }

    /// Starts it with its data in `folder`.
    pub(crate) fn start(
        self,
        folder: &Path,
        options: &FlaredbOptions,
    ) -> Result<Running, BenchError> {
        let direct = || Network::new(3, Duration::ZERO);
        match self {
            Self::Flaredb => flaredb::start(folder, options),
            Self::FlaredbSingle => {
                flaredb::start(folder, &FlaredbOptions { single: true, ..options.clone() })
            }
            Self::Redis => redis::start(folder, "always"),
            Self::RedisEverysec => redis::start(folder, "everysec"),
            Self::RedisCluster => redis::start_cluster(folder),
            Self::RedisWaitaof => redis::start_replicated(redis::REDIS, folder, &direct()?),
            Self::ValkeyWaitaof => redis::start_replicated(redis::VALKEY, folder, &direct()?),
            Self::Nats => nats::start(folder),
            Self::Etcd => etcd::start(folder, &direct()?),
            Self::Chainfire => chainfire::start(folder, &direct()?, None),
        }
    }
}

impl Running {
    /// Sends a signal to one of the servers, which count from 0.
    pub(crate) fn signal(&self, server: usize, signal: i32) -> Result<(), BenchError> {
        self.servers[server].signal(signal)
    }

    /// Takes over the processes of a FlareDB cluster, once they have come to rest.
    pub(crate) fn of_cluster(servers: Vec<Server>, node: SocketAddr) -> Result<Self, BenchError> {
        let mut running = Self { servers, target: flaredb::target(node)? };
        running.come_to_rest();
        running.target = flaredb::target(node)?;
        Ok(running)
    }

    /// Fails with [`BenchError::Moved`] if the leaders are no longer those of `target`.
    pub(crate) fn check_leaders(&self) -> Result<(), BenchError> {
        if flaredb::target(self.target.endpoints[0])? == self.target {
            return Ok(());
        }
        Err(BenchError::Moved("CLUSTER SLOTS has changed".to_owned()))
    }

    /// Does something that no leader may change during. If one does, looks who leads now, and
    /// begins again.
    pub(crate) fn steadily<T>(
        &mut self,
        mut act: impl FnMut(&Self) -> Result<T, BenchError>,
    ) -> Result<T, BenchError> {
        for _ in 0..MOVES_MAX {
            match act(self) {
                Err(BenchError::Moved(_)) => {
                    std::thread::sleep(SETTLE);
                    self.target = flaredb::target(self.target.endpoints[0])?;
                }
                other => return other,
            }
        }
        act(self)
    }

    /// Waits until its processes write nothing any more: who has just started may lay out files for
    /// what is to come, and that would be measured with the first load.
    pub(crate) fn come_to_rest(&self) {
        let (until, mut before) = (Instant::now() + REST_MAX, self.written_bytes());
        while Instant::now() < until {
            std::thread::sleep(REST);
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

    /// Returns the resident memory of its processes, in bytes.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.servers.iter().map(Server::resident_bytes).sum()
    }

    /// Processor seconds that all its processes have used so far.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        self.servers.iter().map(Server::cpu_seconds).sum()
    }
}
