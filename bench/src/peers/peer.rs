//! The systems that the harness can start.

use std::path::PathBuf;

use clap::ValueEnum;
use serde::Serialize;

use crate::error::BenchError;
use crate::process::on_path;
use crate::report::{Role, Who};

/// A server in one configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Peer {
    /// Three FlareDB nodes in one process (`flaredb dev`).
    Flaredb,
    /// One FlareDB node without replicas (`flaredb dev --nodes 1`).
    FlaredbSingle,
    /// Such a node through its standalone port.
    FlaredbStandalone,
    /// Three ChainFire processes.
    Chainfire,
    /// One Redis server with `appendfsync always`.
    Redis,
    /// A Redis primary (7.2 or later) with two replicas, `appendfsync always` and WAITAOF.
    RedisWaitaof,
    /// The same with Valkey.
    ValkeyWaitaof,
    /// NATS JetStream (2.10 or later) with three replicas and `sync_interval: always`; set only.
    Nats,
    /// Three etcd processes.
    Etcd,
    /// Two Valkey primaries with replicas. The first owns all slots.
    #[value(skip)]
    ValkeyCluster,
    /// Three processes with the key-value service of the crate `ranges`.
    #[value(skip)]
    Ranges,
    /// The same three processes on RocksDB.
    #[value(skip)]
    RangesRocksdb,
    /// Three processes of `range-store`, through HTTP.
    #[value(skip)]
    RangeStore,
    /// A PostgreSQL primary with two standbys.
    #[value(skip)]
    Postgres,
    /// One process with the default database and the same front end.
    #[value(skip)]
    Unreplicated,
}

impl Peer {
    /// The other systems that acknowledge a write once it is durable on two of three nodes.
    pub(crate) const REPLICATED: [Self; 4] =
        [Self::RedisWaitaof, Self::ValkeyWaitaof, Self::Nats, Self::Etcd];

    /// Returns its name in tables and figures.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Flaredb => "FlareDB",
            Self::FlaredbSingle => "one FlareDB",
            Self::FlaredbStandalone => "one FlareDB, standalone",
            Self::Chainfire => "ChainFire",
            Self::Redis => "one Redis",
            Self::RedisWaitaof => "Redis, WAITAOF",
            Self::ValkeyWaitaof => "Valkey, WAITAOF",
            Self::Nats => "NATS JetStream",
            Self::Etcd => "etcd",
            Self::ValkeyCluster => "Valkey",
            Self::Ranges => "ranges",
            Self::RangesRocksdb => "ranges on RocksDB",
            Self::RangeStore => "ranges, HTTP",
            Self::Postgres => "PostgreSQL",
            Self::Unreplicated => "unreplicated",
        }
    }

    /// Returns its role in comparisons.
    pub(crate) fn role(self) -> Role {
        match self {
            Self::Flaredb
            | Self::FlaredbSingle
            | Self::FlaredbStandalone
            | Self::Chainfire
            | Self::Ranges
            | Self::RangeStore => Role::Ours,
            Self::Unreplicated => Role::Limit,
            _ => Role::Peer,
        }
    }

    pub(crate) fn who(self) -> Who<'static> {
        (self.role(), self.name())
    }

    /// Returns its default number of nodes.
    pub(crate) fn nodes(self) -> usize {
        match self {
            Self::FlaredbSingle | Self::FlaredbStandalone | Self::Redis | Self::Unreplicated => 1,
            _ => 3,
        }
    }

    pub(crate) fn is_flaredb(self) -> bool {
        matches!(self, Self::Flaredb | Self::FlaredbSingle | Self::FlaredbStandalone)
    }

    pub(crate) fn is_ranges(self) -> bool {
        matches!(self, Self::Ranges | Self::RangesRocksdb)
    }

    /// Returns the name of its program, and the command that installs it.
    pub(super) fn program(self) -> (&'static str, &'static str) {
        match self {
            Self::Flaredb | Self::FlaredbSingle | Self::FlaredbStandalone => {
                ("flaredb", "cargo build --release -p flaredb")
            }
            Self::Chainfire => ("chainfire", "cargo build --release -p chainfire"),
            Self::Redis | Self::RedisWaitaof => ("redis-server", "apt-get install redis-server"),
            Self::ValkeyWaitaof | Self::ValkeyCluster => {
                ("valkey-server", "conda install -c conda-forge valkey-server")
            }
            Self::Nats => ("nats-server", "apt-get install nats-server (2.10 or later)"),
            Self::Etcd => ("etcd", "apt-get install etcd-server"),
            Self::Postgres => ("postgres", "conda install -c conda-forge postgresql"),
            Self::RangeStore => ("range-store", "cargo build --release -p ranges-server"),
            Self::Ranges | Self::RangesRocksdb | Self::Unreplicated => {
                ("bench", "cargo build --release -p bench")
            }
        }
    }

    /// Finds its program on PATH. This project's servers are first sought next to this executable.
    pub(crate) fn find_program(self) -> Result<PathBuf, BenchError> {
        let (program, install) = self.program();
        let sibling = std::env::current_exe().ok().map(|own| own.with_file_name(program));
        let sibling = sibling.filter(|path| self.role() == Role::Ours && path.is_file());
        sibling.or_else(|| on_path(program)).ok_or(BenchError::Missing { program, install })
    }
}
