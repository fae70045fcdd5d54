//! Samples the commit latency of a shard, one write at a time.

use std::time::Duration;

use raft_core::{GroupId, LogId};

use crate::shard::{Effects, Part};
use crate::telemetry::metrics::ShardMetrics;

/// A sample is abandoned after this time: its write was lost.
const SAMPLE_TIME_MAX: Duration = Duration::from_secs(10);

/// The sampled write, and its start time.
#[derive(Debug, Default)]
pub(in crate::shard) struct CommitLatency(Option<(GroupId, LogId, Duration)>);

impl CommitLatency {
    /// Starts a sample for this write, unless one is in progress.
    #[inline]
    pub(in crate::shard) fn note_proposal(
        &mut self,
        group: GroupId,
        id: LogId,
        io: &mut impl Effects,
    ) {
        if self.0.is_none() {
            self.0 = Some((group, id, io.clock()));
        }
    }

    /// Ends the sample if its write is committed with `last`.
    #[inline]
    pub(super) fn note_commit(
        &mut self,
        metrics: &ShardMetrics,
        group: GroupId,
        last: LogId,
        io: &mut impl Effects,
    ) {
        let sample = self.0.take_if(|(of, id, _)| *of == group && id.index <= last.index);
        if let Some((.., since)) = sample {
            metrics.stages.commit.record(io.clock().saturating_sub(since));
        }
    }

    #[inline]
    pub(super) fn abandon_old(&mut self, now: Duration) {
        self.0.take_if(|(.., since)| now.saturating_sub(*since) > SAMPLE_TIME_MAX);
    }
}

impl Part for CommitLatency {
    fn forget(&mut self, group: GroupId, _: bool) {
        self.0.take_if(|(of, ..)| *of == group);
    }
}
