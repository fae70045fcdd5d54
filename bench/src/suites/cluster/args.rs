//! The command line of `bench cluster`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::{ClusterPlan, Shape};
use crate::error::BenchError;
use crate::load::{Access, Workload};
use crate::peers::{FlaredbOptions, Peer};

const EXAMPLES: &str = "Examples:
  bench cluster --target all --clients 50 --pipeline 1,16 --bytes 128 --seconds 5 --rounds 3
  bench cluster --target flaredb,redis --op get --json figures.json
  bench cluster --target all,redis-everysec,redis-cluster --op set,get
  bench cluster --target chainfire,etcd --clients 1,64,256 --pipeline 1
  bench cluster --op ycsb-a,ycsb-b,ycsb-c --access hot
  bench cluster --clients 256 --pipeline 1 --rate 5000,10000,20000,40000
  bench cluster --at 10.0.0.1:7001 --clients 500 --threads 8
  bench cluster --target flaredb --flaredb-arg=--cores --flaredb-arg=1";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TargetName {
    Flaredb,
    /// One server that flushes its log before it answers.
    Redis,
    /// One that flushes it once a second.
    RedisEverysec,
    /// Three that share the slots, without replicas: what it costs here to be three.
    RedisCluster,
    Etcd,
    Chainfire,
    /// FlareDB, one Redis and etcd.
    All,
}

/// `bench cluster`
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ClusterArgs {
    /// Whom to measure.
    #[arg(long, value_delimiter = ',', default_value = "all")]
    target: Vec<TargetName>,
    /// A node of a FlareDB cluster that runs already, here or elsewhere (HOST:PORT): measure that
    /// one alone, and start nothing.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "target")]
    at: Option<String>,
    /// What the clients do.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "set")]
    op: Vec<Workload>,
    /// Which keys are popular [default: none for set and get, few for the others].
    #[arg(long, value_enum)]
    access: Option<Access>,
    /// Clients; for a cluster each has one connection to every node.
    #[arg(long, value_delimiter = ',', default_value = "50")]
    clients: Vec<usize>,
    /// Operations that a client has under way: one batch after the other.
    #[arg(long, value_delimiter = ',', default_value = "1,16")]
    pipeline: Vec<usize>,
    /// Operations per second of all clients together, each timed from when it was due; without
    /// it, as many as are answered.
    #[arg(long, value_delimiter = ',')]
    rate: Vec<f64>,
    /// Bytes of a value.
    #[arg(long, default_value_t = 128)]
    bytes: usize,
    /// How many different keys.
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Seconds that are measured, after up to one of warming up.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Rounds; each starts every system on fresh data.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Before every run, wait up to so many seconds until the machine does nothing else.
    #[arg(long)]
    quiet: Option<u64>,
    /// Repeat a run in which other processes and the hypervisor took more processors than this.
    #[arg(long)]
    lost_max: Option<f64>,
    /// Threads of the load generator.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Where the systems keep their data; a real disk, or the figures mean nothing.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// The flaredb binary, if not the one beside this one.
    #[arg(long)]
    flaredb: Option<PathBuf>,
    /// One more argument for `flaredb dev`; may be given several times.
    #[arg(long = "flaredb-arg", allow_hyphen_values = true)]
    flaredb_args: Vec<String>,
    /// Also write the figures to this file.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
}

impl ClusterArgs {
    /// Every load that follows from the lists, on everybody who was named.
    pub(crate) fn plan(self) -> Result<ClusterPlan, BenchError> {
        let zero = self.clients.contains(&0) || self.pipeline.contains(&0) || self.seconds == 0;
        if zero || self.keys == 0 || self.rate.iter().any(|rate| rate.is_nan() || *rate <= 0.0) {
            let zero = "clients, pipeline, rate, keys and seconds must be more than zero";
            return Err(BenchError::Usage(zero.to_owned()));
        }
        if self.op.iter().any(|op| op.waits()) && self.pipeline.iter().any(|depth| *depth > 1) {
            let waits = "ycsb-d and ycsb-f do what follows from earlier answers: use --pipeline 1";
            return Err(BenchError::Usage(waits.to_owned()));
        }
        let all = |name| match name {
            TargetName::Flaredb => true,
            TargetName::Redis | TargetName::Etcd => self.at.is_none(),
            _ => false,
        } && self.target.contains(&TargetName::All);
        let wanted = |name| self.target.contains(&name) || all(name);
        let peers = [
            (TargetName::Flaredb, Peer::Flaredb),
            (TargetName::Chainfire, Peer::Chainfire),
            (TargetName::Redis, Peer::Redis),
            (TargetName::RedisEverysec, Peer::RedisEverysec),
            (TargetName::RedisCluster, Peer::RedisCluster),
            (TargetName::Etcd, Peer::Etcd),
        ];
        Ok(ClusterPlan {
            peers: peers
                .into_iter()
                .filter(|(name, _)| wanted(*name))
                .map(|(_, peer)| peer)
                .collect(),
            shapes: self.shapes(),
            access: self.access,
            flaredb: FlaredbOptions {
                binary: self.flaredb,
                arguments: self.flaredb_args,
                at: self.at,
            },
            value_bytes: self.bytes,
            keys: self.keys,
            threads: self.threads,
            measured: Duration::from_secs(self.seconds),
            rounds: self.rounds,
            quiet: self.quiet.map(Duration::from_secs),
            lost_max: self.lost_max,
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
