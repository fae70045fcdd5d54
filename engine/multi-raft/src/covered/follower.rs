//! The follower side of a heartbeat set: the groups that one peer leads and this shard follows.

use std::collections::BTreeSet;

use raft_core::{Beat, BeatReply, Epoch, GroupId, Tick};

/// If more groups than this leave the set, the whole set is dropped.
const LEFT_MAX: usize = 4096;

/// The outcome of processing a coalesced heartbeat.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// The heartbeat is late, a duplicate or from an older epoch. Ignore it.
    Stale,
    /// The heartbeat refers to an unknown set. The peer's followers must unquiesce.
    Unknown,
    /// The heartbeat is valid. Its changes from index `new_from` on are new.
    Heard { new_from: usize },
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
    excused: Tick,
    /// The number of quiesced followers.
    pub(super) hanging: usize,
    /// The groups in the set that are not quiesced.
    left: BTreeSet<GroupId>,
    answer_due: bool,
}

impl Following {
    /// When the last valid heartbeat arrived.
    pub(super) fn heard(&self) -> Tick {
        self.heard
    }

    /// When the peer times out, or `None` if no follower is quiesced.
    pub(super) fn deadline(&self, patience: u64) -> Option<Tick> {
        (self.hanging > 0).then(|| Tick(self.heard.max(self.excused).0.saturating_add(patience)))
    }

    /// The peer is busy at tick `at`.
    pub(super) fn excuse(&mut self, at: Tick, grace_ticks: u64) {
        self.excused = at.min(Tick(self.heard.0.saturating_add(grace_ticks)));
    }

    /// Whether `beat` starts a new epoch, which invalidates the current set.
    pub(super) fn is_superseded(&self, beat: &Beat) -> bool {
        beat.epoch > self.epoch
    }

    /// Processes a heartbeat. If it starts a new epoch, unquiesce all followers first.
    pub(super) fn beat(&mut self, beat: &Beat, now: Tick) -> Meaning {
        if beat.epoch < self.epoch || beat.epoch == self.epoch && beat.seq <= self.seq {
            return Meaning::Stale;
        }
        if beat.epoch > self.epoch {
            *self = Self { epoch: beat.epoch, known: true, ..Self::default() };
        }
        self.seq = beat.seq;
        self.answer_due = true;
        let missed = self.version.checked_sub(beat.base).map(|n| n as usize);
        match missed.filter(|n| self.known && *n <= beat.changes.len()) {
            Some(new_from) => {
                self.heard = now;
                self.version = beat.base + beat.changes.len() as u64;
                Meaning::Heard { new_from }
            }
            None => Meaning::Unknown,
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
        self.hanging = 0;
        self.left.clear();
    }

    pub(super) fn has_answer(&self) -> bool {
        self.answer_due
    }

    /// Takes the pending reply, built from the current state.
    pub(super) fn answer(&mut self, incarnation: u64) -> Option<BeatReply> {
        std::mem::take(&mut self.answer_due).then(|| BeatReply {
            epoch: self.epoch,
            incarnation,
            seq: self.seq,
            version: self.version,
            known: self.known,
            left: self.left.iter().copied().collect(),
        })
    }
}
