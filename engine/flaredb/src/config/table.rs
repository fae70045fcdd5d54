//! The table of settings, in the order of `--help` and `--check`.
//!
//! A row is `key: Type = default, syntax;` below its help text. It defines the key of the file, the
//! variable, the flag, the line of `--check` and a field of [`Values`], which is an `Option` if the
//! row has no default. Read a setting from the field `values` of [`Config`](super::Config).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use server_common::address::{Address, NodeAddresses};

use super::setting::{REQUIRED, settings};
use super::syntax::{
    address, advertised_address, boolean, cpu_list, duration, node_list, number, number_or_word,
    path, secret, size, switch, table, text, tuning,
};
use super::{ClientTlsEntry, LimitsEntry, NumberOrWord, TlsEntry, VALUE_BYTES_MAX};

const NOT_DIALABLE: &str =
    "expected an address that clients can dial, without a wildcard or port 0";

fn is_dialable(address: &Address) -> bool {
    !address.is_wildcard() && address.port() != 0
}

settings! {
    /// ID of this node, one of those in `nodes`
    node: u64, number("ID").unset(REQUIRED);
    /// Take `node` from the number that ends the host name, plus one: db-0 is node 1
    node_from_hostname: bool = false, boolean();
    /// Cluster name, the same on every node
    cluster: String, text("NAME").unset(REQUIRED);
    /// All nodes, as ID=PEER_HOST:PORT/CLIENT_HOST:PORT,...
    nodes: Vec<NodeAddresses>, node_list().unset(REQUIRED);
    /// HOST:PORT to bind for peers instead of this node's address in `nodes`, which is then only
    /// advertised
    listen_peer: SocketAddr, address();
    /// HOST:PORT to bind for clients instead of this node's address in `nodes`, which is then only
    /// advertised
    listen_client: SocketAddr, address();
    /// Join a running cluster, with no replicas until `flaredb admin` assigns them
    join: bool = false, switch();
    /// Host names of the nodes that may join by themselves, such as `db-{ordinal}.example`; needs
    /// a cluster secret or TLS between nodes
    auto_join: String, text("PATTERN");
    /// Data directory
    data: PathBuf, path("DIR").unset(REQUIRED);
    /// Number of cores, or `auto` for all CPUs available at first start. Another number
    /// rewrites the WALs at startup
    cores: NumberOrWord = NumberOrWord::Word("auto".into()), number_or_word();
    /// Initial number of Raft groups. The same on every node, and fixed at first start; a joining
    /// node learns it from the cluster. `flaredb admin group split` adds groups later
    groups: usize, number("N").unset("2 x cores x nodes");
    /// Replicas per group, capped at the number of nodes
    replicas: usize = 3, number("N").require(|&n| n >= 1, "expected at least 1");
    /// Turn the autopilot on when this node founds a cluster; `flaredb admin autopilot` changes it
    /// later
    initial_autopilot: bool = true, boolean();
    /// Pin each core's thread to a CPU
    pin: bool = true, boolean();
    /// CPUs to run the cores on, in order, such as 4-7 or 0,2,8-11
    cpus: Vec<usize>, cpu_list().unset("all allowed");
    /// Serve linearizable reads from this node's own replicas; assumes bounded clock drift
    read_leases: bool = false, boolean();
    /// WAL sync method: `auto`, `dsync`, `flush` or `blocking`
    log_sync: String = "auto".into(), text("METHOD");
    /// Action on WAL corruption: `fail` to start, `isolate` the affected groups, or `repair` them
    /// from other nodes. A data directory of 0.1.4 or earlier keeps `fail` as its default
    on_wal_corruption: String = "repair".into(), text("ACTION");
    /// Size of a WAL segment file
    segment_bytes: u64 = 64 << 20, size().require(
        |n| (64 << 10..=128 << 20).contains(n) && n % 4096 == 0,
        "expected a multiple of 4096 from 64 KiB to 128 MiB",
    );
    /// Soft limit on WAL size per core; above it, segments are compacted
    log_bytes_max: u64, size().unset("no limit");
    /// Growth of a group's log that triggers a snapshot
    snapshot_log_bytes: u64 = 64 << 20, size().require(|&n| n >= 4096, "expected at least 4096");
    /// Maximum size of a value
    value_bytes_max: usize = 16 << 20,
        size().require(|n| (1024..=VALUE_BYTES_MAX).contains(n), "expected 1 KiB to 64 MiB");
    /// Memory limit for keys and values on this node; above it, writes that may need more memory
    /// are rejected. 0 for no limit
    memory_bytes_max: u64, size().unset("half of the cgroup's limit");
    /// Client password
    password: String, secret()
        .require(|text| !text.is_empty(), "must not be empty; omit it to run without a password");
    /// File that holds the client password; a final newline is ignored
    password_file: PathBuf, path("FILE");
    /// Advertise one endpoint per `node` or per `core`
    client_endpoint: String = "node".into(), text("MODE");
    /// Send clients to the host names in `nodes` instead of IP addresses
    advertise_hostnames: bool = false, boolean();
    /// HOST:PORT for clients without cluster support, where the whole cluster looks like one Redis
    /// server
    standalone: SocketAddr, address();
    /// HOST:PORT at which Sentinel clients reach the standalone port, if not the one that is bound
    advertise_standalone: Address, advertised_address().require(is_dialable, NOT_DIALABLE);
    /// HOST:PORT at which this node acts as a Redis Sentinel; needs `standalone`
    sentinel: SocketAddr, address();
    /// HOST:PORT at which clients reach the Sentinel port, if not the one that is bound
    advertise_sentinel: Address, advertised_address().require(is_dialable, NOT_DIALABLE);
    /// HOST:PORT of the read-only replica that Sentinel clients are told of; needs `standalone`
    sentinel_replica: SocketAddr, address();
    /// HOST:PORT at which clients reach the replica port, if not the one that is bound
    advertise_replica: Address, advertised_address().require(is_dialable, NOT_DIALABLE);
    /// Master name for Sentinel clients
    sentinel_name: String = "mymaster".into(), text("NAME")
        .require(|name| !name.is_empty(), "must not be empty");
    /// Failure domain of this node, such as a rack; the autopilot spreads voters over zones
    zone: String, text("NAME").require(
        |name| (1..=64).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic()),
        "expected 1 to 64 ASCII characters without spaces",
    );
    /// HOST:PORT for health checks, metrics and the status page
    http: SocketAddr, address();
    /// Password for the HTTP port, except for the health checks
    http_password: String, secret()
        .require(|text| !text.is_empty(), "must not be empty; omit it to run without a password");
    /// File that holds the password for the HTTP port; a final newline is ignored
    http_password_file: PathBuf, path("FILE");
    /// Directory for scheduled backups of the whole cluster, which this node then takes
    backup_dir: PathBuf, path("DIR")
        .require(|dir| !dir.as_os_str().is_empty(), "must not be empty; omit it for no backups");
    /// Time between scheduled backups, such as 30m, 6h or 1day
    backup_interval: Duration = Duration::from_secs(24 * 3600),
        duration().require(|time| time.as_secs() >= 1, "expected at least 1s");
    /// Number of scheduled backups to keep
    backup_keep: usize = 7, number("N").require(|&n| n >= 1, "expected at least 1");
    /// Log level (error, warn, info, debug, trace) or a filter such as info,engine=debug
    log: String = "info".into(), text("FILTER");
    /// Write log messages as JSON Lines
    log_json: bool = false, boolean();
    /// File with the secret that authenticates the nodes to each other and encrypts their
    /// connections; `flaredb generate secret` creates one
    cluster_secret_file: PathBuf, path("FILE");
    /// Let anyone who reaches the peer port connect in plaintext, and read and change all data
    insecure_peers: bool = false, boolean();
    /// Also admit known members in plaintext, while [tls] is being turned on node by node
    tls_optional: bool = false, boolean();
    /// TLS between nodes
    tls: TlsEntry, table(|tls| tls.cert.display().to_string());
    /// TLS with clients
    client_tls: ClientTlsEntry, table(|tls| tls.cert.display().to_string());
    /// TLS on the HTTP port
    http_tls: ClientTlsEntry, table(|tls| tls.cert.display().to_string());
    /// Resource limits
    limits: LimitsEntry = LimitsEntry::default(), table(LimitsEntry::describe);
    /// Initial values of `CONFIG SET` parameters
    tuning: BTreeMap<String, i64> = BTreeMap::new(), tuning();
}
