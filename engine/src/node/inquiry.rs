//! Asks the configured nodes about their cluster, before this node starts.

use std::io;

use net::{Hello, Tls};

use crate::api::config::EngineConfig;
use crate::io::cluster;

/// Whether a starting node would join a running cluster. Returned by [`find_cluster`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterDiscovery {
    joins: bool,
    key_groups: Option<u32>,
}

impl ClusterDiscovery {
    /// Returns whether the node starts as with [`EngineConfig::join`], because it has found a
    /// running cluster on an empty data directory, now or at an earlier start.
    #[must_use]
    pub fn joins(&self) -> bool {
        self.joins
    }

    /// Returns the [`EngineConfig::key_groups`] of the running cluster, if one was found now and
    /// its count is not zero. Later starts read the count with [`crate::key_groups_of`].
    #[must_use]
    pub fn key_groups(&self) -> Option<u32> {
        self.key_groups
    }
}

/// Looks for a running cluster among the nodes in `config`, unless the data directory already
/// belongs to one. Blocks for up to about two seconds, and changes nothing.
///
/// Every start does the same. Call this first only if the configuration depends on the result, for
/// example because its number of key groups is derived from the number of nodes.
///
/// # Errors
/// Fails if the TLS files or the data directory are unreadable.
pub fn find_cluster(config: &EngineConfig) -> io::Result<ClusterDiscovery> {
    let stored = cluster::load(config).map_err(io::Error::other)?;
    if !stored.is_new() {
        return Ok(ClusterDiscovery { joins: cluster::joins(&stored), key_groups: None });
    }
    let survey = cluster::survey(config, load_tls(config)?.as_ref(), true);
    let joins = cluster::joins(&cluster::plan_start(config, stored, &survey));
    Ok(ClusterDiscovery { joins, key_groups: survey.key_groups() })
}

/// Asks the other nodes in `config` for their [`EngineConfig::key_groups`]. Nodes that are not part
/// of a cluster yet count only if no other answers. Blocks for up to a few seconds per node.
///
/// Call it before starting a node that joins with an empty data directory. It uses the peer ports,
/// with [`EngineConfig::cluster_secret`] or [`EngineConfig::tls`] if one is set.
///
/// # Errors
/// Fails if the TLS files are unusable or no node answers. The message gives each node's cause.
pub fn ask_key_groups(config: &EngineConfig) -> io::Result<u32> {
    let tls = load_tls(config)?;
    let survey = cluster::survey(config, tls.as_ref(), true);
    if let Some(count) = survey.key_groups().or_else(|| survey.any_key_groups()) {
        return Ok(count);
    }
    let inquiry = Hello::inquiry(config.cluster_id, config.node);
    let mut causes = Vec::new();
    for peer in config.nodes.iter().filter(|peer| peer.id != config.node) {
        let cause = match net::inquire(&inquiry, peer.id, peer.peer_addr, tls.as_ref()) {
            Ok((hello, _)) if hello.key_groups > 0 => return Ok(hello.key_groups),
            Ok(_) => "it has no group count".to_owned(),
            Err(error) => error.to_string(),
        };
        causes.push(format!("node {} at {}: {cause}", peer.id, peer.peer_addr));
    }
    if causes.is_empty() {
        causes.push("no other node is configured".to_owned());
    }
    Err(io::Error::other(causes.join("; ")))
}

fn load_tls(config: &EngineConfig) -> io::Result<Option<Tls>> {
    config.peer_tls(false).map_err(io::Error::other)
}
