//! A member that was removed while it was away, or never heard that its removal was committed. It
//! would wait for a leader for ever, and its clients with it: so it asks, and ends.

use raft_core::{NodeId, Role};

use super::Host;
use crate::node::rpc::Rpc;
use crate::node::state_machine::StateMachine;

/// Looks in a row at which nobody led this member, before it asks.
const LEADERLESS_CHECKS_MAX: u32 = 5;

impl<M: StateMachine> Host<M> {
    /// To be called once a second.
    pub(super) fn check_removal(&mut self) {
        let core = self.replica.core();
        let (own, conf) = (self.config.node, core.conf_index());
        let has_leader = core.leader().is_some() && core.conf().contains(own);
        // One that joins is yet to be added.
        let has_conf = !core.conf().voters.is_empty();
        self.leaderless_checks =
            if has_conf && !has_leader { self.leaderless_checks + 1 } else { 0 };
        if self.leaderless_checks > LEADERLESS_CHECKS_MAX {
            let members = core.conf().voters.iter().chain(self.config.members.keys());
            for member in members.filter(|member| **member != own) {
                // Only one that leads answers, so most are asked in vain.
                self.io.transport.send_rpc(*member, &Rpc::CheckMembership { conf });
            }
        }
    }

    /// Takes what members say about that; the rest goes to the replica.
    pub(super) fn handle_rpc(&mut self, from: NodeId, rpc: Rpc) {
        let core = self.replica.core();
        let known = core.conf_index();
        match rpc {
            // Who leads knows of all members, but for the entry that may still fall.
            Rpc::CheckMembership { conf } => {
                let is_committed = known >= conf && known <= core.commit();
                if core.role() == Role::Leader && is_committed && !core.conf().contains(from) {
                    self.io.transport.send_rpc(from, &Rpc::Removed { conf: known });
                }
            }
            // What it was told before it came again, or by one that was cut off, is out of date.
            Rpc::Removed { conf } => self.is_removed |= self.leaderless_checks > 0 && conf >= known,
            rpc => self.replica.handle_rpc(from, rpc, &mut self.io),
        }
    }
}
