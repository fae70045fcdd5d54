//! The source's side of a handoff.

use engine::GroupId;
use serde::{Deserialize, Serialize};

use super::control::{Job, slots_of};
use crate::kv::format::codec::take_value;
use crate::kv::format::handoff_message::{Failure, Message, Offer, item};
use crate::kv::format::versions::{CHECKED_VERSION, WATCH_VERSION};
use crate::kv::group::Kv;
use crate::kv::partition::tracker::{NextBatch, Tracker, next_batch, tracked};
use crate::plant::Plant;
use crate::slots::{Assignment, SlotSet};

/// Unacknowledged batches while existing records are being copied.
const WINDOW: u32 = 6;
/// The same for a leader whose node has no other work. Such a window also ends at this many bytes
/// in the mailbox.
const WIDE_WINDOW: u32 = 256;
const WIDE_WINDOW_BYTES: usize = 24 << 20;
/// No window widens while the other replicas of its shard have this much mail, so that all of them
/// together stay near 32 MiB.
const OTHER_MAIL_BYTES_MAX: usize = 8 << 20;
/// The batches that one widening adds, during which its group does nothing else. The window can
/// still grow, because the largest mail packet holds 74 full ones.
const WIDENING_BATCHES_MAX: u32 = 90;
/// Writes are throttled after this many batches in a row have left changes unsent.
const LAG_MAX: u32 = 8;
/// Writes are throttled until the release after this many batches of nothing but changes.
const CATCH_UP_BATCHES_MAX: u32 = 8;
/// Throttling ends if the target is silent for this long. The target may just be slow, so the time
/// doubles whenever that happens, up to this many times. After twice as many the job fails.
const THROTTLE_TIMEOUT_MS: u64 = 250;
const THROTTLE_DOUBLINGS: u32 = 4;
/// The job fails if the target is silent for this long.
const TIMEOUT_MS: u64 = 60_000;
/// The job fails if it waits this long for locks. No new transaction can use its slots meanwhile.
const LOCK_TIMEOUT_MS: u64 = 10_000;
/// The job fails if the names of changed keys and fields take more than this.
const BACKLOG_BYTES_MAX: usize = 32 << 20;
/// A batch exceeds its size by at most one record or cached reply, and must fit in one message.
const BATCH_BYTES: std::ops::RangeInclusive<u32> = 32..=4 << 20;
/// A sweep step examines one record for this many bytes of the batch size.
const SWEEP_BYTES_PER_RECORD: u32 = 128;

/// A job and its current handoff, whose partitions have a tracker or retained slots.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Outgoing {
    pub(super) job: Job,
    id: u64,
    /// The first partition of the handoff.
    pub(super) partition: u64,
    pub(super) slots: SlotSet,
    /// The epoch of the slots at the target.
    pub(super) epoch: u32,
    pub(super) released: bool,
    pub(super) throttled: bool,
    /// Bytes sent by the whole job.
    pub(super) copied_bytes: u64,
    unacknowledged: u32,
    /// A batch with counts has been sent.
    checked: bool,
    /// Batches in a row that have left changes unsent.
    lag: u32,
    /// Batches since all existing records were sent.
    catch_up_batches: u32,
    /// The partition's clock at the first write since the target's last reply.
    silent_since: Option<u64>,
    /// How often throttling has timed out.
    throttle_timeouts: u32,
    /// The job ends with this handoff.
    cancelled: bool,
    /// The ID of the newest partition that a bounded job takes. Has its own snapshot chunk.
    #[serde(skip)]
    pub(super) bound: Option<u64>,
}

/// The progress of an entry that widens the window.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) enum Widening {
    /// This many batches were in flight before the entry.
    From(u32),
    /// It sends batches until this many are in flight.
    To(u32),
}

impl Outgoing {
    fn to(&self) -> GroupId {
        GroupId(self.job.to)
    }

    fn awaits_locks(&self) -> bool {
        self.unacknowledged == 0 && !self.released
    }

    /// Its assignments after the release.
    pub(super) fn assignments(&self, in_transit: bool) -> Vec<Assignment> {
        let all = Assignment::of(&self.slots, self.to(), self.epoch);
        all.map(|assignment| Assignment { in_transit, ..assignment }).collect()
    }
}

impl Kv {
    pub(super) fn outgoing(&self) -> Option<&Outgoing> {
        self.handoffs.as_ref()?.outgoing.as_ref()
    }

    pub(in crate::kv) fn has_slots_in_transit(&self) -> bool {
        self.outgoing().is_some_and(|out| out.released)
    }

    /// The IDs of the partitions that a job has yet to release, and their slots in the range.
    fn rest_of_job(&self, job: &Job, bound: Option<u64>) -> impl Iterator<Item = (u64, SlotSet)> {
        let range = SlotSet::from(job.range);
        let descriptors = self.partitions.iter().map(|partition| &partition.descriptor);
        descriptors
            .filter(move |descriptor| bound.is_none_or(|bound| descriptor.id <= bound))
            .map(move |descriptor| (descriptor.id, descriptor.slots.intersection(&range)))
            .filter(|(_, slots)| !slots.is_empty())
    }

    /// Starts a job whose first handoff has up to `partitions_max` partitions.
    pub(super) fn start_job(
        &mut self,
        mut job: Job,
        bound: Option<u64>,
        partitions_max: usize,
    ) -> Result<(), String> {
        let range = slots_of(job.range)?;
        job.batch_bytes = job.batch_bytes.clamp(*BATCH_BYTES.start(), *BATCH_BYTES.end());
        if let Some(running) = self.outgoing() {
            let to = running.to().number();
            return match running.job == job && !running.cancelled {
                true => Ok(()),
                false => {
                    Err(format!("a handoff to group {to} is running; wait for it or cancel it"))
                }
            };
        }
        let slots = self.slots().intersection(&range);
        if GroupId(job.to).number() == self.group.number() {
            return Err("the source and the target are the same group".to_owned());
        } else if self.mailbox.is_closed(GroupId(job.to)) {
            return Err(Failure::TargetDestroyed.to_string());
        } else if !job.retire && slots.is_empty() {
            return Err(format!("it owns none of the slots {range}"));
        } else if job.retire && self.register.is_set() {
            return Err("it holds the autopilot's record; merge the other group into it".to_owned());
        } else if job.retire && slots != self.slots() {
            return Err(format!("it cannot retire, because it owns slots outside {range}"));
        } else if job.retire && self.handoffs.as_ref().is_some_and(|h| !h.incoming.is_empty()) {
            return Err("it is receiving slots; wait for that handoff or cancel it".to_owned());
        }
        let handoffs = self.handoffs();
        (handoffs.retiring, handoffs.failure) = (job.retire, None);
        self.offer_next(job, bound, partitions_max, 0);
        Ok(())
    }

    /// Starts the job's next handoff, if it has partitions left.
    fn offer_next(
        &mut self,
        job: Job,
        bound: Option<u64>,
        partitions_max: usize,
        copied_bytes: u64,
    ) {
        let partitions = Vec::from_iter(self.rest_of_job(&job, bound).take(partitions_max));
        let Some(&(partition, _)) = partitions.first() else { return };
        let slots = SlotSet::union_of(partitions.iter().map(|(_, slots)| slots));
        let id = self.handoffs().next_id();
        let offers = Vec::from_iter(partitions.into_iter().map(|(partition, slots)| {
            let descriptor = &mut self.partition(partition).descriptor;
            descriptor.tracker = Some(Box::new(Tracker::new(slots.clone())));
            Offer { id, seed: descriptor.seed, slots, epoch: descriptor.epoch.saturating_add(1) }
        }));
        let epoch = offers.iter().map(|offer| offer.epoch).max().unwrap_or(0);
        tracing::info!(group = %self.group, to = %GroupId(job.to), %slots, "slot handoff started");
        let message = match <[Offer; 1]>::try_from(offers) {
            Ok([offer]) => Message::Offer(offer),
            Err(offers) => Message::CombinedOffer(offers),
        };
        self.send(GroupId(job.to), &message, &[]);
        self.send_batches(Outgoing {
            job,
            id,
            partition,
            slots,
            epoch,
            released: false,
            throttled: false,
            copied_bytes,
            unacknowledged: 0,
            checked: false,
            lag: 0,
            catch_up_batches: 0,
            silent_since: None,
            throttle_timeouts: 0,
            cancelled: false,
            bound,
        });
    }

    /// Fills the window, and stores `out` as the outgoing handoff.
    fn send_batches(&mut self, out: Outgoing) {
        self.send_batches_up_to(WINDOW, out);
    }

    fn send_batches_up_to(&mut self, window: u32, mut out: Outgoing) {
        while !out.released {
            // A lock never moves. `resume_handoff` continues once the last one is released.
            if out.checked && self.has_locks_in(&out.slots) {
                break;
            }
            // Clients wait for the last batch, so nothing may be queued before it.
            let catching_up =
                tracked(&self.partitions).all(|(_, tracker)| tracker.has_copied_all());
            let window =
                if self.mailbox.pending_bytes() < WIDE_WINDOW_BYTES { window } else { WINDOW };
            if out.unacknowledged >= if catching_up { 1 } else { window } {
                break;
            }
            let NextBatch { items, header, is_lagging } =
                next_batch(&mut self.partitions, out.job.batch_bytes, out.checked);
            let is_last = header.release.is_some();
            out.checked |= header.counts.is_some();
            out.unacknowledged += 1;
            out.copied_bytes += items.len() as u64;
            out.lag = if is_lagging { out.lag.saturating_add(1) } else { 0 };
            out.catch_up_batches = out.catch_up_batches.saturating_add(catching_up.into());
            out.throttled = out.lag >= LAG_MAX || out.catch_up_batches >= CATCH_UP_BATCHES_MAX;
            if is_last && item::has_kind(&items, item::WATCHES) {
                self.announce_version(out.to(), WATCH_VERSION);
            } else if item::has_kind(&items, item::SESSION_WITH_SLOTS) {
                self.announce_version(out.to(), CHECKED_VERSION);
            }
            self.send(out.to(), &Message::Batch(header), &items);
            if is_last {
                self.release(&mut out);
            }
        }
        self.handoffs().outgoing = Some(out);
    }

    /// Whether the leader should log the packet of `message` as one that widens the window. The
    /// choice depends on its node's load, so it must be a part of the entry.
    pub(in crate::kv) fn wants_wider_window(&self, message: &[u8]) -> bool {
        let Some(node) = &self.node else { return false };
        self.outgoing().is_some_and(|out| out.unacknowledged >= WINDOW)
            && matches!(take_value(message), Some((Message::Ack { .. }, _)))
            && node.allows_wide_handoff(self.group, OTHER_MAIL_BYTES_MAX)
    }

    /// Applies a packet, and doubles the batches in flight. Other acknowledgements then send no
    /// batch until the window has its usual size again.
    pub(in crate::kv) fn apply_widening_mail(
        &mut self,
        packet: &[u8],
        reply: &mut Vec<u8>,
    ) -> Option<()> {
        let in_flight = self.outgoing().map_or(0, |out| out.unacknowledged);
        let messages = self.mailbox.receive(packet, reply)?;
        self.receive_mail(messages, Some(Widening::From(in_flight)));
        Some(())
    }

    /// Adds one batch to the window. Returns `None` once it is wide enough, or cannot grow.
    pub(in crate::kv) fn widen(&mut self, widening: Widening) -> Option<Widening> {
        let out = self.handoffs().outgoing.take_if(|out| out.unacknowledged >= WINDOW)?;
        let window = match widening {
            Widening::From(before) => {
                (2 * before).min(out.unacknowledged + WIDENING_BATCHES_MAX).min(WIDE_WINDOW)
            }
            Widening::To(window) => window,
        };
        let next = window.min(out.unacknowledged + 1);
        self.send_batches_up_to(next, out);
        let has_grown = self.outgoing().is_some_and(|out| out.unacknowledged == next);
        (has_grown && next < window).then_some(Widening::To(window))
    }

    /// Whether a handoff of `slot` needs transactions to stay away, in order to reach its release.
    pub(in crate::kv) fn is_closing(&self, slot: u16) -> bool {
        let is_closing = |out: &&Outgoing| out.throttled || out.awaits_locks();
        self.outgoing().filter(is_closing).is_some_and(|out| out.slots.contains(slot))
    }

    /// Continues a handoff that was waiting for locks, if they are released.
    pub(in crate::kv) fn resume_handoff(&mut self) {
        if self.outgoing().is_some_and(|out| out.awaits_locks() && !self.has_locks_in(&out.slots))
            && let Some(out) = self.handoffs().outgoing.take()
        {
            self.send_batches(Outgoing { silent_since: None, ..out });
        }
    }

    /// The commit point: the group stops serving the slots.
    fn release(&mut self, out: &mut Outgoing) {
        assert_eq!(out.unacknowledged, 1, "slots are released only after their verification");
        debug_assert!(!self.has_locks_in(&out.slots), "a lock never moves");
        (out.released, out.throttled) = (true, false);
        for partition in &mut self.partitions {
            let Some(tracker) = partition.descriptor.tracker.take() else { continue };
            partition.descriptor.retained = tracker.slots().clone();
            partition.set_slots(partition.descriptor.slots.difference(tracker.slots()));
        }
        self.index_partitions();
        self.announce(&out.assignments(true));
    }

    fn take_outgoing(&mut self, id: u64, released: bool) -> Option<Outgoing> {
        self.handoffs().outgoing.take_if(|out| out.id == id && out.released == released)
    }

    pub(super) fn on_ack(&mut self, id: u64) {
        if let Some(out) = self.take_outgoing(id, false) {
            let unacknowledged = out.unacknowledged - 1;
            self.send_batches(Outgoing { unacknowledged, silent_since: None, ..out });
        }
    }

    pub(super) fn on_refusal(&mut self, id: u64, failure: Failure) {
        if let Some(out) = self.take_outgoing(id, false) {
            self.abort(&out, failure);
        }
    }

    pub(super) fn on_owned(&mut self, id: u64) {
        let Some(out) = self.take_outgoing(id, true) else { return };
        self.finish(&out);
        if out.cancelled {
            self.fail_job(Failure::Cancelled);
        } else {
            self.offer_next(out.job, out.bound, 1, out.copied_bytes);
        }
    }

    /// Ends a released handoff: records the new owner, and starts to free the retained copy.
    fn finish(&mut self, out: &Outgoing) {
        let (group, to, slots) = (self.group, out.to(), &out.slots);
        tracing::info!(%group, %to, %slots, "slot handoff finished");
        let new = out.assignments(false);
        self.announce(&new);
        let (released, others) = (&mut self.handoffs().released, SlotSet::all().difference(slots));
        let older = released.iter().flat_map(|old| {
            let rest = SlotSet::from(old.slots).intersection(&others);
            Assignment::of(&rest, GroupId(old.group), old.epoch).collect::<Vec<_>>()
        });
        *released = older.chain(new).collect();
        let mut swept = Vec::new();
        for partition in &mut self.partitions {
            if !std::mem::take(&mut partition.descriptor.retained).is_empty() {
                partition.sessions.retain(&partition.descriptor.slots);
                swept.push(partition.descriptor.id);
            }
        }
        self.start_sweep(&swept, out.job.batch_bytes.div_ceil(SWEEP_BYTES_PER_RECORD));
    }

    /// Ends a handoff that is not released.
    fn abort(&mut self, out: &Outgoing, failure: Failure) {
        debug_assert!(!out.released, "a release is final");
        self.partitions.iter_mut().for_each(|partition| partition.descriptor.tracker = None);
        self.send(out.to(), &Message::Cancel, &[]);
        self.fail_job(failure);
    }

    fn fail_job(&mut self, failure: Failure) {
        tracing::warn!(group = %self.group, cause = %failure, "slot handoff ended early");
        let handoffs = self.handoffs();
        (handoffs.retiring, handoffs.failure) = (false, Some(failure));
    }

    pub(super) fn cancel_job(&mut self) -> Result<(), String> {
        let out = self.outgoing().ok_or("no handoff is running")?;
        let takes_back = out.released && Plant::CancelAfterRelease.is_enabled();
        if self.rest_of_job(&out.job, out.bound).next().is_none() && !takes_back {
            return Err("the handoff is committed and can no longer be cancelled".to_owned());
        }
        match self.handoffs().outgoing.take() {
            Some(out) if takes_back => {
                let descriptor = &mut self.partition(out.partition).descriptor;
                let slots = std::mem::take(&mut descriptor.retained).union(&descriptor.slots);
                self.activate([(out.partition, slots)]);
            }
            Some(out) if !out.released => self.abort(&out, Failure::Cancelled),
            out => self.handoffs().outgoing = out.map(|out| Outgoing { cancelled: true, ..out }),
        }
        Ok(())
    }

    /// Ends the job if `target` is its target, which will never reply.
    pub(super) fn end_job_for(&mut self, target: GroupId, failure: Failure) {
        match self.handoffs().outgoing.take_if(|out| out.to() == target) {
            Some(out) if out.released => {
                self.finish(&out);
                self.fail_job(failure);
            }
            Some(out) => self.abort(&out, failure),
            None => {}
        }
    }

    /// Called after each write of a client: keeps a silent target from affecting the clients. An
    /// idle source needs no timer, because it accumulates no changes.
    pub(in crate::kv) fn check_target(&mut self) {
        let Some(out) = self.outgoing().filter(|out| !out.released) else { return };
        let to = out.to();
        let now = self.partition(out.partition).clock.now;
        let backlog: usize =
            tracked(&self.partitions).map(|(_, tracker)| tracker.backlog_bytes()).sum();
        let Some(out) = self.handoffs.as_mut().and_then(|h| h.outgoing.as_mut()) else { return };
        let silent_ms = now - *out.silent_since.get_or_insert(now);
        let limit_ms = THROTTLE_TIMEOUT_MS << out.throttle_timeouts.min(THROTTLE_DOUBLINGS);
        if out.throttled && silent_ms > limit_ms {
            (out.throttled, self.report_due) = (false, true);
            out.throttle_timeouts += 1;
        }
        if out.awaits_locks() && silent_ms > LOCK_TIMEOUT_MS {
            self.end_job_for(to, Failure::Locked);
        } else if silent_ms > TIMEOUT_MS {
            self.end_job_for(to, Failure::TargetSilent);
        } else if backlog > BACKLOG_BYTES_MAX || out.throttle_timeouts > 2 * THROTTLE_DOUBLINGS {
            self.end_job_for(to, Failure::Backlog);
        }
    }
}
