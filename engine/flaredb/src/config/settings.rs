//! The subset of a node's configuration that client connections use.

use std::collections::BTreeMap;

/// Settings of the Redis protocol server.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The client password. Without one, only loopback clients are served.
    pub password: Option<String>,
    /// Maximum size of a value, in bytes.
    pub value_bytes_max: usize,
    /// Memory limit for the keys of all replicas on this node, in bytes. `None` means no limit.
    pub memory_bytes_max: Option<u64>,
    /// Maximum number of connected clients.
    pub clients_max: usize,
    /// Number of Raft groups in the cluster.
    pub groups: usize,
    /// Number of replicas per group.
    pub replicas: usize,
    /// Number of shards on this node.
    pub shards: usize,
    /// Initial values of `CONFIG SET` parameters, by name. The others have their defaults.
    pub tuning: BTreeMap<String, i64>,
}

#[cfg(test)]
impl Settings {
    pub(crate) fn for_tests() -> Self {
        Self {
            password: None,
            value_bytes_max: 1 << 20,
            memory_bytes_max: None,
            clients_max: 10,
            groups: 1,
            replicas: 3,
            shards: 1,
            tuning: BTreeMap::new(),
        }
    }
}
