//! Learns the outcome of a write after it was lost, by a [fence](crate::kv::resend).

use engine::{Op, RequestError};

use super::attempt::Attempt;
use super::{Cluster, Next, Outcomes, WAIT_MS_MAX};
use crate::kv::resend::is_session_error;
use crate::state::sessions::Lease;

/// Ends with the write's reply, with `Changed` if the write will never take effect, or with the
/// write's error if that is still unknown.
#[derive(Debug)]
pub(crate) struct FenceJob {
    lease: Lease,
    error: RequestError,
    since_ms: u64,
    /// `None` during a pause.
    attempt: Option<Attempt>,
}

impl FenceJob {
    pub(crate) fn new(lease: Lease, error: RequestError, unix_ms: u64) -> Self {
        Self { lease, error, since_ms: unix_ms, attempt: None }
    }

    pub(super) fn start(&mut self, cluster: Cluster<'_>) -> Next {
        let (slot, entry) = self.lease.fence(cluster.unix_ms);
        let attempt = Attempt::new(Op::Write(entry), [slot].into(), true, cluster.unix_ms);
        cluster.server.counters(cluster.shard).write_fences.add(1);
        let next = self.attempt.insert(attempt).start(cluster);
        self.follow(next, cluster)
    }

    pub(super) fn resume(&mut self, outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        let Some(attempt) = &mut self.attempt else { return self.start(cluster) };
        let next = attempt.resume(outcomes, cluster);
        self.follow(next, cluster)
    }

    fn follow(&mut self, next: Next, cluster: Cluster<'_>) -> Next {
        let Next::Finish(outcome) = next else { return next };
        self.attempt = None;
        match outcome {
            Ok(reply) if !is_session_error(&reply) => {
                self.lease.note_reply(reply.len());
                Next::Finish(Ok(reply))
            }
            Err(_) if cluster.unix_ms.abs_diff(self.since_ms) < WAIT_MS_MAX => Next::Pause,
            _ => Next::Finish(Err(self.error)),
        }
    }
}
