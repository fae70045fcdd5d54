//! The `CLUSTER` file of a data directory, and what a new directory does about a running cluster.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use net::Tls;
use net::identity::{
    AddressFile, IDENTITY_FILE, IdentityState, Survey, await_member, groups_digest,
};
use raft_core::NodeId;

use super::identity;
use crate::api::config::EngineConfig;
use crate::api::error::StartError;

/// Returns the cluster UUID that a data directory stores, if any.
pub(crate) fn uuid_of(data: &Path) -> Option<u128> {
    state_of(data).ok()??.uuid()
}

/// Reads the state of a data directory. Returns `None` if the engine has not initialized it.
pub(super) fn state_of(data: &Path) -> io::Result<Option<IdentityState>> {
    identity::of(data).map(|record| IdentityState::load(data, record.incarnation)).transpose()
}

pub(crate) fn store(data: &Path, state: &IdentityState) -> io::Result<()> {
    wal::small_file::replace(data, IDENTITY_FILE, state.encode().as_bytes())
}

/// Returns the voters of the initial groups, or all nodes if there are no groups.
pub(crate) fn founders(config: &EngineConfig) -> Vec<NodeId> {
    let voters = BTreeSet::from_iter(config.groups.iter().flat_map(|group| &group.replicas));
    let nodes = config.nodes.iter().map(|node| node.id);
    nodes.filter(|node| voters.is_empty() || voters.contains(node)).collect()
}

/// Returns the digest of the groups that a first start creates, or `None` if the node joins.
fn configured_groups(config: &EngineConfig) -> Option<u64> {
    let groups = config.groups.iter().map(|group| (group.id, group.replicas.clone()));
    (!config.join).then(|| groups_digest(config.key_groups, groups))
}

/// Whether a node with this state starts as with [`EngineConfig::join`]. One that found its cluster
/// only after its start, and could keep its groups, does not.
pub(crate) fn joins(state: &IdentityState) -> bool {
    state.joins() && state.groups().is_none()
}

/// Returns the stored state, or that of an empty directory.
pub(crate) fn load(config: &EngineConfig) -> Result<IdentityState, StartError> {
    if identity::of(&config.data).is_some_and(|record| !record.belongs_to(config)) {
        // The start fails, and must not touch the directory.
        return Ok(IdentityState::default());
    }
    let stored = state_of(&config.data)
        .map_err(|error| StartError::Folder { path: config.data.join(IDENTITY_FILE), error })?;
    Ok(stored.unwrap_or_else(|| IdentityState::empty(configured_groups(config))))
}

/// Asks the configured nodes about their cluster. Blocks for up to about two seconds.
pub(crate) fn survey(config: &EngineConfig, tls: Option<&Tls>, is_new: bool) -> Survey {
    let peers = config.nodes.iter().map(|peer| (peer.id, peer.peer_addr));
    Survey::take((config.cluster_id, config.node), peers, tls, is_new)
}

/// Returns this node's configured peer address.
pub(crate) fn own_addr(config: &EngineConfig) -> SocketAddr {
    let own = config.nodes.iter().find(|node| node.id == config.node);
    own.map_or((Ipv4Addr::UNSPECIFIED, 0).into(), |own| own.peer_addr)
}

/// Whether the node would create the configured groups, judging by the listed nodes.
pub(crate) fn is_founding(config: &EngineConfig, stored: IdentityState, survey: &Survey) -> bool {
    let state = survey.apply(stored, config.key_groups);
    stored.is_new() && !config.join && (state.uuid().is_none() || !state.joins())
}

/// Returns whether a new founder must join instead, because an unlisted member of its former
/// cluster calls at `listen`. Fails if it cannot join that, and would commit entries by itself.
pub(crate) fn has_grown(
    config: &EngineConfig,
    (stored, survey): (IdentityState, &Survey),
    listen: SocketAddr,
    tls: Option<&Tls>,
) -> Result<bool, StartError> {
    let state = plan_start(config, stored, survey);
    let commits_alone = !state.is_new();
    // Any other founder is safe without listening, but a later call would cost it a restart.
    let may_be_replaced = state.groups().is_some() && tls.is_some() && survey.is_unanswered();
    if state.uuid().is_some() || !(commits_alone || may_be_replaced) {
        return Ok(false);
    }
    let caller = await_member((config.cluster_id, config.node), listen, tls);
    match caller.filter(|caller| config.nodes.iter().all(|node| node.id != caller.node)) {
        Some(caller) if caller.is_introduced && !stored.is_restored() => Ok(true),
        Some(_) if commits_alone => Err(StartError::Config(
            "the data directory is new, but a running cluster remembers this node; list that \
             cluster's nodes and set `join`, or stop them to found a new cluster",
        )),
        _ => Ok(false),
    }
}

/// Fails if the data directory is a copy of one whose node still runs at another address.
pub(crate) fn check_address(
    config: &EngineConfig,
    tls: Option<&Tls>,
) -> Result<AddressFile, StartError> {
    let address = AddressFile::read(&config.data, own_addr(config));
    if let Some(record) = identity::of(&config.data) {
        address
            .check_former((config.cluster_id, config.node), record.incarnation, tls)
            .map_err(|error| StartError::Folder { path: config.data.clone(), error })?;
    }
    Ok(address)
}

/// Returns the state that a node starts with. If its groups differ from those of `stored`, the
/// directory must be [reset](identity::reset) first. That happens only to a new directory.
pub(crate) fn plan_start(
    config: &EngineConfig,
    stored: IdentityState,
    survey: &Survey,
) -> IdentityState {
    if !stored.is_new() {
        return stored;
    }
    let groups = configured_groups(config);
    let is_reconfigured = stored.groups().is_some() && !stored.joins() && stored.groups() != groups;
    let state = if is_reconfigured { IdentityState::empty(groups) } else { stored };
    let state = survey.apply(state, config.key_groups);
    let is_sole_voter = config.groups.iter().any(|group| group.replicas == [config.node]);
    if state.joins() {
        state.without_groups()
    } else if state.groups().is_some() && (is_sole_voter || config.nodes.len() == 1) {
        state.with_data()
    } else {
        state
    }
}
