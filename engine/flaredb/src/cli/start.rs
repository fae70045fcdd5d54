//! The flags of `flaredb start`.
//!
//! Defaults and environment variables are written in the help text instead of being declared to
//! clap, whose values would count as flags and override the file. `tests/cli.rs` checks the text.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use server_common::address::parse_listen;
use server_common::values::{parse_bool, parse_size};

use crate::config::{Config, ConfigError, Partial, Source, number_or_word};

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(super) struct StartOptions {
    /// Configuration file (TOML); no file is read unless one is given
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Validate the settings, print each with its source and value, and exit
    #[arg(long)]
    pub(super) check: bool,
    /// ID of this node, one of those in `nodes` (required) [env: FLAREDB_NODE]
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Cluster name, the same on every node (required) [env: FLAREDB_CLUSTER]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// All nodes, as ID=PEER_HOST:PORT/CLIENT_HOST:PORT,... (required) [env: FLAREDB_NODES]
    #[arg(long, value_name = "LIST")]
    nodes: Option<String>,
    /// HOST:PORT to bind for peers instead of this node's address in `nodes`, which is then only
    /// advertised [default: none] [env: FLAREDB_LISTEN_PEER]
    #[arg(long, value_name = "ADDR", value_parser = parse_listen)]
    listen_peer: Option<SocketAddr>,
    /// HOST:PORT to bind for clients instead of this node's address in `nodes`, which is then only
    /// advertised [default: none] [env: FLAREDB_LISTEN_CLIENT]
    #[arg(long, value_name = "ADDR", value_parser = parse_listen)]
    listen_client: Option<SocketAddr>,
    /// Join a running cluster, with no replicas until `flaredb admin` assigns them
    /// [default: false] [env: FLAREDB_JOIN]
    #[arg(long)]
    join: bool,
    /// Data directory (required) [env: FLAREDB_DATA]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Number of cores, or `auto` for all CPUs available at first start. Another number
    /// rewrites the WALs at startup [default: auto] [env: FLAREDB_CORES]
    #[arg(long, value_name = "N")]
    cores: Option<String>,
    /// Initial number of Raft groups. The same on every node, and fixed at first start; a joining
    /// node learns it from the cluster. `flaredb admin group split` adds groups later
    /// [default: 2 x cores x nodes] [env: FLAREDB_GROUPS]
    #[arg(long, value_name = "N")]
    groups: Option<usize>,
    /// Initial replicas per group, capped at the number of nodes [default: 3]
    /// [env: FLAREDB_REPLICAS]
    #[arg(long, value_name = "N")]
    replicas: Option<usize>,
    /// Pin each core's thread to a CPU [default: true] [env: FLAREDB_PIN]
    #[arg(long, value_name = "true|false", value_parser = parse_bool)]
    pin: Option<bool>,
    /// Serve reads under a leader lease, without a quorum round trip; assumes bounded clock drift
    /// [default: false] [env: FLAREDB_READ_LEASES]
    #[arg(long, value_name = "true|false", value_parser = parse_bool)]
    read_leases: Option<bool>,
    /// WAL sync method: `auto`, `dsync`, `flush` or `blocking` [default: auto]
    /// [env: FLAREDB_LOG_SYNC]
    #[arg(long, value_name = "METHOD")]
    log_sync: Option<String>,
    /// Action on WAL corruption: `fail` to start, `isolate` the affected groups, or `repair` them
    /// from other nodes [default: fail]
    /// [env: FLAREDB_ON_WAL_CORRUPTION]
    #[arg(long, value_name = "ACTION", alias = "on-log-damage")]
    on_wal_corruption: Option<String>,
    /// Size of a WAL segment file [default: 67108864] [env: FLAREDB_SEGMENT_BYTES]
    #[arg(long, value_name = "BYTES", value_parser = parse_size::<u64>)]
    segment_bytes: Option<u64>,
    /// Soft limit on WAL size per core; above it, segments are compacted [default: no limit]
    /// [env: FLAREDB_LOG_BYTES_MAX]
    #[arg(long, value_name = "BYTES", value_parser = parse_size::<u64>)]
    log_bytes_max: Option<u64>,
    /// Growth of a group's log that triggers a snapshot [default: 67108864]
    /// [env: FLAREDB_SNAPSHOT_LOG_BYTES]
    #[arg(long, value_name = "BYTES", value_parser = parse_size::<u64>)]
    snapshot_log_bytes: Option<u64>,
    /// Maximum size of a value [default: 1048576] [env: FLAREDB_VALUE_BYTES_MAX]
    #[arg(long, value_name = "BYTES", value_parser = parse_size::<usize>)]
    value_bytes_max: Option<usize>,
    /// Memory limit for keys and values on this node; above it, writes that may need more memory
    /// are rejected [default: no limit] [env: FLAREDB_MEMORY_BYTES_MAX]
    #[arg(long, value_name = "BYTES", value_parser = parse_size::<u64>)]
    memory_bytes_max: Option<u64>,
    /// Advertise one endpoint per `node` or per `core` [default: node]
    /// [env: FLAREDB_CLIENT_ENDPOINT]
    #[arg(long, value_name = "MODE")]
    client_endpoint: Option<String>,
    /// HOST:PORT for clients without cluster support, where the whole cluster looks like one Redis
    /// server [default: none] [env: FLAREDB_STANDALONE]
    #[arg(long, value_name = "ADDR", value_parser = parse_listen)]
    standalone: Option<SocketAddr>,
    /// Failure domain of this node, such as a rack; the autopilot spreads voters over zones
    /// [default: none] [env: FLAREDB_ZONE]
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// HOST:PORT for health checks, metrics and the status page, which have no authentication
    /// [default: none] [env: FLAREDB_HTTP]
    #[arg(long, value_name = "ADDR", value_parser = parse_listen)]
    http: Option<SocketAddr>,
    /// Log level (error, warn, info, debug, trace) or a filter such as info,engine=debug
    /// [default: info] [env: FLAREDB_LOG]
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Write log messages as JSON Lines [default: false] [env: FLAREDB_LOG_JSON]
    #[arg(long, value_name = "true|false", value_parser = parse_bool)]
    log_json: Option<bool>,
}

impl StartOptions {
    /// Merges these flags with the environment and the configuration file.
    pub(super) fn config(&self) -> Result<Config, ConfigError> {
        let file = self.config.as_deref().map(Source::from_file).transpose()?.unwrap_or_default();
        let environment = Source::from_environment(std::env::vars_os())?;
        let partial = Partial {
            node: self.node,
            cluster: self.cluster.clone(),
            nodes: None,
            join: self.join.then_some(true),
            data: self.data.clone(),
            cores: self.cores.as_deref().map(number_or_word),
            groups: self.groups,
            replicas: self.replicas,
            pin: self.pin,
            read_leases: self.read_leases,
            log_sync: self.log_sync.clone(),
            on_log_damage: self.on_wal_corruption.clone(),
            segment_bytes: self.segment_bytes,
            log_bytes_max: self.log_bytes_max,
            snapshot_log_bytes: self.snapshot_log_bytes,
            value_bytes_max: self.value_bytes_max,
            memory_bytes_max: self.memory_bytes_max,
            // A password on the command line could be read by every user of the machine.
            password: None,
            client_endpoint: self.client_endpoint.clone(),
            http: self.http,
            log: self.log.clone(),
            log_json: self.log_json,
            // Tables can be set only in the file.
            tls: None,
            client_tls: None,
            limits: None,
            tuning: None,
        };
        let flags = Source {
            standalone: self.standalone,
            zone: self.zone.clone(),
            listen_peer: self.listen_peer,
            listen_client: self.listen_client,
            ..partial.into()
        };
        let flags = flags.with_node_list(self.nodes.as_deref())?;
        Config::merge_for_start(&file, &environment, &flags)
    }
}
