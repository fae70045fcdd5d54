//! Connects a node's [`ClusterIdentity`] to its data directory and its view.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use net::identity::{AUTHENTICATED_FILE, Agent, ClusterIdentity, IdentityState, Record, Settings};
use net::{Hello, Tls};

use super::listeners::Listeners;
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::api::view::NodeView;
use crate::host::repair::NodeRepair;
use crate::io::{cluster, identity};

/// Returns the addresses that a node's configuration gives for its own peer port.
pub(super) type OwnAddrs = Box<dyn Fn() -> Vec<SocketAddr> + Send + Sync>;

/// Creates the identity that the shards share. `own` is the hello of shard 0.
pub(super) fn open(
    config: &EngineConfig,
    own: Hello,
    state: IdentityState,
    repair: &NodeRepair,
    listeners: &Listeners,
    tls: Option<&Tls>,
) -> Result<ClusterIdentity, StartError> {
    let failed = |error| StartError::Folder { path: config.data.clone(), error };
    let proposal = identity::random_id().map_err(failed)?;
    let has_replicas = config.groups.iter().any(|group| group.replicas.contains(&config.node));
    let settings = Settings::new(own, proposal, cluster::founders(config))
        .oldest_command_version(config.oldest_command_version)
        .needs_all_founders(repair.is_automatic() || !config.bootstrap_with_majority)
        .accepts_rollback(repair.accepts_rollback())
        .has_initial_replicas(has_replicas)
        .checks_addresses(true)
        .has_peer_port(cluster::own_addr(config).port() != 0)
        .peer_addr(cluster::own_addr(config))
        .is_listening(listeners.peer_addr().is_some());
    let settings = settings.with_tls(tls, &config.data).map_err(failed)?;
    Ok(ClusterIdentity::new(settings, state, repair.history()))
}

/// Starts the thread that finds the cluster UUID and polls addresses. The shards must be running.
pub(super) fn start_agent(
    config: &EngineConfig,
    (cluster_identity, repairs): (ClusterIdentity, bool),
    own_addrs: OwnAddrs,
    tls: Option<Tls>,
    view: Arc<NodeView>,
) -> io::Result<Agent> {
    let listing = Arc::clone(&view);
    let addresses = move |node| {
        // The node table may still hold the former address of this node.
        if node == listing.node() {
            return own_addrs();
        }
        let nodes = listing.nodes();
        let listed = nodes.iter().find(|spec| spec.id == node);
        listed.map(|spec| listing.addrs_of(node, spec.peer_addr)).unwrap_or_default()
    };
    // The thread must not keep the configuration, which lists every group.
    let (data, key_groups) = (config.data.clone(), config.key_groups);
    let store = move |record: Record<'_>| {
        let state = match record {
            Record::State(state) => state,
            Record::Peers(peers) => {
                return wal::small_file::replace(
                    &data,
                    AUTHENTICATED_FILE,
                    peers.encode().as_bytes(),
                );
            }
        };
        if !state.is_new() {
            identity::keep_key_groups(&data, key_groups, true).map_err(io::Error::other)?;
        }
        cluster::store(&data, state)?;
        publish(state, &view);
        Ok(())
    };
    let remedy = match repairs {
        true => {
            "Only they can confirm that the directory does not replace a lost one. If it does, \
             set `join`. To create a cluster without them, start once without automatic repair \
             (in FlareDB, on_wal_corruption = \"fail\")"
        }
        false if !config.bootstrap_with_majority => {
            "Only they can confirm that the directory does not replace a lost one. If it does, \
             set `join`. To create a cluster without them, set `bootstrap_with_majority`"
        }
        false => "A majority of them is enough. To join a running cluster, set `join`",
    };
    Agent::start(cluster_identity, tls, addresses, store, remedy)
}

/// Shows a durable state in the view.
pub(super) fn publish(state: &IdentityState, view: &NodeView) {
    state.uuid().into_iter().for_each(|uuid| view.set_cluster_uuid(uuid));
    if state.needs_restart() {
        tracing::error!(
            "the cluster is running, and has other groups than this node has created from its \
             configuration. They have no data. Restart the node; it then joins the cluster"
        );
        view.shards()[0].failed.set(1);
    }
}
