//! Runs one forwarded request, and [resends](crate::kv::resend) it if its outcome is lost.

use bytes::Bytes;
use engine::{Op, Outcome, RequestError};

use super::attempt::{Attempt, CommitOptions, NodeSession};
use super::{Cluster, FenceJob, Next, Outcomes, RETRY_MS_MAX};
use crate::kv::Answer;
use crate::kv::request::Envelope;
use crate::kv::resend::{Resend, exceeds_session, is_session_error};
use crate::plant::{CollectionPlant, Plant};
use crate::slots::{SlotList, slot_of};
use crate::state::sessions::Lease;

/// How often a request is resent within [`RETRY_MS_MAX`]. Each time follows the loss of a leader.
const RESENDS_MAX: u8 = 4;

/// What the current attempt sends.
#[derive(Debug)]
enum Stage {
    /// The request as it is. After an unknown outcome, it is resent only if it changes nothing.
    Plain { attempt: Attempt, is_harmless: bool },
    /// The write under a session of this node.
    Numbered(Attempt, Lease),
    /// The fence for that write.
    Fence(FenceJob),
}

#[derive(Debug)]
pub(crate) struct KeyedJob {
    op: Op,
    slots: SlotList,
    writes: bool,
    is_batch: bool,
    options: CommitOptions,
    /// `None` before the start and after the end.
    stage: Option<Stage>,
    resends: u8,
    /// When the request began, in Unix milliseconds. By default, that is its first start.
    since_ms: Option<u64>,
}

impl KeyedJob {
    /// `slots` are those of the request's keys, and not empty.
    pub(crate) fn new(op: Op, slots: SlotList, writes: bool) -> Self {
        Self {
            op,
            slots,
            writes,
            is_batch: false,
            options: CommitOptions::default(),
            stage: None,
            resends: 0,
            since_ms: None,
        }
    }

    /// Makes a batch whose replies exceed what a session keeps fail with `TooLarge`, so that its
    /// commands are sent separately and can still be resent.
    pub(crate) fn with_batch(self, is_batch: bool) -> Self {
        Self { is_batch, ..self }
    }

    pub(super) fn with_options(mut self, options: CommitOptions) -> Self {
        if let Some(slot) = options.locator.as_deref().map(slot_of)
            && let Err(place) = self.slots.binary_search(&slot)
        {
            self.slots.insert(place, slot);
        }
        Self { options, ..self }
    }

    /// For a request that has already spent some of its time.
    pub(super) fn begun_at(self, unix_ms: u64) -> Self {
        Self { since_ms: Some(unix_ms), ..self }
    }

    pub(super) fn set_yields(&mut self, yields: bool) {
        self.options.yields = yields;
    }

    pub(super) fn session(&self) -> NodeSession {
        self.options.session
    }

    pub(super) fn keys(&self) -> Vec<&[u8]> {
        Envelope::of_op(&self.op).keys()
    }

    /// Sends the request. No earlier attempt has had any effect, or ever will.
    pub(super) fn start(&mut self, cluster: Cluster<'_>) -> Next {
        let since_ms = *self.since_ms.get_or_insert(cluster.unix_ms);
        if self.resends > RESENDS_MAX
            || self.resends > 0 && cluster.unix_ms.abs_diff(since_ms) > RETRY_MS_MAX
        {
            return Next::Finish(Err(RequestError::NoLeader));
        }
        let (Op::Write(entry), true) = (&self.op, self.writes) else {
            return self.send_plain(true, cluster);
        };
        let key = match Resend::of(entry) {
            Resend::AfterFence(key) if self.session() != NodeSession::Skipped => {
                entry.slice_ref(key)
            }
            resend => return self.send_plain(resend == Resend::Freely, cluster),
        };
        let Cluster { server, shard, view, unix_ms, .. } = cluster;
        let locator = self.options.locator.clone().or_else(|| led_key(entry, &self.slots, cluster));
        let lease = server.lease(shard, locator.clone().unwrap_or(key), view.node(), unix_ms);
        let options =
            CommitOptions { locator, session: NodeSession::Added, ..self.options.clone() };
        let mut attempt = self.attempt(Op::Write(lease.wrap(entry)), options, cluster);
        let next = attempt.start(cluster);
        self.stage = Some(Stage::Numbered(attempt, lease));
        self.follow(next, cluster)
    }

    /// Continues with the outcomes of the last round, in the order of its requests.
    pub(super) fn resume(&mut self, outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        let next = match &mut self.stage {
            Some(Stage::Plain { attempt, .. } | Stage::Numbered(attempt, _)) => {
                attempt.resume(outcomes, cluster)
            }
            Some(Stage::Fence(fence)) => fence.resume(outcomes, cluster),
            None => unreachable!("no round is in flight"),
        };
        self.follow(next, cluster)
    }

    fn attempt(&self, op: Op, options: CommitOptions, cluster: Cluster<'_>) -> Attempt {
        Attempt::new(op, self.slots.clone(), self.writes, cluster.unix_ms).with_options(options)
    }

    fn send_plain(&mut self, is_harmless: bool, cluster: Cluster<'_>) -> Next {
        if !is_harmless {
            self.options.session = NodeSession::Skipped;
        }
        let mut attempt = self.attempt(self.op.clone(), self.options.clone(), cluster);
        let next = attempt.start(cluster);
        self.stage = Some(Stage::Plain { attempt, is_harmless });
        self.follow(next, cluster)
    }

    fn follow(&mut self, next: Next, cluster: Cluster<'_>) -> Next {
        let Next::Finish(outcome) = next else { return next };
        let Some(stage) = self.stage.take() else { unreachable!("an attempt has ended") };
        let is_lost = matches!(outcome, Err(RequestError::Uncertain { .. }));
        match (stage, outcome) {
            (Stage::Plain { is_harmless: true, .. }, _) if is_lost => self.resend(cluster),
            (Stage::Plain { .. }, outcome) => Next::Finish(outcome),
            (Stage::Numbered(..), _) if is_lost && skips_fence() => self.resend(cluster),
            (Stage::Numbered(_, lease), Err(error)) if is_lost => {
                let mut fence = FenceJob::new(lease, error, cluster.unix_ms);
                let next = fence.start(cluster);
                self.stage = Some(Stage::Fence(fence));
                self.follow(next, cluster)
            }
            (_, Ok(reply)) if exceeds_session(&reply) => match self.is_batch {
                true => Next::Finish(Err(RequestError::TooLarge)),
                false => self.send_plain(false, cluster),
            },
            // The limits of the session must not become those of the command.
            (Stage::Numbered(..), outcome) if is_refused_for_session(&outcome) => {
                self.send_plain(false, cluster)
            }
            (Stage::Numbered(_, mut lease), outcome) => {
                lease.note_reply(outcome.as_ref().map_or(0, Bytes::len));
                Next::Finish(outcome)
            }
            (Stage::Fence(_), Ok(reply)) if Answer::decode(&reply) == Some(Answer::Changed) => {
                self.resend(cluster)
            }
            (Stage::Fence(_), outcome) => Next::Finish(outcome),
        }
    }

    fn resend(&mut self, cluster: Cluster<'_>) -> Next {
        self.resends += 1;
        self.start(cluster)
    }
}

/// Returns a key of a group that this node leads, unless it leads none or all of `slots`. With that
/// group as its coordinator, a transaction saves a round trip.
pub(super) fn led_key(
    entry: &Bytes,
    slots: &[u16],
    Cluster { table, view, .. }: Cluster<'_>,
) -> Option<Bytes> {
    let is_led = |slot| view.leader(table.group_of(slot)) == Some(view.node());
    let has_choice = slots.len() > 1 && !slots.iter().copied().all(is_led);
    let request = has_choice.then(|| Envelope::of_entry(entry))?;
    request.find_key(|key| is_led(slot_of(key))).map(|key| entry.slice_ref(key))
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
