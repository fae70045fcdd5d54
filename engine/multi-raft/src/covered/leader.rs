//! The leader side of a heartbeat set: the groups that this shard leads and one peer follows.

use std::collections::VecDeque;

use raft_core::{Beat, BeatReply, CoverChange, Epoch, GroupId, Seen, Term, Tick};

/// The maximum number of changes per heartbeat. The rest wait for the reply.
const CHANGES_MAX: usize = 4096;
/// The number of heartbeats whose send time is kept.
const SENT_MAX: usize = 64;
/// The set is reset if its unacknowledged changes exceed twice the number of slots by this much.
const BACKLOG_MAX: usize = 1 << 16;
/// Every heartbeat repeats the unacknowledged changes. With more than this, reads do not add
/// heartbeats to one that is in flight.
const REPEATED_CHANGES_MAX: usize = 64;
/// The maximum number of read rounds that wait for one peer.
const READS_MAX: usize = 1 << 15;

/// A read round that waits for the peer's reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct AskedRead {
    pub(super) slot: u32,
    pub(super) round: u64,
    /// The first heartbeat that was built after the read had arrived.
    pub(super) seq: u64,
    /// The version at which the group joined the set. It differs for another term or replica.
    since: u64,
}

/// The outcome of processing a heartbeat reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReplyOutcome {
    /// The reply is late, a duplicate or from another epoch. Ignore it.
    Stale,
    /// The peer does not know the set, has restarted or reports an invalid version. Reset the set.
    Broken,
    /// The reply is valid. It acknowledges the groups in `agreed`; those in `left` have left the
    /// set.
    Accepted { agreed: Vec<GroupId>, left: Vec<GroupId> },
}

/// The leader side of one peer's set. A group's follower counts as quiesced once the peer has
/// acknowledged the version that added the group, until the peer reports that it has left.
#[derive(Debug)]
pub(super) struct Leading {
    epoch: Epoch,
    seq: u64,
    /// The latest acknowledged heartbeat, its send time, and the set version in its reply.
    acked_seq: u64,
    asked: Tick,
    agreed: u64,
    /// The changes after that version.
    changes: VecDeque<CoverChange>,
    /// The version at which each slot joined the set, or zero if it is not a member.
    since: Vec<u64>,
    members: usize,
    sent: VecDeque<(u64, Tick)>,
    /// In ascending order of heartbeat.
    reads: VecDeque<AskedRead>,
    /// The last contact with the peer.
    heard: Option<Tick>,
    /// When the peer was last busy, capped by the grace period. Its timeout counts from there.
    busy_at: Tick,
    /// The incarnation of the peer that replies in this epoch.
    peer_incarnation: Option<u64>,
}

impl Leading {
    pub(super) fn new(incarnation: u64) -> Self {
        Self {
            epoch: Epoch { incarnation, session: 1 },
            seq: 0,
            acked_seq: 0,
            asked: Tick(0),
            agreed: 0,
            changes: VecDeque::new(),
            since: Vec::new(),
            members: 0,
            sent: VecDeque::new(),
            reads: VecDeque::new(),
            heard: None,
            busy_at: Tick(0),
            peer_incarnation: None,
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

    /// The last exchange with the peer, if it has acknowledged the slot as a member.
    pub(super) fn seen(&self, slot: u32) -> Option<Seen> {
        let since = self.since(slot);
        let heard = self.heard.filter(|_| since > 0 && since <= self.agreed)?;
        Some(Seen { heard, asked: self.asked })
    }

    /// Whether the next heartbeat may be used to confirm a read of the slot.
    pub(super) fn can_confirm(&self, slot: u32) -> bool {
        let max = if self.acked_seq == self.seq { CHANGES_MAX } else { REPEATED_CHANGES_MAX };
        self.is_member(slot) && self.changes.len() <= max && self.reads.len() < READS_MAX
    }

    /// Makes a read round wait for the reply to heartbeat `seq`, which is not built yet.
    pub(super) fn ask(&mut self, slot: u32, round: u64, seq: u64) {
        debug_assert!(seq > self.seq, "a read is confirmed by a later heartbeat");
        self.reads.push_back(AskedRead { slot, round, seq, since: self.since(slot) });
    }

    pub(super) fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Whether a read waits for the next heartbeat.
    pub(super) fn has_new_reads(&self) -> bool {
        self.reads.back().is_some_and(|read| read.seq > self.seq)
    }

    /// Takes a read whose heartbeat has its reply, and whose group has stayed in the set.
    pub(super) fn take_read(&mut self) -> Option<AskedRead> {
        loop {
            let read = *self.reads.front().filter(|read| read.seq <= self.acked_seq)?;
            self.reads.pop_front();
            if read.since == self.since(read.slot) {
                return Some(read);
            }
        }
    }

    /// Whether the peer followed the slot's leader in its current term after heartbeat `seq` or a
    /// later one had arrived.
    pub(super) fn confirms(&self, slot: u32, seq: u64) -> bool {
        seq <= self.acked_seq && self.seen(slot).is_some()
    }

    /// Whether the peer has made contact and has not timed out since.
    pub(super) fn is_alive(&self, now: Tick, timeout: u64) -> bool {
        self.heard.is_some_and(|heard| now.0 < heard.max(self.busy_at).0.saturating_add(timeout))
    }

    /// The peer is busy at tick `at`.
    pub(super) fn note_busy(&mut self, at: Tick, grace_ticks: u64) {
        if let Some(heard) = self.heard {
            self.busy_at = at.min(Tick(heard.0.saturating_add(grace_ticks)));
        }
    }

    pub(super) fn record_contact(&mut self, now: Tick) {
        self.heard = Some(now);
    }

    /// Whether the set has members or unacknowledged changes.
    pub(super) fn is_needed(&self) -> bool {
        self.members > 0 || !self.changes.is_empty()
    }

    /// When the peer times out, or `None` if the set is unused or the peer has made no contact.
    pub(super) fn deadline(&self, timeout: u64) -> Option<Tick> {
        let heard = self.heard.filter(|_| self.is_needed())?;
        Some(Tick(heard.max(self.busy_at).0.saturating_add(timeout)))
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.changes.len() > 2 * self.since.len() + BACKLOG_MAX
    }

    pub(super) fn add(&mut self, slot: u32, group: GroupId, term: Term) {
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

    /// Removes a group from the set, if it is a member.
    pub(super) fn remove(&mut self, slot: u32, group: GroupId) {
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

    /// Starts a new epoch with an empty set, and forgets the last contact.
    pub(super) fn reset(&mut self) {
        let epoch = Epoch { session: self.epoch.session + 1, ..self.epoch };
        let since = std::mem::take(&mut self.since);
        *self = Self { epoch, ..Self::new(epoch.incarnation) };
        self.since = since;
        self.since.fill(0);
    }

    /// Builds heartbeat `seq`, and records `now` as its send time.
    pub(super) fn beat(&mut self, seq: u64, now: Tick) -> Beat {
        debug_assert!(seq > self.seq, "sequence numbers increase");
        self.seq = seq;
        if !self.has_reads() {
            self.reads.shrink_to_fit();
        }
        if self.sent.len() == SENT_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((self.seq, now));
        let changes = self.changes.iter().take(CHANGES_MAX).copied().collect();
        Beat { epoch: self.epoch, seq: self.seq, base: self.agreed, changes }
    }

    /// Processes a reply. Groups that it lists as left are removed, which the next heartbeats
    /// report.
    pub(super) fn on_reply(
        &mut self,
        reply: &BeatReply,
        now: Tick,
        slot_of: impl Fn(GroupId) -> Option<u32>,
    ) -> ReplyOutcome {
        let due = reply.seq > self.acked_seq && reply.seq <= self.seq;
        if reply.epoch != self.epoch || !due {
            return ReplyOutcome::Stale;
        }
        let same_incarnation =
            *self.peer_incarnation.get_or_insert(reply.incarnation) == reply.incarnation;
        let fits = reply.version >= self.agreed && reply.version <= self.version();
        if !reply.known || !same_incarnation || !fits {
            return ReplyOutcome::Broken;
        }
        self.acked_seq = reply.seq;
        self.heard = Some(now);
        while self.sent.front().is_some_and(|(seq, _)| *seq <= reply.seq) {
            if let Some((seq, at)) = self.sent.pop_front()
                && seq == reply.seq
            {
                self.asked = at;
            }
        }
        if reply.version == self.agreed && reply.left.is_empty() {
            return ReplyOutcome::Accepted { agreed: Vec::new(), left: Vec::new() };
        }
        let acked_changes = (reply.version - self.agreed) as usize;
        let agreed = self.changes.drain(..acked_changes).filter_map(|change| match change {
            CoverChange::Cover { group, .. } => Some(group),
            CoverChange::Uncover { .. } => None,
        });
        let agreed = agreed.collect();
        self.agreed = reply.version;
        let mut left = Vec::new();
        for &group in &reply.left {
            // A group that joined the set after the reply's version has not left it.
            let member =
                slot_of(group).filter(|slot| (1..=reply.version).contains(&self.since(*slot)));
            if let Some(slot) = member {
                self.remove(slot, group);
                left.push(group);
            }
        }
        ReplyOutcome::Accepted { agreed, left }
    }
}
