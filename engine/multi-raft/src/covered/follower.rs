//! The set of groups led by one other node that this node covers, as this side keeps it.

use std::collections::BTreeSet;

use raft_core::{Beat, BeatReply, Epoch, GroupId, Tick};

/// More groups than this do not leave one by one: the whole set ends.
const LEFT_MAX: usize = 4096;

/// What a beat means.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// It is late, repeated, or of a conversation that is over: nothing.
    Stale,
    /// It is of a set that is not known here: nothing hangs on the sender any more.
    Unknown,
    /// It counts; its changes from this one on are new.
    Heard { new_from: usize },
}

/// The set of one peer. Which groups hang stands with the groups.
#[derive(Debug, Default)]
pub(super) struct Following {
    epoch: Epoch,
    seq: u64,
    version: u64,
    /// The set is known in this epoch.
    known: bool,
    heard: Tick,
    /// Until when the silence of the peer does not count, because it was busy.
    excused: Tick,
    /// How many groups hang.
    pub(super) hanging: usize,
    /// Groups of the set that do not hang.
    left: BTreeSet<GroupId>,
    answer_due: bool,
}

impl Following {
    /// When the peer was heard for the groups that hang.
    pub(super) fn heard(&self) -> Tick {
        self.heard
    }

    /// When the peer counts as lost, if that matters to anybody.
    pub(super) fn deadline(&self, patience: u64) -> Option<Tick> {
        (self.hanging > 0).then(|| Tick(self.heard.max(self.excused).0.saturating_add(patience)))
    }

    /// The peer is busy at tick `at`.
    pub(super) fn excuse(&mut self, at: Tick, grace_ticks: u64) {
        self.excused = at.min(Tick(self.heard.0.saturating_add(grace_ticks)));
    }

    /// Whether a beat begins another conversation: what hangs here does so on one that is over.
    pub(super) fn is_superseded(&self, beat: &Beat) -> bool {
        beat.epoch > self.epoch
    }

    /// Takes a beat; nothing may hang if it begins another conversation.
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

    /// A group of the set does not hang any more, or never did: the peer learns it before anything
    /// else that this node answers.
    pub(super) fn leave(&mut self, group: GroupId) {
        self.left.insert(group);
    }

    /// A group is no longer in the set.
    pub(super) fn drop(&mut self, group: GroupId) {
        self.left.remove(&group);
    }

    /// Whether so many have left that the whole set had better end.
    pub(super) fn is_abandoned(&self) -> bool {
        self.left.len() > LEFT_MAX
    }

    /// Forgets the set: in this conversation nothing is confirmed any more.
    pub(super) fn forget(&mut self) {
        self.known = false;
        self.hanging = 0;
        self.left.clear();
    }

    /// Whether an answer is due.
    pub(super) fn has_answer(&self) -> bool {
        self.answer_due
    }

    /// The answer that is due, with what is true by now.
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
