//! Confirms the reads of many groups with one coalesced heartbeat per connection.
//!
//! The reply to a heartbeat says that the peer still follows this node in every group of the set.
//! If the heartbeat was built after a read had arrived, that is the follower's part of ReadIndex
//! (thesis 6.4). The follower visits no group. Heartbeats are numbered across all peers, so one
//! number says which replies are recent enough.

use raft_core::{ReadId, Storage};

use super::SetRole;
use super::leader::AskedRead;
use crate::multi::{MultiRaft, Slot};

impl<S: Storage> MultiRaft<S> {
    /// Starts a read that coalesced heartbeats confirm. Returns `None` if it needs its own round.
    pub(crate) fn start_coalesced_read(&mut self, slot: u32, id: ReadId) -> Option<()> {
        let Slot { group, core, role: SetRole::Leader { .. }, .. } = &self.slots[slot as usize]
        else {
            return None;
        };
        let (coalescer, conf) = (self.coalescer.as_deref_mut()?, core.as_ref()?.conf());
        coalescer.asked_peers.clear();
        for voter in conf.voters.iter().filter(|voter| **voter != self.node) {
            let at = coalescer.find_peer(*voter, *group)?;
            let peer = &coalescer.peers[at];
            if peer.up && peer.leading.can_confirm(slot) {
                coalescer.asked_peers.push(at);
            } else if peer.up && coalescer.is_alive(peer, self.now) {
                // It may be the fastest follower.
                return None;
            }
        }
        if conf.is_joint() || 2 * (coalescer.asked_peers.len() + 1) <= conf.voters.len() {
            return None;
        }
        let round = self.touch_slot(slot, |core| core.handle_coalesced_read(id))??;
        let coalescer = self.coalescer.as_deref_mut()?;
        for at in &coalescer.asked_peers {
            coalescer.peers[*at].leading.ask(slot, round, coalescer.seq + 1);
        }
        coalescer.has_output = true;
        Some(())
    }

    /// Confirms the reads that the latest reply of a peer completes.
    pub(super) fn confirm_reads(&mut self, at: usize) {
        while let Some(coalescer) = self.coalescer.as_deref_mut() {
            let Some(AskedRead { slot, round, seq, .. }) = coalescer.peers[at].leading.take_read()
            else {
                return;
            };
            let Slot { group, core: Some(core), .. } = &mut self.slots[slot as usize] else {
                continue;
            };
            if core.has_unconfirmed_reads() {
                let peer = |node| coalescer.find_peer(node, *group).map(|at| &coalescer.peers[at]);
                let follows = |node| peer(node).is_some_and(|it| it.leading.confirms(slot, seq));
                core.handle_round_confirmed(round, follows);
                self.list_if_ready(slot);
            }
        }
    }
}
