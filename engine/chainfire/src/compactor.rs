//! Automatic compaction. Every member tracks the age of revisions, and the leader proposes.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use prost::Message;
use raft_core::Role;

use crate::api::CompactionRequest;
use crate::config::Config;
use crate::machine::Machine;
use crate::node::RaftNode;
use crate::store::Command;
use crate::store::command::What;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Compactions per retention period. The history exceeds the retention by up to one step.
const STEPS: u32 = 10;

/// Decides when to compact, and up to which revision.
#[derive(Debug)]
struct Compactor {
    age: Option<Duration>,
    revisions: Option<i64>,
    /// The store's revision at earlier times, oldest first.
    samples: VecDeque<(Instant, i64)>,
}

impl Compactor {
    /// Returns the revision to compact to, if a compaction is due.
    fn due(&mut self, now: Instant, revision: i64, compacted: i64) -> Option<i64> {
        let mut target = revision;
        if let Some(age) = self.age {
            if self.samples.back().is_none_or(|(at, _)| now - *at >= age / STEPS) {
                self.samples.push_back((now, revision));
            }
            let old = self.samples.partition_point(|(at, _)| now - *at >= age);
            self.samples.drain(..old.checked_sub(1)?);
            target = self.samples[0].1;
        }
        let mut step = 1;
        if let Some(revisions) = self.revisions {
            target = target.min(revision - revisions);
            step = step.max(revisions / i64::from(STEPS));
        }
        (target > 1 && target - compacted >= step).then_some(target)
    }
}

/// Compacts according to `config` until the node stops.
pub(crate) async fn run(node: RaftNode<Machine>, config: Config) {
    let age = config.auto_compaction_seconds.map(|seconds| Duration::from_secs(seconds.get()));
    let revisions = config.auto_compaction_revisions;
    let revisions = revisions.map(|count| i64::try_from(count.get()).unwrap_or(i64::MAX));
    if age.is_none() && revisions.is_none() {
        return;
    }
    let mut compactor = Compactor { age, revisions, samples: VecDeque::new() };
    let read = |machine: &mut Machine| (machine.store.revision(), machine.store.compacted());
    while let Ok((revision, compacted)) = node.local(read).await {
        let due = compactor.due(Instant::now(), revision, compacted);
        if let Some(revision) = due.filter(|_| node.status().role == Role::Leader) {
            let what = Some(What::Compact(CompactionRequest { revision, physical: false }));
            // The next check retries a failure.
            if let Ok(Ok(_)) = node.propose(Command { what }.encode_to_vec()).await {
                tracing::debug!(revision, "compacted the history");
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_within_either_limit_is_retained() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let targets = |age, revisions| {
            let mut compactor = Compactor { age, revisions, samples: VecDeque::new() };
            [0, 9, 10, 19].map(|at| compactor.due(start + at * second, 100 + i64::from(at), 0))
        };
        assert_eq!(targets(Some(10 * second), None), [None, None, Some(100), Some(109)]);
        assert_eq!(targets(None, Some(105)), [None, None, None, Some(14)]);
        assert_eq!(targets(Some(10 * second), Some(50)), [None, None, Some(60), Some(69)]);
    }
}
