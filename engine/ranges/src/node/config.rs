//! The settings of a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use engine::{EngineConfig, GroupSpec, NodeId, NodeSpec, TlsFiles};
use serde::{Deserialize, Deserializer, Serialize, de};

use super::error::StartError;
use crate::bounds::{FIRST_RANGE, HOME};
use crate::placement::Placement;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// The settings of a [`Node`](crate::Node). Start from [`Config::new`], or deserialize it: `node`,
/// `data` and `nodes` are required, and unknown keys are refused.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default = "Config::incomplete", deny_unknown_fields)]
#[non_exhaustive]
pub struct Config {
    /// The ID of this node, from 1.
    pub node: u64,
    /// The data directory, which is created if it is missing.
    pub data: PathBuf,
    /// The peer address of each node, including this one. It must be equal on all nodes that found
    /// a cluster. Nodes that are added later need not be listed on the others. Host names are not
    /// supported.
    #[serde(deserialize_with = "deserialize_nodes")]
    pub nodes: BTreeMap<u64, SocketAddr>,
    /// The name of the cluster, which can never change. Default: `ranges`.
    pub cluster: String,
    /// Starts without replicas, for [`Admin::add_node`](crate::Admin::add_node). Default: `false`.
    pub join: bool,
    /// The address to bind, if it is not this node's in `nodes`.
    pub listen: Option<SocketAddr>,
    /// The node's failure domain. The voters of a range are spread over the zones.
    pub zone: Option<String>,
    /// The voters of each range, as far as there are nodes. Equal on all nodes. Default: 3.
    pub replicas: usize,
    /// The number of shards, which run Raft and route requests. The service and the database run on
    /// other threads. Default: half of the CPUs, from 1 to 4.
    pub cores: usize,
    /// Pins each shard to a CPU. Default: `false`.
    pub pin: bool,
    /// The cache of the default database, in bytes. Default: 256 MiB.
    pub cache_bytes: u64,
    /// Has glibc return freed memory to the kernel while the process exceeds `cache_bytes` and
    /// grows. Each `malloc_trim` walks the heap of the whole program, and stalls its allocations
    /// meanwhile. Default: `false`.
    pub trim_heap: bool,
    /// Rebuilds corrupt and lost replicas from the other nodes. A node on an empty directory then
    /// votes only after it has reached every other node, unless it joins. Default: `true`.
    pub auto_repair: bool,
    /// The time in which the node reads all its rows once, to find corruption. Zero turns that
    /// off. Default: one day.
    pub scrub_interval_ms: u64,
    /// Serves reads and scans from this node's replicas. They stay linearizable as long as no
    /// node's clock runs twice as fast as another's, which a paused virtual machine can violate;
    /// see `docs/engine/READS.md`. Default: `false`.
    pub read_leases: bool,
    /// The time without a leader after which a replica may campaign. Default: 800.
    pub election_timeout_ms: u64,
    /// The time for which a [`Client`](crate::Client) retries a request. Default: 30,000.
    pub request_timeout_ms: u64,
    /// The time for which the reply to a write is kept, to recognize a repetition. It must exceed
    /// the request timeout by more than the nodes' clocks differ. Default: 600,000.
    pub retention_ms: u64,
    /// The time without progress after which an [`Admin`](crate::Admin) fails. Default: 60,000.
    pub admin_timeout_ms: u64,
    /// The settings with which a new cluster starts. Change those of a running one with
    /// [`Admin::set_placement`](crate::Admin::set_placement).
    pub placement: Placement,
    /// Mutual TLS between the nodes. Default: plaintext, without authentication.
    pub tls: Option<Tls>,
}

/// The PEM files for TLS between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Tls {
    /// This node's certificate chain, leaf first.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The cluster's certificate authorities.
    pub ca: PathBuf,
    /// Node 3 must present a certificate for `node-3.<domain>`.
    pub domain: String,
}

impl Config {
    /// Returns the default settings for one of `nodes`.
    #[must_use]
    pub fn new(
        node: u64,
        data: impl Into<PathBuf>,
        nodes: impl IntoIterator<Item = (u64, SocketAddr)>,
    ) -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            node,
            data: data.into(),
            nodes: nodes.into_iter().collect(),
            cluster: "ranges".to_owned(),
            join: false,
            listen: None,
            zone: None,
            replicas: 3,
            cores: (cpus / 2).clamp(1, 4),
            pin: false,
            cache_bytes: 256 << 20,
            trim_heap: false,
            auto_repair: true,
            scrub_interval_ms: DAY_MS,
            read_leases: false,
            election_timeout_ms: 800,
            request_timeout_ms: 30_000,
            retention_ms: 600_000,
            admin_timeout_ms: 60_000,
            placement: Placement::default(),
            tls: None,
        }
    }

    /// Returns the defaults, with invalid values for the required settings.
    fn incomplete() -> Self {
        Self::new(0, "", [])
    }

    /// Checks the settings, as every start does.
    ///
    /// # Errors
    /// [`StartError::Config`], which names the first invalid one.
    pub fn validate(&self) -> Result<(), StartError> {
        self.check_nodes().and_then(|()| self.check_values()).map_err(StartError::Config)
    }

    fn check_nodes(&self) -> Result<(), String> {
        if self.node == 0 {
            return Err("`node` is missing or 0; set it to this node's ID, from 1".into());
        }
        if !self.nodes.contains_key(&self.node) {
            return Err(format!("`nodes` lacks this node; add the address of node {}", self.node));
        }
        let has_peers = self.nodes.len() > 1;
        if self.join && !has_peers {
            return Err("`join` is set, but `nodes` has no other node; list the cluster's".into());
        }
        let mut owners = BTreeMap::new();
        for (&id, address) in &self.nodes {
            if id == 0 {
                return Err("`nodes` has the ID 0; number the nodes from 1".into());
            }
            if let Some(other) = owners.insert(address, id) {
                return Err(format!("`nodes` {other} and {id} share {address}; change one"));
            }
            if has_peers && (address.ip().is_unspecified() || address.port() == 0) {
                return Err(format!(
                    "`nodes` has {address} for node {id}, which its peers cannot dial; give an \
                     IP address and a port, and put a wildcard into `listen`"
                ));
            }
        }
        Ok(())
    }

    fn check_values(&self) -> Result<(), String> {
        for (name, is_empty) in [
            ("data", self.data.as_os_str().is_empty()),
            ("cluster", self.cluster.is_empty()),
            ("zone", self.zone.as_deref() == Some("")),
        ] {
            if is_empty {
                return Err(format!("`{name}` is empty; give it a value"));
            }
        }
        for (name, value, min, max) in [
            ("replicas", self.replicas as u64, 1, 7),
            ("cores", self.cores as u64, 1, 1024),
            ("cache_bytes", self.cache_bytes, 1 << 20, 1 << 44),
            ("election_timeout_ms", self.election_timeout_ms, 100, 60_000),
            ("request_timeout_ms", self.request_timeout_ms, 1, DAY_MS),
            ("retention_ms", self.retention_ms, self.request_timeout_ms, 365 * DAY_MS),
            ("scrub_interval_ms", self.scrub_interval_ms, 0, 365 * DAY_MS),
            ("admin_timeout_ms", self.admin_timeout_ms, 1, DAY_MS),
        ] {
            if !(min..=max).contains(&value) {
                return Err(format!("`{name}` is {value}; expected {min} to {max}"));
            }
        }
        self.placement.validate().map_err(|cause| format!("`placement`: {cause}"))
    }

    pub(super) fn engine_config(&self, command_version: u8) -> EngineConfig {
        let nodes = self.nodes.iter().map(|(id, address)| node_spec(*id, *address)).collect();
        let defaults = EngineConfig::new(NodeId(self.node), nodes, &self.data);
        let voters = Vec::from_iter(self.nodes.keys().copied().map(NodeId).take(self.replicas));
        let election_timeout_ticks = self.election_timeout_ms / defaults.tick.as_millis() as u64;
        let files = |Tls { cert, key, ca, domain }| TlsFiles { cert, key, ca, domain };
        EngineConfig {
            cluster_id: crc32c::crc32c(self.cluster.as_bytes()).into(),
            read_leases: self.read_leases,
            groups: [HOME, FIRST_RANGE].map(|id| GroupSpec { id, replicas: voters.clone() }).into(),
            join: self.join,
            shards: self.cores,
            pin: self.pin,
            election_timeout_ticks,
            heartbeat_interval_ticks: election_timeout_ticks
                .saturating_mul(defaults.heartbeat_interval_ticks)
                / defaults.election_timeout_ticks,
            // This also bounds the pause of a cut, which distant nodes need to be longer.
            leaderless_wait: Duration::from_millis(self.election_timeout_ms)
                .max(defaults.leaderless_wait),
            command_version,
            tls: self.tls.clone().map(files),
            ..defaults
        }
    }
}

fn deserialize_nodes<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<u64, SocketAddr>, D::Error> {
    let rule = "`nodes` takes an IP address and a port for each ID, and no host names";
    BTreeMap::deserialize(deserializer).map_err(|it| de::Error::custom(format!("{rule}: {it}")))
}

pub(super) fn node_spec(id: u64, peer_addr: SocketAddr) -> NodeSpec {
    NodeSpec { id: NodeId(id), peer_addr, client_addr: None }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(key: &str, value: Value) -> Result<Config, String> {
        let mut settings = json!({"node": 1, "data": "d", "nodes": {"1": "127.0.0.1:1"}});
        settings[key] = value;
        let config: Config = serde_json::from_value(settings).map_err(|it| it.to_string())?;
        config.validate().map(|()| config).map_err(|it| it.to_string())
    }

    #[test]
    fn an_error_names_the_invalid_setting() {
        for (key, value) in [
            ("node", json!(0)),
            ("nodes", json!({"2": "127.0.0.1:1"})),
            ("nodes", json!({"1": "127.0.0.1:1", "2": "127.0.0.1:1"})),
            ("nodes", json!({"1": "0.0.0.0:1", "2": "127.0.0.1:2"})),
            ("nodes", json!({"1": "localhost:1"})),
            ("join", json!(true)),
            ("data", json!("")),
            ("replicas", json!(0)),
            ("retention_ms", json!(5)),
            ("placement", json!({"tolerance_percent": 0})),
            ("unknown", json!(1)),
        ] {
            let error = parse(key, value).unwrap_err();
            assert!(error.contains(&format!("`{key}`")), "{key}: {error}");
        }
        assert!(parse("placement", json!({"split": 1})).unwrap_err().contains("`split`"));
    }

    #[test]
    fn the_cluster_id_of_a_name_is_stable() {
        let engine = parse("cluster", json!("123456789")).unwrap().engine_config(0);
        assert_eq!(engine.cluster_id, 0xe306_9283);
    }
}
