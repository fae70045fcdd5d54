//! Tells the transport and the cluster identity who the members are, and where to find them.

use net::identity::ClusterIdentity;
use raft_core::ConfState;

use super::Host;
use crate::node::state_machine::{StateMachine, query};

impl<M: StateMachine> Host<M> {
    /// Passes the members' current addresses to the transport.
    pub(super) fn refresh_addresses(&mut self) {
        let ConfState { voters, voters_outgoing, learners, .. } =
            self.replica.core().conf().clone();
        let all = voters.into_iter().chain(voters_outgoing).chain(learners);
        let machine = self.replica.machine();
        for id in all {
            let mut names = Vec::from_iter(self.host_names.get(&id).cloned());
            names.extend(query("host_names", || machine.host_names(id)).unwrap_or_default());
            names.dedup();
            self.io.transport.set_peer_names(id, names);
            // Either address may be stale, so both are tried.
            let stored = query("address", || machine.address(id)).flatten();
            let known = [self.config.members.get(&id).copied(), stored];
            known
                .into_iter()
                .flatten()
                .for_each(|address| self.io.transport.set_peer_address(id, address));
        }
        self.publish_members();
    }

    pub(super) fn publish_members(&mut self) {
        let ConfState { voters, voters_outgoing, learners, .. } = self.replica.core().conf();
        let others = voters_outgoing.iter().filter(|id| !voters.contains(id)).chain(learners);
        self.cluster.identity().set_learners(others.copied().collect());
        // A joining node has no configuration until it is added.
        let voters = match voters.is_empty() {
            true => self.config.members.keys().copied().collect(),
            false => voters.clone(),
        };
        self.cluster.set_members(voters, self.io.transport.addresses());
    }

    /// Keeps a new node out of the elections among empty logs if it has found a running cluster.
    pub(super) fn observe_running_cluster(&mut self) {
        if self.cluster.identity().state().joins() {
            self.replica.observe_history();
        }
    }

    pub(crate) fn cluster_identity(&self) -> ClusterIdentity {
        self.cluster.identity().clone()
    }

    pub(crate) fn peer_tls(&self) -> Option<net::Tls> {
        self.config.tls.clone()
    }
}
