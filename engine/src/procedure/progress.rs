//! Retries whose timeout counts only the time without progress.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{GroupId, NodeId};

use super::{Io, Procedures, Result};
use crate::api::admin_step::AdminStep;
use crate::placement::POLL_INTERVAL;

/// The highest value of each counter. Work that keeps starting again makes no progress.
#[derive(Default)]
pub(super) struct Progress {
    highest: BTreeMap<(NodeId, &'static str), u64>,
    advanced_at: Duration,
}

impl<I: Io> Procedures<'_, I> {
    /// Repeats `attempt` while it fails for a reason that may pass, until the timeout.
    pub(crate) async fn retry<T>(&self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        self.retry_with_progress(async |_| attempt().await).await
    }

    /// Like [`Self::retry`], but the timeout begins again whenever `attempt` records progress.
    pub(super) async fn retry_with_progress<T>(
        &self,
        mut attempt: impl AsyncFnMut(&mut Progress) -> Result<T>,
    ) -> Result<T> {
        let mut progress = Progress { advanced_at: self.io.now(), ..Progress::default() };
        loop {
            let result = attempt(&mut progress).await;
            let has_time = self.io.now() - progress.advanced_at < self.timeout;
            match result {
                Err(error) if error.is_retryable() && has_time => {}
                result => return result,
            }
            self.io.sleep(POLL_INTERVAL).await;
        }
    }

    /// Records the value of a named counter of a node. Returns whether it is higher than ever.
    pub(super) fn record(
        &self,
        progress: &mut Progress,
        node: NodeId,
        counter: &'static str,
        value: u64,
    ) -> bool {
        let highest = progress.highest.entry((node, counter)).or_default();
        let has_advanced = value > *highest;
        if has_advanced {
            (*highest, progress.advanced_at) = (value, self.io.now());
        }
        has_advanced
    }

    /// Records the bytes of a replica's snapshot transfers.
    pub(super) async fn record_transfers(
        &self,
        progress: &mut Progress,
        node: NodeId,
        group: GroupId,
    ) {
        for transfer in self.run(node, group, AdminStep::transfers()).await.unwrap_or_default() {
            self.record(progress, node, transfer.phase.name(), transfer.bytes);
        }
    }
}
