//! The serialized form of [`Config`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use engine::Address;
use flaredb_settings::values::any_format::{boolean, millis, number, size};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{Config, Tls};
use crate::placement::Placement;

/// Has all addresses in `hosts`.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Config", rename = "Config", default = "incomplete", deny_unknown_fields)]
struct Fields {
    #[serde(deserialize_with = "number")]
    node: u64,
    data: PathBuf,
    #[serde(skip)]
    nodes: BTreeMap<u64, SocketAddr>,
    #[serde(rename = "nodes", deserialize_with = "addresses")]
    hosts: BTreeMap<u64, Address>,
    auto_join: Option<String>,
    cluster: String,
    #[serde(deserialize_with = "boolean")]
    join: bool,
    listen: Option<SocketAddr>,
    zone: Option<String>,
    #[serde(deserialize_with = "number")]
    replicas: usize,
    #[serde(deserialize_with = "number")]
    cores: usize,
    #[serde(deserialize_with = "boolean")]
    pin: bool,
    #[serde(deserialize_with = "size")]
    cache_bytes: u64,
    #[serde(deserialize_with = "boolean")]
    trim_heap: bool,
    #[serde(deserialize_with = "boolean")]
    auto_repair: bool,
    #[serde(deserialize_with = "millis")]
    scrub_interval_ms: u64,
    #[serde(deserialize_with = "boolean")]
    read_leases: bool,
    #[serde(deserialize_with = "millis")]
    election_timeout_ms: u64,
    #[serde(deserialize_with = "millis")]
    request_timeout_ms: u64,
    #[serde(deserialize_with = "millis")]
    retention_ms: u64,
    #[serde(deserialize_with = "millis")]
    admin_timeout_ms: u64,
    placement: Placement,
    tls: Option<Tls>,
    cluster_secret_file: Option<PathBuf>,
    #[serde(deserialize_with = "boolean")]
    insecure_peers: bool,
}

/// Returns the defaults, with invalid values for the required settings.
fn incomplete() -> Config {
    Config::new(0, "", [])
}

impl Serialize for Config {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Fields::serialize(&Self { hosts: self.listed(), ..self.clone() }, serializer)
    }
}

impl<'de> Deserialize<'de> for Config {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut config = Fields::deserialize(deserializer)?;
        for (id, address) in std::mem::take(&mut config.hosts) {
            match address {
                Address::Ip(address) => _ = config.nodes.insert(id, address),
                name => _ = config.hosts.insert(id, name),
            }
        }
        Ok(config)
    }
}

/// Some formats have only text as keys, and only their own deserializers convert it.
#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(transparent)]
struct Id(#[serde(deserialize_with = "number")] u64);

fn addresses<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<u64, Address>, D::Error> {
    let rule = "`nodes` is a table with a host and a port for each ID";
    let by_id = BTreeMap::<Id, Address>::deserialize(from);
    let by_id = by_id.map_err(|error| de::Error::custom(format!("{rule}: {error}")))?;
    Ok(by_id.into_iter().map(|(Id(id), address)| (id, address)).collect())
}
