//! The settings of a node.

mod fields;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use engine::{Address, ClusterSecret, EngineConfig, GroupSpec, NodeId, NodeSpec, TlsFiles};
use flaredb_settings::ordinal::address_of;
use serde::{Deserialize, Serialize};

use super::error::StartError;
use crate::bounds::{FIRST_RANGE, HOME};
use crate::placement::Placement;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// The settings of a [`Node`](crate::Node). Start from [`Config::new`], or deserialize it: `node`,
/// `data` and `nodes` are required, and unknown keys are refused. A size or a time may have a unit,
/// as in `"256MiB"` and `"5s"`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The ID of this node, from 1.
    pub node: u64,
    /// The data directory, which is created if it is missing.
    pub data: PathBuf,
    /// The peer address of each node, including this one. It must be equal on all nodes that found
    /// a cluster. Nodes that are added later need not be listed on the others. A node may
    /// return at another address, also all at once.
    pub nodes: BTreeMap<u64, SocketAddr>,
    /// Like `nodes`, for those that are known by host names. A name is looked up again while its
    /// node is disconnected. In serialized settings, both are in the table `nodes`.
    pub hosts: BTreeMap<u64, Address>,
    /// The host names of further nodes, with `{ordinal}` for the ID minus one, as in
    /// `db-{ordinal}.example`. Such a node is not listed, has the peer port of the lowest listed
    /// ID, and joins by itself. It needs `cluster_secret_file` or `tls`, which admit it.
    pub auto_join: Option<String>,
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
    /// Mutual TLS between the nodes, in place of `cluster_secret_file`.
    pub tls: Option<Tls>,
    /// A file with a random line of at least 32 characters, the same on all nodes, which
    /// authenticates them to each other and encrypts their connections. A peer port beyond loopback
    /// needs this or `tls`. Nodes connect if they share any line, so a second allows a rotation.
    pub cluster_secret_file: Option<PathBuf>,
    /// Lets anyone who reaches the peer port connect in plaintext, and so read and change all data.
    /// Default: `false`.
    pub insecure_peers: bool,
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
            hosts: BTreeMap::new(),
            auto_join: None,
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
            cluster_secret_file: None,
            insecure_peers: false,
        }
    }

    /// Returns the peer address of a node that is listed, or that can join by `auto_join`.
    #[must_use]
    pub fn address_of(&self, node: u64) -> Option<Address> {
        let mut listed = self.listed();
        let port = listed.values().next()?.port();
        listed.remove(&node).or_else(|| address_of(self.auto_join.as_ref()?, node, port))
    }

    fn listed(&self) -> BTreeMap<u64, Address> {
        let by_ip = self.nodes.iter().map(|(id, address)| (*id, Address::Ip(*address)));
        by_ip.chain(self.hosts.clone()).collect()
    }

    /// Returns the listed nodes and this one.
    pub(super) fn addresses(&self) -> BTreeMap<u64, Address> {
        let mut all = self.listed();
        all.extend(self.address_of(self.node).map(|own| (self.node, own)));
        all
    }

    pub(super) fn joins(&self) -> bool {
        self.join || !self.listed().contains_key(&self.node)
    }

    /// Checks the settings, as every start does.
    ///
    /// # Errors
    /// [`StartError::Config`], which names the first invalid one.
    pub fn validate(&self) -> Result<(), StartError> {
        self.check_nodes().and_then(|()| self.check_values()).map_err(StartError::Config)
    }

    /// Reads `cluster_secret_file`, as every start does.
    ///
    /// # Errors
    /// [`StartError::Config`], if the file is unreadable or has no valid secret.
    pub fn read_cluster_secret(&self) -> Result<Option<ClusterSecret>, StartError> {
        let secret = self.cluster_secret_file.as_deref().map(ClusterSecret::from_file).transpose();
        secret.map_err(|error| {
            let remedy = "Every node needs a copy of the same file";
            StartError::Config(format!("`cluster_secret_file`: {error}. {remedy}"))
        })
    }

    fn check_nodes(&self) -> Result<(), String> {
        if self.node == 0 {
            return Err("`node` is missing or 0; set it to this node's ID, from 1".into());
        }
        if let Some(pattern) = &self.auto_join {
            if address_of(pattern, 1, 1).is_none() {
                return Err("`auto_join` must be a host name with {ordinal}, and no port".into());
            }
            if self.insecure_peers || self.tls.is_none() && self.cluster_secret_file.is_none() {
                let remedy = "set `cluster_secret_file` or `tls`, without `insecure_peers`";
                return Err(format!("`auto_join` must authenticate new nodes; {remedy}"));
            }
        }
        if self.tls.is_some() && self.cluster_secret_file.is_some() {
            let cause = "`cluster_secret_file` and `tls` each protect the peer port; remove one";
            return Err(cause.into());
        }
        if let Some(id) = self.hosts.keys().find(|id| self.nodes.contains_key(id)) {
            return Err(format!("`nodes` and `hosts` both have node {id}; remove one"));
        }
        let nodes = self.addresses();
        if !nodes.contains_key(&self.node) {
            return Err(format!("`nodes` lacks this node; add the address of node {}", self.node));
        }
        let has_peers = nodes.len() > 1;
        if self.join && !has_peers {
            return Err("`join` is set, but `nodes` has no other node; list the cluster's".into());
        }
        let mut owners = BTreeMap::new();
        for (&id, address) in &nodes {
            if id == 0 {
                return Err("`nodes` has the ID 0; number the nodes from 1".into());
            }
            if let Some(other) = owners.insert(address.to_string(), id) {
                return Err(format!("`nodes` {other} and {id} share {address}; change one"));
            }
            if has_peers && (address.is_wildcard() || address.port() == 0) {
                return Err(format!(
                    "`nodes` has {address} for node {id}, which its peers cannot dial; give a \
                     host and a port, and put a wildcard into `listen`"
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
        let nodes = self.addresses().iter().map(|(id, it)| node_spec(*id, it.literal())).collect();
        let defaults = EngineConfig::new(NodeId(self.node), nodes, &self.data);
        let voters = Vec::from_iter(self.listed().into_keys().map(NodeId).take(self.replicas));
        let election_timeout_ticks = self.election_timeout_ms / defaults.tick.as_millis() as u64;
        let files = |Tls { cert, key, ca, domain }| TlsFiles { cert, key, ca, domain };
        EngineConfig {
            cluster_id: crc32c::crc32c(self.cluster.as_bytes()).into(),
            read_leases: self.read_leases,
            groups: [HOME, FIRST_RANGE].map(|id| GroupSpec { id, replicas: voters.clone() }).into(),
            join: self.joins(),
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
            // `auto_repair` decides it.
            bootstrap_with_majority: true,
            insecure_peers: self.insecure_peers,
            ..defaults
        }
    }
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
            ("nodes", json!({"1": "localhost"})),
            ("nodes", json!({"one": "localhost:1"})),
            ("join", json!(true)),
            ("auto_join", json!("db-{ordinal}")),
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
    fn settings_take_units_and_names_however_they_are_deserialized() {
        #[derive(Deserialize)]
        struct Program {
            #[serde(flatten)]
            config: Config,
            port: u16,
        }
        let text = "node = '2'\ndata = 'd'\ncache_bytes = '64MiB'\nrequest_timeout_ms = '5s'\n\
                    nodes = { 1 = '10.0.0.1:7', 2 = 'DB-1.example:7' }\n\
                    placement = { split_bytes = '1GB', grace_ms = '2m' }";
        let flattened: Program = toml::from_str(&format!("{text}\nport = 9")).unwrap();
        let direct: Config = toml::from_str(text).unwrap();
        assert_eq!(flattened.port, 9);
        for config in [
            flattened.config,
            toml::from_str::<toml::Value>(text).unwrap().try_into().unwrap(),
            toml::from_str(&toml::to_string(&direct).unwrap()).unwrap(),
            postcard::from_bytes(&postcard::to_stdvec(&direct).unwrap()).unwrap(),
            direct,
        ] {
            config.validate().unwrap();
            let Config { node, cache_bytes, request_timeout_ms, placement, .. } = &config;
            assert_eq!((*node, *cache_bytes, *request_timeout_ms), (2, 64 << 20, 5000));
            assert_eq!((placement.split_bytes, placement.grace_ms), (1 << 30, 120_000));
            assert_eq!(config.nodes, [(1, "10.0.0.1:7".parse().unwrap())].into());
            assert_eq!(config.hosts, [(2, "db-1.example:7".parse().unwrap())].into());
        }
    }

    #[test]
    fn an_unlisted_node_joins_at_the_address_of_the_pattern() {
        let mut config = parse("nodes", json!({"1": "db-0:7", "2": "db-1:8"})).unwrap();
        (config.node, config.tls) = (5, Some(Tls::default()));
        assert!(config.validate().is_err());
        config.auto_join = Some("db-{ordinal}".to_owned());
        config.validate().unwrap();
        assert_eq!(config.address_of(5), "db-4:7".parse().ok());
        let engine = config.engine_config(0);
        assert!(engine.join && engine.groups[0].replicas == [NodeId(1), NodeId(2)]);
        config.cluster_secret_file = Some("secret".into());
        assert!(config.validate().unwrap_err().to_string().contains("remove one"));
        config.tls = None;
        config.validate().unwrap();
        config.insecure_peers = true;
        assert!(config.validate().is_err());
    }

    #[test]
    fn the_cluster_id_of_a_name_is_stable() {
        let engine = parse("cluster", json!("123456789")).unwrap().engine_config(0);
        assert_eq!(engine.cluster_id, 0xe306_9283);
    }
}
