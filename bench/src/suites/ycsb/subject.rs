//! The measured systems, and one interface to those with and without sockets.

use std::time::Duration;

use clap::ValueEnum;
use ranges::Client;
use ranges::kv::KeyValue;

use super::database::Database;
use super::node::{Call, call};
use super::{Size, YcsbArgs, eviction, remote};
use crate::error::{BenchError, Context};
use crate::load::{Connection, Measured, Plan, Request, Target, Workload, key, requests};
use crate::peers::{Cluster, Peer, metrics};
use crate::process::Scratch;
use crate::report::{Role, Who};
use crate::rounds::rotated;

/// The records per commit while the bare database is loaded.
const LOAD_BATCH: usize = 256;
/// The size and the timeout of the scans that warm a cache.
const WARM_RECORDS: usize = 200;
const WARM_TIMEOUT: Duration = Duration::from_secs(30);
/// Where the servers have their databases, within their data directories.
const DATABASE_DIRS: [&str; 3] = ["database", "rocksdb", "db"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum System {
    /// Three nodes of the crate `ranges`.
    Ranges,
    /// The same through `ranges::remote::connect`, instead of the harness's front end.
    Remote,
    /// Three nodes of `range-store`, through HTTP.
    Http,
    /// The first on RocksDB; needs a build with the feature `rocksdb`.
    Rocksdb,
    /// Three etcd members.
    Etcd,
    /// A PostgreSQL primary with two standbys, of which one must have flushed each commit.
    Postgres,
    /// The default database of `ranges` in one server, without replication.
    Unreplicated,
    /// That database in the harness's process, without sockets.
    Bare,
}

impl System {
    pub(super) fn peer(self) -> Option<Peer> {
        match self {
            Self::Ranges | Self::Remote => Some(Peer::Ranges),
            Self::Rocksdb => Some(Peer::RangesRocksdb),
            Self::Etcd => Some(Peer::Etcd),
            Self::Http => Some(Peer::RangeStore),
            Self::Postgres => Some(Peer::Postgres),
            Self::Unreplicated => Some(Peer::Unreplicated),
            Self::Bare => None,
        }
    }

    pub(super) fn who(self) -> Who<'static> {
        match self {
            Self::Remote => (Peer::Ranges.who().0, "ranges, remote client"),
            _ => self.peer().map_or((Role::Limit, "bare database"), Peer::who),
        }
    }

    /// The harness evicts only the databases of our servers, and only replicas have a delay.
    pub(super) fn runs_with(self, size: Size, rtt: Duration) -> bool {
        (size != Size::Disk || !matches!(self, Self::Etcd | Self::Postgres | Self::Bare))
            && (rtt.is_zero() || self.replicas() > 1)
    }

    pub(super) fn replicas(self) -> usize {
        self.peer().map_or(1, Peer::nodes)
    }
}

/// A running system that holds all records.
pub(super) enum Subject {
    Servers(Box<Cluster>),
    Remote(Box<Cluster>, Vec<Client<KeyValue>>),
    Bare { database: Database, _dir: Scratch },
}

impl Subject {
    pub(super) fn load(
        system: System,
        (size, rtt): (Size, Duration),
        args: &YcsbArgs,
    ) -> Result<Self, BenchError> {
        let plan = args.plan(Workload::Fill, 1);
        if let Some(peer) = system.peer() {
            let (mut setup, is_remote) = (args.setup(peer, size, rtt)?, system == System::Remote);
            setup.arguments.extend(is_remote.then(|| "--remote".to_owned()));
            let mut cluster = Cluster::start(setup)?;
            cluster.fill(&plan)?;
            if is_remote {
                let clients = remote::clients_of(&cluster, args.remote_clients)?;
                return Ok(Self::Remote(Box::new(cluster), clients));
            }
            return Ok(Self::Servers(Box::new(cluster)));
        }
        let dir = Scratch::new(&args.dir, "database")?;
        let database = Database::create(dir.path(), args.cache_bytes(size))?;
        database.run(requests(&plan), LOAD_BATCH, Duration::MAX)?;
        Ok(Self::Bare { database, _dir: dir })
    }

    /// Reads every record through every node. etcd has no cache of its own to warm, and the load
    /// has left all records in that of PostgreSQL.
    pub(super) fn warm_cache(&self, records: u64) -> Result<(), BenchError> {
        let starts = (0..records).step_by(WARM_RECORDS);
        let mut spans = starts.map(|first| [first, first + WARM_RECORDS as u64].map(key));
        match self {
            Self::Servers(cluster) if matches!(cluster.peer(), Peer::Etcd | Peer::Postgres) => {
                Ok(())
            }
            Self::Servers(cluster) if cluster.peer() == Peer::RangeStore => {
                cluster.clients().into_iter().try_for_each(|address| {
                    spans.clone().try_for_each(|[start, end]| {
                        let (start, end) = (start.escape_ascii(), end.escape_ascii());
                        metrics::get(address, &format!("/v1/scan?start={start}&end={end}"))
                            .map(drop)
                    })
                })
            }
            Self::Servers(cluster) | Self::Remote(cluster, _) => {
                cluster.clients().into_iter().try_for_each(|address| {
                    let mut connection = Connection::open(address, WARM_TIMEOUT)?;
                    spans.clone().try_for_each(|[start, end]| {
                        let (start, end) = (start.escape_ascii(), end.escape_ascii());
                        connection.call(&format!("SCAN {start} {end} {WARM_RECORDS}")).map(drop)
                    })
                })
            }
            Self::Bare { database, .. } => spans.try_for_each(|[start, end]| {
                let scan =
                    Request::Scan { start: start.into(), end: end.into(), limit: WARM_RECORDS };
                database.read(&scan).map(drop).context("warming the cache")
            }),
        }
    }

    pub(super) fn measure(&self, plan: &Plan, round: usize) -> Result<Measured, BenchError> {
        match self {
            Self::Servers(cluster) => measure_servers(cluster, plan, round),
            Self::Remote(cluster, clients) => remote::measure_records(cluster, clients, plan),
            Self::Bare { database, .. } => {
                let mut requests = requests(plan);
                database.run(&mut requests, plan.shape.clients, plan.warmup)?;
                database.run(requests, plan.shape.clients, plan.measured)
            }
        }
    }

    /// Like [`Subject::measure`], while the page cache keeps no file of the databases.
    pub(super) fn measure_evicted(
        &self,
        plan: &Plan,
        round: usize,
    ) -> Result<Measured, BenchError> {
        let (Self::Servers(cluster) | Self::Remote(cluster, _)) = self else {
            unreachable!("only servers run at this size")
        };
        let nodes = (0..cluster.peer().nodes()).map(|node| cluster.data_dir(node));
        let dirs = Vec::from_iter(nodes.flat_map(|node| DATABASE_DIRS.map(|name| node.join(name))));
        let before = cluster.read_bytes();
        let measured = eviction::during(&dirs, || self.measure(plan, round))?;
        println!("  {} MiB were read from the disk", (cluster.read_bytes() - before) >> 20);
        Ok(measured)
    }

    /// Prints the number of ranges, if the system has any.
    pub(super) fn print_ranges(&self) -> Result<(), BenchError> {
        match self {
            Self::Servers(cluster) if cluster.peer().is_ranges() => {
                println!("ranges in the cluster: {}", call(cluster, &Call::Status)?.ranges.len());
            }
            _ => {}
        }
        Ok(())
    }
}

/// The first client uses another node in each round, or a single one might always have the
/// leader of one system and a follower of the other.
pub(super) fn measure_servers(
    cluster: &Cluster,
    plan: &Plan,
    round: usize,
) -> Result<Measured, BenchError> {
    let endpoints = rotated(&cluster.target().endpoints, round).copied().collect();
    cluster.run_on(&Target { endpoints, ..cluster.target().clone() }, plan)
}
