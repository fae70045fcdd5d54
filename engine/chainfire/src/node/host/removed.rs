//! A member that was removed while it was away, or never heard that its removal was committed. It
//! would wait for a leader for ever, and its clients with it: so it asks, and ends.

use raft_core::{NodeId, Role};

use super::Host;
use crate::node::state_machine::StateMachine;
use crate::node::talk::Talk;

/// Looks in a row at which nobody led this member, before it asks.
const ALONE_MAX: u32 = 5;

impl<M: StateMachine> Host<M> {
    /// To be called once a second.
    pub(super) fn doubt(&mut self) {
        let core = self.replica.core();
        let (own, conf) = (self.config.node, core.conf_index());
        let is_led = core.leader().is_some() && core.conf().contains(own);
        // One that joins is yet to be added.
        let has_past = !core.conf().voters.is_empty();
        self.alone = if has_past && !is_led { self.alone + 1 } else { 0 };
        if self.alone > ALONE_MAX {
            let members = core.conf().voters.iter().chain(self.config.members.keys());
            for member in members.filter(|member| **member != own) {
                // Only one that leads answers, so most are asked in vain.
                self.desk.lanes.talk(*member, &Talk::Belongs { conf });
            }
        }
    }

    /// Takes what members say about that; the rest goes to the replica.
    pub(super) fn talk(&mut self, from: NodeId, talk: Talk) {
        let core = self.replica.core();
        let known = core.conf_index();
        match talk {
            // Who leads knows of all members, but for the entry that may still fall.
            Talk::Belongs { conf } => {
                let is_committed = known >= conf && known <= core.commit();
                if core.role() == Role::Leader && is_committed && !core.conf().contains(from) {
                    self.desk.lanes.talk(from, &Talk::Removed { conf: known });
                }
            }
            // What it was told before it came again, or by one that was cut off, is out of date.
            Talk::Removed { conf } => self.is_removed |= self.alone > 0 && conf >= known,
            talk => self.replica.talk(from, talk, &mut self.desk),
        }
    }
}
