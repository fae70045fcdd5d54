//! The follower side of a heartbeat set: the groups that one peer leads and this shard follows.

use std::collections::BTreeSet;

use raft_core::{Beat, BeatReply, Epoch, GroupId, Tick};

/// If more groups than this leave the set, the whole set is dropped.
const LEFT_MAX: usize = 4096;

/// The outcome of processing a coalesced heartbeat.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BeatOutcome {
    /// The heartbeat is late, a duplicate or from an older epoch. Ignore it.
    Stale,
    /// The heartbeat refers to an unknown set. The peer's followers must unquiesce.
    Unknown,
    /// The heartbeat is valid. Its changes from index `new_from` on are new.
    Accepted { new_from: usize },
}

/// The follower side of one peer's set. The slots record which groups are quiesced.
#[derive(Debug, Default)]
pub(super) struct Following {
    epoch: Epoch,
    seq: u64,
    version: u64,
    /// The set is known in this epoch.
    known: bool,
    heard: Tick,
    /// When the peer was last busy, capped by the grace period. Its timeout counts from there.
    busy_at: Tick,
    /// The number of quiesced followers.
    pub(super) quiesced: usize,
    /// The groups in the set that are not quiesced.
    left: BTreeSet<GroupId>,
    reply_due: bool,
}

impl Following {
    /// When the last valid heartbeat arrived.
    pub(super) fn heard(&self) -> Tick {
        self.heard
    }

    /// When the peer times out, or `None` if no follower is quiesced.
    pub(super) fn deadline(&self, timeout: u64) -> Option<Tick> {
        (self.quiesced > 0).then(|| Tick(self.heard.max(self.busy_at).0.saturating_add(timeout)))
    }

    /// The peer is busy at tick `at`.
    pub(super) fn note_busy(&mut self, at: Tick, grace_ticks: u64) {
        self.busy_at = at.min(Tick(self.heard.0.saturating_add(grace_ticks)));
    }

    /// Whether `beat` starts a new epoch, which invalidates the current set.
    pub(super) fn is_superseded(&self, beat: &Beat) -> bool {
        beat.epoch > self.epoch
    }

    /// Processes a heartbeat. If it starts a new epoch, unquiesce all followers first.
    pub(super) fn beat(&mut self, beat: &Beat, now: Tick) -> BeatOutcome {
        if beat.epoch < self.epoch || beat.epoch == self.epoch && beat.seq <= self.seq {
            return BeatOutcome::Stale;
        }
        if beat.epoch > self.epoch {
            *self = Self { epoch: beat.epoch, known: true, ..Self::default() };
        }
        self.seq = beat.seq;
        self.reply_due = true;
        let missed = self.version.checked_sub(beat.base).map(|n| n as usize);
        match missed.filter(|n| self.known && *n <= beat.changes.len()) {
            Some(new_from) => {
                self.heard = now;
                self.version = beat.base + beat.changes.len() as u64;
                BeatOutcome::Accepted { new_from }
            }
            None => BeatOutcome::Unknown,
        }
    }

    /// Records that a group in the set is not quiesced. Every reply from now on lists it.
    pub(super) fn leave(&mut self, group: GroupId) {
        self.left.insert(group);
    }

    /// A group is no longer in the set.
    pub(super) fn drop(&mut self, group: GroupId) {
        self.left.remove(&group);
    }

    /// Whether so many groups have left that the whole set should be dropped.
    pub(super) fn is_abandoned(&self) -> bool {
        self.left.len() > LEFT_MAX
    }

    /// Forgets the set. Further replies in this epoch confirm nothing.
    pub(super) fn forget(&mut self) {
        self.known = false;
        self.quiesced = 0;
        self.left.clear();
    }

    pub(super) fn has_reply(&self) -> bool {
        self.reply_due
    }

    /// Takes the pending reply, built from the current state.
    pub(super) fn take_reply(&mut self, incarnation: u64) -> Option<BeatReply> {
        std::mem::take(&mut self.reply_due).then(|| BeatReply {
            epoch: self.epoch,
            incarnation,
            seq: self.seq,
            version: self.version,
            known: self.known,
            left: self.left.iter().copied().collect(),
        })
    }
}
