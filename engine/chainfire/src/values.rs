//! Rejects configuration values that cannot work, before anything is bound or written.

use server_common::address::Address;
use server_common::ports::conflict;
use server_common::{cluster_name, data_dir};

use crate::config::Config;
use crate::node::StartError;

/// Checks the data directory's path, the cluster name and the addresses.
pub(crate) fn check(config: &Config) -> Result<(), StartError> {
    data_dir::check(&config.data).map_err(StartError::Config)?;
    cluster_name::check(&config.cluster, &config.data, config.join).map_err(StartError::Config)?;
    for node in &config.nodes {
        // `Addresses::resolve` compares the host names.
        let Address::Ip(peer) = node.peer else { continue };
        if matches!(node.client, Address::Ip(client) if conflict(peer, client)) {
            let why = "`peer` and `client` of a node use the same port; choose another port";
            return Err(StartError::Config(why));
        }
        let mut others = config.nodes.iter().filter(|other| other.id != node.id);
        let is_specific = peer.port() != 0 && !peer.ip().is_unspecified();
        if is_specific && others.any(|other| [&other.peer, &other.client].contains(&&node.peer)) {
            let why =
                "the `peer` address of a node is also used by another node; give each its own";
            return Err(StartError::Config(why));
        }
    }
    Ok(())
}
