//! The set of groups led here that one other node covers, as this side keeps it.

use std::collections::VecDeque;

use raft_core::{Beat, BeatReply, CoverChange, Epoch, GroupId, Seen, Term, Tick};

/// Changes in one beat at most: what is left waits for the answer.
const CHANGES_MAX: usize = 4096;
/// Beats whose time of leaving is remembered.
const SENT_MAX: usize = 64;
/// Changes nobody has answered, beyond twice the groups there are: then the set begins anew.
const BACKLOG_MAX: usize = 1 << 16;

/// What an answer means.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// It is late, repeated, or of another conversation: nothing.
    Stale,
    /// The other side does not know the set, or is not who it was: begin anew.
    Broken,
    /// It counts. These groups are now covered, these others are not any more.
    Heard { agreed: Vec<GroupId>, left: Vec<GroupId> },
}

/// The set for one peer. A group is in it from some version on; the peer covers those whose version
/// it has answered, and has not said to have left.
#[derive(Debug)]
pub(super) struct Leading {
    epoch: Epoch,
    seq: u64,
    /// The newest beat that was answered, when it left, and the version the answer named.
    answered: u64,
    asked: Tick,
    agreed: u64,
    /// What follows that version.
    changes: VecDeque<CoverChange>,
    /// Since which version each slot is in the set; zero for those that are not.
    since: Vec<u64>,
    members: usize,
    sent: VecDeque<(u64, Tick)>,
    /// When anything of the peer was heard last.
    heard: Option<Tick>,
    /// Until when the silence of the peer does not count, because it was busy.
    excused: Tick,
    /// The run of the peer that answers in this epoch.
    run: Option<u64>,
}

impl Leading {
    pub(super) fn new(incarnation: u64) -> Self {
        Self {
            epoch: Epoch { incarnation, session: 1 },
            seq: 0,
            answered: 0,
            asked: Tick(0),
            agreed: 0,
            changes: VecDeque::new(),
            since: Vec::new(),
            members: 0,
            sent: VecDeque::new(),
            heard: None,
            excused: Tick(0),
            run: None,
        }
    }

    fn version(&self) -> u64 {
        self.agreed + self.changes.len() as u64
    }

    fn since(&self, slot: u32) -> u64 {
        self.since.get(slot as usize).copied().unwrap_or(0)
    }

    pub(super) fn is_member(&self, slot: u32) -> bool {
        self.since(slot) > 0
    }

    /// When the peer was heard, for a group that it covers.
    pub(super) fn seen(&self, slot: u32) -> Option<Seen> {
        let since = self.since(slot);
        let heard = self.heard.filter(|_| since > 0 && since <= self.agreed)?;
        Some(Seen { heard, asked: self.asked })
    }

    /// Whether the peer was heard so recently.
    pub(super) fn is_alive(&self, now: Tick, patience: u64) -> bool {
        self.heard.is_some_and(|heard| now.0 < heard.max(self.excused).0.saturating_add(patience))
    }

    /// The peer is busy at tick `at`.
    pub(super) fn excuse(&mut self, at: Tick, grace_ticks: u64) {
        if let Some(heard) = self.heard {
            self.excused = at.min(Tick(heard.0.saturating_add(grace_ticks)));
        }
    }

    /// A sign of life.
    pub(super) fn hear(&mut self, now: Tick) {
        self.heard = Some(now);
    }

    /// Whether there is anything to say, or anybody to keep.
    pub(super) fn is_needed(&self) -> bool {
        self.members > 0 || !self.changes.is_empty()
    }

    /// When the peer counts as lost, if that matters to anybody.
    pub(super) fn deadline(&self, patience: u64) -> Option<Tick> {
        let heard = self.heard.filter(|_| self.is_needed())?;
        Some(Tick(heard.max(self.excused).0.saturating_add(patience)))
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.changes.len() > 2 * self.since.len() + BACKLOG_MAX
    }

    pub(super) fn cover(&mut self, slot: u32, group: GroupId, term: Term) {
        debug_assert!(!self.is_member(slot), "group is already in the heartbeat set");
        if self.since.len() <= slot as usize {
            let length = slot as usize + 1;
            if length > self.since.capacity() {
                self.since.reserve_exact(length + length / 16 - self.since.len());
            }
            self.since.resize(length, 0);
        }
        self.changes.push_back(CoverChange::Cover { group, term });
        self.since[slot as usize] = self.version();
        self.members += 1;
    }

    /// Takes a group out of the set, if it is in it.
    pub(super) fn uncover(&mut self, slot: u32, group: GroupId) {
        if self.is_member(slot) {
            self.since[slot as usize] = 0;
            self.members -= 1;
            self.changes.push_back(CoverChange::Uncover { group });
        }
    }

    /// The slots that are in the set.
    pub(super) fn members(&self) -> Vec<u32> {
        (0..self.since.len() as u32).filter(|s| self.is_member(*s)).collect()
    }

    /// Forgets the set, and that the peer was heard.
    pub(super) fn reset(&mut self) {
        let epoch = Epoch { session: self.epoch.session + 1, ..self.epoch };
        let since = std::mem::take(&mut self.since);
        *self = Self { epoch, ..Self::new(epoch.incarnation) };
        self.since = since;
        self.since.fill(0);
    }

    /// The next beat, which leaves now.
    pub(super) fn beat(&mut self, now: Tick) -> Beat {
        self.seq += 1;
        if self.sent.len() == SENT_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((self.seq, now));
        let changes = self.changes.iter().take(CHANGES_MAX).copied().collect();
        Beat { epoch: self.epoch, seq: self.seq, base: self.agreed, changes }
    }

    /// Takes an answer. Who is said to have left is out of the set; the peer is told so.
    pub(super) fn answer(
        &mut self,
        reply: &BeatReply,
        now: Tick,
        slot_of: impl Fn(GroupId) -> Option<u32>,
    ) -> Answer {
        let due = reply.seq > self.answered && reply.seq <= self.seq;
        if reply.epoch != self.epoch || !due {
            return Answer::Stale;
        }
        let same_run = *self.run.get_or_insert(reply.incarnation) == reply.incarnation;
        let fits = reply.version >= self.agreed && reply.version <= self.version();
        if !reply.known || !same_run || !fits {
            return Answer::Broken;
        }
        self.answered = reply.seq;
        self.heard = Some(now);
        while self.sent.front().is_some_and(|(seq, _)| *seq <= reply.seq) {
            if let Some((seq, at)) = self.sent.pop_front() {
                if seq == reply.seq {
                    self.asked = at;
                }
            }
        }
        let news = (reply.version - self.agreed) as usize;
        let agreed = self.changes.drain(..news).filter_map(|change| match change {
            CoverChange::Cover { group, .. } => Some(group),
            CoverChange::Uncover { .. } => None,
        });
        let agreed = agreed.collect();
        self.agreed = reply.version;
        let mut left = Vec::new();
        for &group in &reply.left {
            // One that came into the set after what the peer speaks of has not left it.
            let member =
                slot_of(group).filter(|slot| (1..=reply.version).contains(&self.since(*slot)));
            if let Some(slot) = member {
                self.uncover(slot, group);
                left.push(group);
            }
        }
        Answer::Heard { agreed, left }
    }
}
