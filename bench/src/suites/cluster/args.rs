//! Command-line options of `bench cluster`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::{ClusterPlan, Shape};
use crate::error::BenchError;
use crate::load::{Access, LoadArgs, Workload};
use crate::peers::{FlaredbOptions, Peer};

const EXAMPLES: &str = "Examples:
  bench cluster --target all --clients 50 --pipeline 1,16 --bytes 128 --seconds 5 --rounds 3
  bench cluster --target flaredb,redis --op get --json figures.json
  bench cluster --target all,redis-everysec,redis-cluster --op set,get
  bench cluster --target chainfire,etcd --clients 1,64,256 --pipeline 1
  bench cluster --target replicated --clients 256 --pipeline 1,16
  bench cluster --op ycsb-a,ycsb-b,ycsb-c --access hot
  bench cluster --clients 256 --pipeline 1 --rate 5000,10000,20000,40000
  bench cluster --at 10.0.0.1:7001 --clients 500 --threads 8
  bench cluster --target flaredb --flaredb-arg=--cores --flaredb-arg=1";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TargetName {
    /// Three FlareDB nodes in one process (`flaredb dev`).
    Flaredb,
    /// One FlareDB node without replicas (`flaredb dev --nodes 1`).
    FlaredbSingle,
    /// One Redis server with `appendfsync always`.
    Redis,
    /// One Redis server with `appendfsync everysec`.
    RedisEverysec,
    /// A Redis Cluster of three primaries with `appendfsync always` and no replicas.
    RedisCluster,
    /// A Redis primary (7.2 or later) with two replicas, `appendfsync always` and WAITAOF.
    RedisWaitaof,
    /// The same with Valkey.
    ValkeyWaitaof,
    /// NATS JetStream (2.10 or later) with three replicas and `sync_interval: always`; set only.
    Nats,
    /// Three etcd processes.
    Etcd,
    /// Three ChainFire processes.
    Chainfire,
    /// Same as `flaredb,redis,etcd`.
    All,
    /// Same as `flaredb,redis-waitaof,valkey-waitaof,nats,etcd`.
    Replicated,
}

/// `bench cluster`
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ClusterArgs {
    /// Systems to measure, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "all")]
    target: Vec<TargetName>,
    /// Measure a running FlareDB cluster through this node instead of starting servers.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "target")]
    at: Option<String>,
    /// Workloads, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "set")]
    op: Vec<Workload>,
    /// Key distribution [default: uniform for set and get, zipf for YCSB].
    #[arg(long, value_enum)]
    access: Option<Access>,
    /// Client counts, comma-separated; a cluster client connects to every node.
    #[arg(long, value_delimiter = ',', default_value = "50")]
    clients: Vec<usize>,
    /// Pipeline depths (operations per batch), comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,16")]
    pipeline: Vec<usize>,
    /// Fixed total rates in operations per second, comma-separated; latency counts from the
    /// scheduled time [default: closed loop].
    #[arg(long, value_delimiter = ',')]
    rate: Vec<f64>,
    /// Duration of each measurement, in seconds, after a warm-up of up to 1 s.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Number of rounds; each starts every system with empty data.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    #[command(flatten)]
    load: LoadArgs,
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Path of the flaredb binary [default: next to this executable, then on PATH].
    #[arg(long)]
    flaredb: Option<PathBuf>,
    /// Extra argument for `flaredb dev` (repeatable).
    #[arg(long = "flaredb-arg", allow_hyphen_values = true)]
    flaredb_args: Vec<String>,
    /// Also write the results to this file as JSON.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
}

impl ClusterArgs {
    /// Every load that follows from the lists, on everybody who was named.
    pub(crate) fn plan(self) -> Result<ClusterPlan, BenchError> {
        let zero = self.clients.contains(&0) || self.pipeline.contains(&0) || self.seconds == 0;
        if zero || self.rate.iter().any(|rate| rate.is_nan() || *rate <= 0.0) {
            let zero = "--clients, --pipeline, --rate and --seconds must be positive";
            return Err(BenchError::Usage(zero.to_owned()));
        }
        if self.op.iter().any(|op| op.waits()) && self.pipeline.iter().any(|depth| *depth > 1) {
            let waits = "ycsb-d and ycsb-f depend on earlier replies; use --pipeline 1";
            return Err(BenchError::Usage(waits.to_owned()));
        }
        let all = |name| match name {
            TargetName::Flaredb => true,
            TargetName::Redis | TargetName::Etcd => self.at.is_none(),
            _ => false,
        } && self.target.contains(&TargetName::All);
        let replicated = |peer| {
            (peer == Peer::Flaredb || Peer::REPLICATED.contains(&peer))
                && self.target.contains(&TargetName::Replicated)
        };
        let wanted = |name, peer| self.target.contains(&name) || all(name) || replicated(peer);
        let peers = [
            (TargetName::Flaredb, Peer::Flaredb),
            (TargetName::FlaredbSingle, Peer::FlaredbSingle),
            (TargetName::Chainfire, Peer::Chainfire),
            (TargetName::Redis, Peer::Redis),
            (TargetName::RedisEverysec, Peer::RedisEverysec),
            (TargetName::RedisCluster, Peer::RedisCluster),
            (TargetName::RedisWaitaof, Peer::RedisWaitaof),
            (TargetName::ValkeyWaitaof, Peer::ValkeyWaitaof),
            (TargetName::Nats, Peer::Nats),
            (TargetName::Etcd, Peer::Etcd),
        ];
        Ok(ClusterPlan {
            peers: peers
                .into_iter()
                .filter(|(name, peer)| wanted(*name, *peer))
                .map(|(_, peer)| peer)
                .collect(),
            shapes: self.shapes(),
            access: self.access,
            flaredb: FlaredbOptions {
                binary: self.flaredb,
                arguments: self.flaredb_args,
                single: false,
                at: self.at,
            },
            load: self.load,
            measured: Duration::from_secs(self.seconds),
            rounds: self.rounds,
            folder: self.dir,
        })
    }

    fn shapes(&self) -> Vec<Shape> {
        let mut rates: Vec<Option<f64>> = self.rate.iter().copied().map(Some).collect();
        if rates.is_empty() {
            rates.push(None);
        }
        let mut shapes = Vec::new();
        for &workload in &self.op {
            for &clients in &self.clients {
                for &depth in &self.pipeline {
                    shapes.extend(rates.iter().map(|&rate| Shape {
                        workload,
                        clients,
                        depth,
                        rate,
                    }));
                }
            }
        }
        shapes
    }
}
