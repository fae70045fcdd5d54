//! Retries whose timeout counts only the time without progress.

use std::collections::BTreeMap;
use std::time::Instant;

use raft_core::{GroupId, NodeId};

use super::{ClusterAdmin, Result, check_thread};
use crate::api::admin_step::AdminStep;
use crate::placement::POLL_INTERVAL;

pub(super) struct Progress {
    /// The highest value of each counter. Work that keeps starting again makes no progress.
    highest: BTreeMap<(NodeId, &'static str), u64>,
    advanced_at: Instant,
}

impl Progress {
    /// Records the value of a named counter. Returns whether it is higher than ever.
    pub(super) fn record(&mut self, node: NodeId, counter: &'static str, value: u64) -> bool {
        let highest = self.highest.entry((node, counter)).or_default();
        let has_advanced = value > *highest;
        if has_advanced {
            (*highest, self.advanced_at) = (value, Instant::now());
        }
        has_advanced
    }
}

impl ClusterAdmin {
    /// Repeats `attempt` while it fails for a reason that may pass, until it has recorded no
    /// progress for the timeout.
    pub(super) fn retry_with_progress<T>(
        &self,
        mut attempt: impl FnMut(&mut Progress) -> Result<T>,
    ) -> Result<T> {
        check_thread()?;
        let mut progress = Progress { highest: BTreeMap::new(), advanced_at: Instant::now() };
        loop {
            match attempt(&mut progress) {
                Err(error)
                    if error.is_retryable() && progress.advanced_at.elapsed() < self.timeout =>
                {
                    std::thread::sleep(POLL_INTERVAL);
                }
                result => return result,
            }
        }
    }

    /// Records the bytes of a replica's snapshot transfers.
    pub(super) fn record_transfers(&self, node: NodeId, group: GroupId, progress: &mut Progress) {
        for transfer in self.run(node, group, AdminStep::transfers()).unwrap_or_default() {
            progress.record(node, transfer.phase.name(), transfer.bytes);
        }
    }
}
