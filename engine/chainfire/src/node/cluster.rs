//! Connects the node's [`ClusterIdentity`] to its data directory and its record of incarnations.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use net::identity::{
    AUTHENTICATED_FILE, Agent, ClusterIdentity, History, IDENTITY_FILE, IdentityState, Record,
    RunStatus, Settings, Survey, await_member, groups_digest,
};
use raft_core::NodeId;

use super::config::NodeConfig;
use super::error::StartError;
use super::identity::{self, Identity};
use super::incarnations::Incarnations;
use super::options::NodeOptions;
use super::transport::own_hello;

const REMEDY_FOR_ALL: &str = "Only they can confirm that the directory does not replace a lost \
    one. If it does, set `join`. To create a cluster without them, start each of the others once \
    with --bootstrap-with-majority (in a program, `NodeOptions::bootstrap_with_majority`)";
const REMEDY_FOR_MAJORITY: &str =
    "A majority of them is enough. To join a running cluster, set `join`";
/// Debian gives a machine's own name this address, at which a copy on a namesake finds itself.
/// `server-common` has the same rule, but `NodeOptions::host_names` also works without that crate.
const DEBIAN_HOST_IP: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// Copies of the event loop's state, for the handshakes and for the thread that polls the peers.
#[derive(Default)]
struct Shared {
    incarnations: Mutex<Incarnations>,
    /// As `host:port`.
    addresses: Mutex<BTreeMap<NodeId, Vec<String>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl History for Shared {
    fn seen(&self, peer: NodeId) -> u64 {
        lock(&self.incarnations).seen(peer)
    }

    fn status(&self, incarnation: u64) -> RunStatus {
        lock(&self.incarnations).status(incarnation)
    }
}

/// Returns the cluster UUID that a data directory stores, if any.
pub(super) fn uuid_of(data: &Path) -> Option<u128> {
    IdentityState::load(data, 0).ok()?.uuid()
}

/// Reads the state of the data directory, whose last run was `previous`, and asks the members about
/// their cluster. A sole member listens at `listen` instead. Blocks for up to about two seconds.
pub(super) fn survey(
    config: &NodeConfig,
    listen: SocketAddr,
    previous: Option<u64>,
) -> Result<(IdentityState, Survey), StartError> {
    let stored = previous.map(|previous| IdentityState::load(&config.data, previous)).transpose();
    let stored = stored.map_err(|error| StartError::Folder { path: config.data.clone(), error })?;
    let group = (config.group, config.members.keys().copied().collect());
    let groups = (!config.join).then(|| groups_digest(0, [group]));
    // A new directory has an empty log, so the configuration still names its voters.
    let is_current = |state: &IdentityState| {
        !state.is_new() || state.joins() || state.is_restored() || state.groups() == groups
    };
    let mut state = stored.filter(is_current).unwrap_or(IdentityState::empty(groups));
    if state.is_new() && config.members.len() == 1 && !config.join {
        if await_member((config.cluster_id, config.node), listen, config.tls.as_ref()).is_some() {
            return Err(StartError::Config(
                "the data directory is new, but a running cluster remembers this member; list \
                 that cluster's members and set `join`, or stop them to start a new or restored \
                 cluster",
            ));
        }
        state = state.with_data();
    }
    let peers = config.members.iter().map(|(member, address)| (*member, *address));
    let survey =
        Survey::take((config.cluster_id, config.node), peers, config.tls.as_ref(), state.is_new());
    Ok((survey.apply(state, 0), survey))
}

/// The cluster identity of a running node.
pub(super) struct Cluster {
    identity: ClusterIdentity,
    shared: Arc<Shared>,
    voters: Vec<NodeId>,
    needs_all_founders: bool,
    _agent: Option<Agent>,
}

impl Cluster {
    /// Stores `state` if it has changed or is new. Call [`Self::set_incarnations`] next.
    pub(super) fn open(
        config: &NodeConfig,
        identity: &Identity,
        state: IdentityState,
        options: &NodeOptions,
    ) -> io::Result<Self> {
        let has_name = options.host_names.contains_key(&config.node);
        // A restore is the operator's decision to start anew, and allows an empty minority.
        let needs_all_founders = !options.bootstrap_with_majority && !state.is_restored();
        if state.is_new() || IdentityState::load(&config.data, 0)? != state {
            store(&config.data, &state.in_run(identity.incarnation))?;
        }
        let shared = Arc::new(Shared::default());
        let founders = config.members.keys().copied().collect();
        let settings = Settings::new(own_hello(identity), identity::random()?, founders);
        let has_peer_port = config.address().is_ok_and(|address| address.port() != 0);
        let settings = settings
            .needs_all_founders(needs_all_founders)
            .checks_addresses(true)
            .has_peer_port(has_peer_port || has_name);
        let settings = settings.with_tls(config.tls.as_ref(), &config.data)?;
        let identity = ClusterIdentity::new(settings, state, shared.clone());
        Ok(Self { identity, shared, voters: Vec::new(), needs_all_founders, _agent: None })
    }

    /// Starts the thread that finds the UUID and polls addresses. `name` is this member's host
    /// name. Call [`Self::set_members`] first.
    pub(super) fn start_agent(
        &mut self,
        config: &NodeConfig,
        name: Option<String>,
    ) -> io::Result<()> {
        let (shared, data, own) = (Arc::clone(&self.shared), config.data.clone(), config.node);
        let has_name = name.is_some();
        let own_address = name.or_else(|| Some(config.address().ok()?.to_string()));
        let addresses = move |node| {
            let names = match node == own {
                true => Vec::from_iter(own_address.clone()),
                false => lock(&shared.addresses).get(&node).cloned().unwrap_or_default(),
            };
            let resolved = names.iter().filter_map(|name| name.to_socket_addrs().ok()).flatten();
            let is_own_name = node == own && has_name;
            let reachable = resolved.filter(|addr| !(is_own_name && addr.ip() == DEBIAN_HOST_IP));
            Vec::from_iter(std::collections::BTreeSet::from_iter(reachable))
        };
        let store = move |record: Record<'_>| match record {
            Record::State(state) => store(&data, state),
            Record::Peers(peers) => {
                wal::small_file::replace(&data, AUTHENTICATED_FILE, peers.encode().as_bytes())
            }
        };
        let remedy = if self.needs_all_founders { REMEDY_FOR_ALL } else { REMEDY_FOR_MAJORITY };
        let agent =
            Agent::start(self.identity.clone(), config.tls.clone(), addresses, store, remedy);
        self._agent = Some(agent?);
        Ok(())
    }

    pub(super) fn identity(&self) -> &ClusterIdentity {
        &self.identity
    }

    pub(super) fn set_incarnations(&self, incarnations: &Incarnations) {
        lock(&self.shared.incarnations).clone_from(incarnations);
    }

    /// Sets the voters, which choose the UUID, and the addresses of all peers.
    pub(super) fn set_members(
        &mut self,
        voters: Vec<NodeId>,
        addresses: BTreeMap<NodeId, Vec<String>>,
    ) {
        *lock(&self.shared.addresses) = addresses;
        if voters != self.voters {
            self.identity.set_members(voters.iter().copied());
            self.voters = voters;
        }
    }
}

pub(super) fn store(data: &Path, state: &IdentityState) -> io::Result<()> {
    wal::small_file::replace(data, IDENTITY_FILE, state.encode().as_bytes())
}

/// Returns the identity of a member of a cluster that has the same UUID in every test.
#[cfg(test)]
pub(super) fn founded(identity: &Identity) -> ClusterIdentity {
    let settings = Settings::new(own_hello(identity), 1, Vec::new());
    let alone = ClusterIdentity::new(settings, <_>::default(), Arc::new(Shared::default()));
    alone.set_members([identity.node]);
    alone.stored(alone.advance(<_>::default()).unwrap(), <_>::default());
    alone
}
