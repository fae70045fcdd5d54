//! Runs one forwarded request, and [resends](crate::kv::resend) it if its outcome is lost.

use bytes::Bytes;
use engine::{Op, Outcome, RequestError};

use super::attempt::Attempt;
use super::{Cluster, Next, WAIT_MS_MAX};
use crate::kv::Answer;
use crate::kv::resend::{Resend, exceeds_session, is_session_error};
use crate::plant::{CollectionPlant, Plant};
use crate::state::sessions::Lease;

/// How often a request is resent. Each time follows the loss of a leader.
const RESENDS_MAX: u8 = 4;

/// What the current attempt sends.
#[derive(Debug)]
enum Stage {
    /// The request as it is. After an unknown outcome, it is resent only if it changes nothing.
    Plain { is_harmless: bool },
    /// The write under a session of this node.
    Numbered(Lease),
    /// The fence for that write, which failed with `error` at this time.
    Fence { lease: Lease, error: RequestError, since_ms: u64 },
}

#[derive(Debug)]
pub(crate) struct KeyedJob {
    op: Op,
    slots: Vec<u16>,
    writes: bool,
    is_batch: bool,
    /// `None` before the start and after the end.
    running: Option<(Attempt, Stage)>,
    resends: u8,
}

impl KeyedJob {
    /// `slots` are those of the request's keys, and not empty.
    pub(crate) fn new(op: Op, slots: Vec<u16>, writes: bool) -> Self {
        Self { op, slots, writes, is_batch: false, running: None, resends: 0 }
    }

    /// Makes a batch whose replies exceed what a session keeps fail with `TooLarge`, so that its
    /// commands are sent separately and can still be resent.
    pub(crate) fn with_batch(self, is_batch: bool) -> Self {
        Self { is_batch, ..self }
    }

    /// Sends the request. No earlier attempt has had any effect, or ever will.
    pub(super) fn start(&mut self, cluster: Cluster<'_>) -> Next {
        let (Op::Write(entry), true) = (&self.op, self.writes) else {
            return self.send_plain(true, cluster);
        };
        let key = match Resend::of(entry) {
            Resend::AfterFence(key) => entry.slice_ref(key),
            resend => return self.send_plain(resend == Resend::Freely, cluster),
        };
        let Cluster { server, shard, view, unix_ms, .. } = cluster;
        let lease = server.lease(shard, key, view.node(), unix_ms);
        self.send(Op::Write(lease.wrap(entry)), Stage::Numbered(lease), cluster)
    }

    /// Continues with the outcomes of the last round, in the order of its requests.
    pub(super) fn resume(&mut self, outcomes: Vec<Outcome>, cluster: Cluster<'_>) -> Next {
        let Some((attempt, _)) = &mut self.running else { unreachable!("no round is in flight") };
        let next = attempt.resume(outcomes, cluster);
        self.follow(next, cluster)
    }

    fn send_plain(&mut self, is_harmless: bool, cluster: Cluster<'_>) -> Next {
        self.send(self.op.clone(), Stage::Plain { is_harmless }, cluster)
    }

    fn send(&mut self, op: Op, stage: Stage, cluster: Cluster<'_>) -> Next {
        let mut attempt = Attempt::new(op, self.slots.clone(), self.writes, false, cluster.unix_ms)
            .with_own_session(matches!(stage, Stage::Numbered(_)));
        let next = attempt.start(cluster);
        self.running = Some((attempt, stage));
        self.follow(next, cluster)
    }

    fn follow(&mut self, next: Next, cluster: Cluster<'_>) -> Next {
        let Next::Finish(outcome) = next else { return next };
        let Some((_, stage)) = self.running.take() else { unreachable!("an attempt has ended") };
        let is_lost = matches!(outcome, Err(RequestError::Uncertain { .. }));
        match (stage, outcome) {
            (Stage::Plain { is_harmless: true }, _) if is_lost => self.resend(cluster),
            (Stage::Plain { .. }, outcome) => Next::Finish(outcome),
            (Stage::Numbered(_), _) if is_lost && skips_fence() => self.resend(cluster),
            (Stage::Numbered(lease), Err(error)) if is_lost => {
                self.fence(lease, error, cluster.unix_ms, cluster);
                self.resume(vec![Ok(Bytes::new())], cluster)
            }
            (Stage::Numbered(_) | Stage::Fence { .. }, Ok(reply)) if exceeds_session(&reply) => {
                match self.is_batch {
                    true => Next::Finish(Err(RequestError::TooLarge)),
                    false => self.send_plain(false, cluster),
                }
            }
            // The limits of the session must not become those of the command.
            (Stage::Numbered(_), outcome) if is_refused_for_session(&outcome) => {
                self.send_plain(false, cluster)
            }
            (Stage::Numbered(lease), outcome) => finish(lease, outcome),
            (Stage::Fence { lease, error, since_ms }, outcome) => match outcome {
                Ok(reply) if Answer::decode(&reply) == Some(Answer::Changed) => {
                    self.resend(cluster)
                }
                Ok(reply) if !is_session_error(&reply) => finish(lease, Ok(reply)),
                Err(_) if cluster.unix_ms.abs_diff(since_ms) < WAIT_MS_MAX => {
                    self.fence(lease, error, since_ms, cluster);
                    Next::Pause
                }
                _ => Next::Finish(Err(error)),
            },
        }
    }

    /// Makes the fence the current attempt. It is sent when the job resumes.
    fn fence(&mut self, lease: Lease, error: RequestError, since_ms: u64, cluster: Cluster<'_>) {
        let (slot, entry) = lease.fence(cluster.unix_ms);
        let attempt = Attempt::new(Op::Write(entry), vec![slot], true, false, cluster.unix_ms);
        cluster.server.counters(cluster.shard).write_fences.add(1);
        self.running = Some((attempt, Stage::Fence { lease, error, since_ms }));
    }

    fn resend(&mut self, cluster: Cluster<'_>) -> Next {
        self.resends += 1;
        match self.resends > RESENDS_MAX {
            true => Next::Finish(Err(RequestError::NoLeader)),
            false => self.start(cluster),
        }
    }
}

fn finish(lease: Lease, outcome: Outcome) -> Next {
    lease.end(outcome.as_ref().map_or(0, Bytes::len));
    Next::Finish(outcome)
}

/// Whether a write had no effect, and might succeed without its session.
fn is_refused_for_session(outcome: &Outcome) -> bool {
    match outcome {
        Ok(reply) => is_session_error(reply),
        Err(error) => matches!(error, RequestError::TooLarge | RequestError::TooNew { .. }),
    }
}

fn skips_fence() -> bool {
    Plant::ResentWithoutFence.is_enabled() || CollectionPlant::UncertainPopRetried.is_enabled()
}
