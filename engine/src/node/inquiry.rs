//! Asks a running cluster for its number of key groups, before this node starts.

use std::io;

use net::{Hello, TlsFiles};

use crate::api::config::EngineConfig;

/// Asks the other nodes in `config` for their [`EngineConfig::key_groups`] and returns the first
/// nonzero answer. Blocks for up to a few seconds per node.
///
/// Call it before starting a node that joins with an empty data directory. It uses the peer ports,
/// with [`EngineConfig::tls`] if that is set.
///
/// # Errors
/// Fails if the TLS files are unusable or no node answers. The message gives each node's cause.
pub fn ask_key_groups(config: &EngineConfig) -> io::Result<u32> {
    let tls = config.tls.as_ref().map(TlsFiles::load).transpose().map_err(io::Error::other)?;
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
