//! The greeting that opens a peer connection, and the durable side of the voting restriction.

use raft_core::{Message, NodeId, Tick};

use super::Host;
use crate::node::identity;
use crate::node::incarnations::Incarnations;
use crate::node::joining::is_election;
use crate::node::rpc::Rpc;
use crate::node::state_files::Wait;
use crate::node::state_machine::StateMachine;

impl<M: StateMachine> Host<M> {
    /// Greets `peer`, if it is connected.
    pub(super) fn greet(&mut self, peer: NodeId) {
        let seen = self.incarnations.seen(peer);
        // The report comes first, so that a new node knows of the history before it may vote.
        self.report_to(peer);
        self.io.transport.send_rpc(peer, &Rpc::Greeting { seen });
    }

    /// Returns whether to drop `message` because its sender may yet show that this node must not
    /// take part in elections.
    pub(super) fn awaits_greeting(&self, from: NodeId, message: &Message) -> bool {
        is_election(message) && !self.greeted.contains(&from)
    }

    pub(super) fn handle_greeting(&mut self, from: NodeId, seen: u64) {
        let is_starting = self.greeted.is_empty();
        self.greeted.insert(from);
        if self.incarnations.is_older_than(seen) && !self.replica.is_log_lost() {
            tracing::error!(
                peer = %from, incarnation = seen,
                "the data directory is an old copy: a peer has seen a later incarnation of this \
                 node; it will not vote until it has caught up"
            );
            self.replica.mark_log_lost();
        }
        // The reply makes the peer overwrite its evidence.
        if self.record_lost_log() {
            // The lost run had a clock that was ahead, and a copy from it accepts all lower
            // incarnations. If this process has met peers before, the other one is its successor.
            if is_starting && seen > self.incarnations.latest() {
                self.update_incarnations(Wait::UntilDurable, |file| {
                    file.record_start(seen.saturating_add(1))
                });
            }
            self.io.transport.send_rpc(from, &Rpc::Incarnation(self.incarnations.latest()));
        }
    }

    pub(super) fn record_incarnation(&mut self, peer: NodeId, incarnation: u64) {
        self.update_incarnations(Wait::Briefly, |file| file.record_seen(peer, incarnation));
    }

    /// Records whether the other voters could rebuild this node.
    pub(super) fn record_redundancy(&mut self) {
        let voters = &self.replica.core().conf().voters;
        let others = voters.iter().filter(|id| **id != self.config.node).count();
        let is_redundant = others > voters.len() / 2;
        // A node that is catching up may have an outdated configuration.
        if !self.replica.is_catching_up() && self.incarnations.is_redundant() != Some(is_redundant)
        {
            // A stale `true` would let a repair discard the last copy.
            let wait = if is_redundant { Wait::Briefly } else { Wait::UntilDurable };
            self.update_incarnations(wait, |file| file.set_redundant(is_redundant));
        }
        self.record_lost_log();
    }

    fn update_incarnations(&mut self, wait: Wait, change: impl FnOnce(&mut Incarnations)) {
        if let Err(error) = self.incarnations.update(&mut self.files, wait, change) {
            tracing::warn!(%error, "failed to update the PEERS file");
        }
        self.cluster.set_incarnations(&self.incarnations);
    }

    /// Makes a lost log known to later starts. Returns `false` if that failed.
    fn record_lost_log(&mut self) -> bool {
        if !self.replica.is_log_lost() || self.identity.log_lost {
            return true;
        }
        let marked = identity::mark_log_lost(&self.config.data, &mut self.identity);
        marked.inspect_err(log_identity_error).is_ok()
    }

    /// Lifts the voting restriction once this node has caught up.
    pub(super) fn check_caught_up(&mut self) {
        if !self.identity.new && self.replica.is_log_lost() {
            self.record_lost_log();
        }
        let deadline = Tick(self.replica.core().now().0 + self.config.request_ticks());
        let (data, identity) = (&self.config.data, &mut self.identity);
        let (incarnations, files) = (&mut self.incarnations, &mut self.files);
        let cluster = &self.cluster;
        self.replica.check_caught_up(deadline, || {
            let recorded =
                incarnations.update(files, Wait::UntilDurable, Incarnations::record_caught_up);
            cluster.set_incarnations(incarnations);
            let recorded = recorded.and_then(|()| identity::mark_caught_up(data, identity));
            if recorded.inspect_err(log_identity_error).is_err() {
                return false;
            }
            tracing::info!("this node has caught up and may vote");
            (identity.new, identity.log_lost) = (false, false);
            true
        });
    }
}

fn log_identity_error(error: &std::io::Error) {
    tracing::error!(%error, "failed to update the identity file, will retry");
}
