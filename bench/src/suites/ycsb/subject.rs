//! The measured systems, and one interface to those with and without sockets.

use std::time::Duration;

use clap::ValueEnum;

use super::database::Database;
use super::{YcsbArgs, node};
use crate::error::{BenchError, Context};
use crate::load::{self, Connection, Measured, Plan, Request, Target, Workload, key, requests};
use crate::peers::{Cluster, Peer};
use crate::process::Scratch;
use crate::report::{Role, Who};
use crate::rounds::rotated;

/// The records per commit while the bare database is loaded.
const LOAD_BATCH: usize = 256;
/// The size and the timeout of the scans that warm a cache.
const WARM_RECORDS: usize = 200;
const WARM_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum System {
    /// Three nodes of the crate `ranges`.
    Ranges,
    /// The same on RocksDB; needs a build with the feature `rocksdb`.
    Rocksdb,
    /// Three etcd members.
    Etcd,
    /// The default database of `ranges` in one server, without replication.
    Unreplicated,
    /// That database in the harness's process, without sockets.
    Bare,
}

impl System {
    fn peer(self) -> Option<Peer> {
        match self {
            Self::Ranges => Some(Peer::Ranges),
            Self::Rocksdb => Some(Peer::RangesRocksdb),
            Self::Etcd => Some(Peer::Etcd),
            Self::Unreplicated => Some(Peer::Unreplicated),
            Self::Bare => None,
        }
    }

    pub(super) fn who(self) -> Who<'static> {
        self.peer().map_or((Role::Limit, "bare database"), Peer::who)
    }

    pub(super) fn replicas(self) -> usize {
        self.peer().map_or(1, Peer::nodes)
    }
}

/// A running system that holds all records.
pub(super) enum Subject {
    Servers(Box<Cluster>),
    Bare { database: Database, _dir: Scratch },
}

impl Subject {
    pub(super) fn load(
        system: System,
        cache_bytes: u64,
        args: &YcsbArgs,
    ) -> Result<Self, BenchError> {
        let plan = args.plan(Workload::Fill);
        if let Some(peer) = system.peer() {
            let mut cluster = args.start(peer, cache_bytes)?;
            cluster.fill(&plan)?;
            return Ok(Self::Servers(Box::new(cluster)));
        }
        let dir = Scratch::new(&args.dir, "database")?;
        let database = Database::create(dir.path(), cache_bytes)?;
        database.run(requests(&plan), LOAD_BATCH, Duration::MAX)?;
        Ok(Self::Bare { database, _dir: dir })
    }

    /// Reads every record through every node. etcd has no cache of its own to warm.
    pub(super) fn warm_cache(&self, records: u64) -> Result<(), BenchError> {
        let starts = (0..records).step_by(WARM_RECORDS);
        let mut spans = starts.map(|first| [first, first + WARM_RECORDS as u64].map(key));
        match self {
            Self::Servers(cluster) if cluster.peer() == Peer::Etcd => Ok(()),
            Self::Servers(cluster) => cluster.clients().into_iter().try_for_each(|address| {
                let mut connection = Connection::open(address, WARM_TIMEOUT)?;
                spans.clone().try_for_each(|[start, end]| {
                    let (start, end) = (start.escape_ascii(), end.escape_ascii());
                    connection.call(&format!("SCAN {start} {end} {WARM_RECORDS}")).map(drop)
                })
            }),
            Self::Bare { database, .. } => spans.try_for_each(|[start, end]| {
                let scan =
                    Request::Scan { start: start.into(), end: end.into(), limit: WARM_RECORDS };
                database.read(&scan).map(drop).context("warming the cache")
            }),
        }
    }

    /// The first client uses another node in each round, or a single one might always have the
    /// leader of one system and a follower of the other.
    pub(super) fn measure(&self, plan: &Plan, round: usize) -> Result<Measured, BenchError> {
        match self {
            Self::Servers(cluster) => {
                let endpoints = rotated(&cluster.target().endpoints, round).copied().collect();
                let target = Target { endpoints, ..cluster.target().clone() };
                load::run(&target, plan, || cluster.cpu_seconds())
            }
            Self::Bare { database, .. } => {
                let mut requests = requests(plan);
                database.run(&mut requests, plan.shape.clients, plan.warmup)?;
                database.run(requests, plan.shape.clients, plan.measured)
            }
        }
    }

    /// Prints the number of ranges, if the system has any.
    pub(super) fn print_ranges(&self) -> Result<(), BenchError> {
        match self {
            Self::Servers(cluster) if cluster.peer().is_ranges() => {
                println!("ranges in the cluster: {}", node::control(cluster, None)?.ranges.len());
            }
            _ => {}
        }
        Ok(())
    }
}
