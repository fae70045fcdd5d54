//! A group with nothing to do: what it needs no memory for, and what it shares with others.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::conf_change::ConfState;
use crate::quorum::Members;
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;

/// How many configurations are remembered to be shared: a cluster has few that are the same in many
/// groups.
const SHARED_MAX: usize = 64;

/// A cache that lets groups with the same membership share one copy of it.
#[derive(Clone, Debug, Default)]
pub struct SharedConfs(Vec<(Arc<ConfState>, Arc<Members>)>);

impl<S: Storage> RaftCore<S> {
    /// Deduplicates the active configuration against other groups through `known`, to save memory.
    pub fn share_conf(&mut self, known: &mut SharedConfs) {
        if let Some((conf, members)) = known.0.iter().find(|(c, _)| **c == *self.conf.newest()) {
            self.conf.share(conf);
            self.members = Arc::clone(members);
            return;
        }
        if known.0.len() == SHARED_MAX {
            known.0.retain(|(_, members)| Arc::strong_count(members) > 1);
        }
        if known.0.len() < SHARED_MAX {
            known.0.push((self.conf.shared(), Arc::clone(&self.members)));
        }
    }

    /// Evicts applied, durable entries from memory and frees unused buffer capacity. Call it on a
    /// group that is expected to stay idle; buffers grow again on demand. Does nothing while work
    /// is pending.
    pub fn shrink_to_fit(&mut self) {
        if !self.is_at_rest() {
            return;
        }
        self.log.shrink_to_fit();
        self.persist.shrink_to_fit();
        self.reads.shrink_to_fit();
        self.proposed.shrink_to_fit();
        self.outbox.shrink_to_fit();
        self.events.shrink_to_fit();
        if self.role == Role::Leader {
            self.lead.lease.shrink_to_fit();
            self.lead.progress.shrink_to_fit();
            self.lead.progress.iter_mut().for_each(|p| p.shrink_to_fit());
        }
        if matches!(self.role, Role::Follower | Role::Leader) {
            self.votes.shrink_to_fit();
        }
    }

    /// Loads the state that most inputs need into the CPU cache. Call it for several groups before
    /// giving them their inputs, so that their cache misses overlap.
    #[inline]
    pub fn prefetch(&self) {
        let log = &self.log;
        let indexes =
            log.last_index().0 ^ log.commit.0 ^ log.applied.0 ^ self.conf.newest_index().0;
        let times = self.leader_heard.0 ^ self.timers.next().map_or(0, |at| at.0);
        let waiting = self.persist.waiting_since().map_or(0, |since| since.0);
        let flags = usize::from(self.stopped) ^ usize::from(self.reads.is_empty());
        let peers = self.lead.progress.iter().fold(0, |all, p| all ^ p.matched.0 ^ p.round);
        let queues = self.outbox.len() ^ self.events.len() ^ flags;
        core::hint::black_box(indexes ^ times ^ waiting ^ peers ^ self.term.0 ^ queues as u64);
    }

    /// Alias of [`Self::shrink_to_fit`].
    pub fn relax(&mut self) {
        self.shrink_to_fit();
    }

    /// Whether everything in the log is durable, committed and applied, and nothing is under way
    /// or waits to be handed out.
    pub(crate) fn is_at_rest(&self) -> bool {
        let log = &self.log;
        let last = log.last_index();
        let done = log.applied == last && log.commit == last && log.durable == last;
        let quiet = self.persist.is_idle() && self.reads.is_empty() && !self.has_ready();
        done && quiet && !self.fetching && !self.is_installing()
    }
}
