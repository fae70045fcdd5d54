//! Reduces the memory of idle groups: frees buffers and shares configurations.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::conf_change::ConfState;
use crate::quorum::Members;
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;

/// Capacity of [`SharedConfs`]. A cluster has few distinct configurations that many groups use.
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
        if !self.is_idle() {
            return;
        }
        self.log.shrink_to_fit();
        self.persist.shrink_to_fit();
        self.reads.shrink_to_fit();
        self.outbox.shrink_to_fit();
        if self.role == Role::Leader {
            self.lead.lease.shrink_to_fit();
            self.lead.progress.shrink_to_fit();
            self.lead.progress.iter_mut().for_each(|p| p.shrink_to_fit());
        }
        if matches!(self.role, Role::Follower | Role::Leader) {
            self.votes.shrink_to_fit();
        }
    }

    /// Whether the whole log is durable, committed and applied, with no work in flight and no
    /// pending output.
    pub(crate) fn is_idle(&self) -> bool {
        let log = &self.log;
        let last = log.last_index();
        let done = log.applied == last && log.commit == last && log.durable == last;
        let quiet = self.persist.is_idle() && self.reads.is_empty() && !self.has_ready();
        done && quiet && !self.fetching && !self.is_installing()
    }
}
