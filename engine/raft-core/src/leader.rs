//! The leader: commitment, heartbeats, CheckQuorum and stepping down (thesis 3.5, 3.6.2, 6.2).

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};

use bytes::Bytes;

use crate::entry::EntryKind;
use crate::event::Event;
use crate::ids::{Index, LogId, NodeId, Tick};
use crate::lease::Lease;
use crate::message::{AppendEntriesReply, AppendOutcome, Heartbeat, HeartbeatReply, Message};
use crate::progress::Progress;
use crate::promise::Holders;
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;
use crate::timer::Timer;
use crate::transfer::Transfer;

/// The leader's state for one term.
#[derive(Clone, Debug, Default)]
// Steady replication uses only the first 64 bytes.
#[repr(C)]
pub(crate) struct Leadership {
    /// One per member, in member order. The leader's own slot is unused.
    pub(crate) progress: Vec<Progress>,
    /// The index of the term's initial no-op entry.
    pub(crate) start: Index,
    /// Payload bytes appended in this term and not yet committed.
    pub(crate) uncommitted_bytes: usize,
    pub(crate) transfer: Option<Transfer>,
    /// There may be new messages to send since the last poll.
    pub(crate) sends_due: bool,
    /// The next poll sends heartbeats.
    pub(crate) heartbeat_due: bool,
    /// The next poll sends the commit index to followers that lack it.
    pub(crate) notice_due: bool,
    /// Whether `holders` has any, so that a commit need not load that field.
    pub(crate) has_holders: bool,
    /// The latest heartbeat round. A reply confirms the round that it echoes.
    pub(crate) round: u64,
    /// The last index when the heartbeat timer last fired.
    pub(crate) last_at_heartbeat: Index,
    pub(crate) lease: Lease,
    pub(crate) holders: Holders,
}

const _: () = assert!(core::mem::offset_of!(Leadership, has_holders) < 64);
const _: () = assert!(size_of::<Leadership>() <= 112, "an idle leader is small");

/// The leader state, if any. Boxed because most replicas are followers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lead(Option<Box<Leadership>>);

/// The empty state that a [`Lead`] without a value dereferences to.
static NOT_LEADING: Leadership = Leadership {
    progress: Vec::new(),
    start: Index(0),
    uncommitted_bytes: 0,
    round: 0,
    last_at_heartbeat: Index(0),
    lease: Lease::NONE,
    transfer: None,
    sends_due: false,
    heartbeat_due: false,
    notice_due: false,
    has_holders: false,
    holders: Holders::NONE,
};

impl Lead {
    fn begin(leadership: Leadership) -> Self {
        Self(Some(Box::new(leadership)))
    }
}

impl Deref for Lead {
    type Target = Leadership;

    #[inline]
    fn deref(&self) -> &Leadership {
        self.0.as_deref().unwrap_or(&NOT_LEADING)
    }
}

impl DerefMut for Lead {
    #[inline]
    fn deref_mut(&mut self) -> &mut Leadership {
        self.0.get_or_insert_with(empty)
    }
}

/// Cold because a leader already has its state.
#[cold]
fn empty() -> Box<Leadership> {
    Box::default()
}

impl<S: Storage> RaftCore<S> {
    pub(crate) fn become_leader(&mut self) {
        assert!(self.role == Role::Candidate, "only a candidate is elected (thesis 3.4)");
        let (last, now) = (self.log.last_index(), self.timers.now());
        self.role = Role::Leader;
        self.leader = Some(self.config.id);
        // Winning an election proves that this log has every committed entry.
        self.predecessor = LogId::default();
        self.timers.stop_all();
        let progress = self.members.ids().map(|_| Progress::new(last, now)).collect();
        self.lead =
            Lead::begin(Leadership { progress, start: last.next(), ..Leadership::default() });
        self.append_own(EntryKind::NoOp, Bytes::new());
        self.update_peer_timers();
    }

    /// Starts the heartbeat and CheckQuorum timers, or stops them if there are no peers.
    pub(crate) fn update_peer_timers(&mut self) {
        if !self.has_peers() {
            self.timers.stop(Timer::CheckQuorum);
            self.timers.stop(Timer::Heartbeat);
            return;
        }
        if self.config.check_quorum && !self.timers.is_set(Timer::CheckQuorum) {
            let timeout = self.config.election_timeout_ticks;
            self.timers.set(Timer::CheckQuorum, self.timers.after(timeout));
        }
        if !self.timers.is_set(Timer::Heartbeat) {
            let interval = self.config.heartbeat_interval_ticks;
            self.timers.set(Timer::Heartbeat, self.timers.after(interval));
        }
    }

    /// Returns a member's progress, or `None` unless this replica is the leader.
    pub(crate) fn progress_of(&mut self, id: NodeId) -> Option<&mut Progress> {
        let position = self.members.position(id).filter(|_| self.role == Role::Leader)?;
        self.lead.progress.get_mut(position)
    }

    /// Whether the group has a member other than this replica.
    pub(crate) fn has_peers(&self) -> bool {
        self.members.len() > usize::from(self.position.is_some())
    }

    /// The largest value that a quorum has reached, using `own` for this replica.
    #[inline]
    pub(crate) fn quorum_value(&self, own: u64, value: impl Fn(&Progress) -> u64) -> u64 {
        let (progress, me) = (&self.lead.progress, self.position);
        let value = |p: usize| if Some(p) == me { own } else { value(&progress[p]) };
        self.members.quorum_value(value)
    }

    /// Whether this is a leader that has committed an entry of its own term: only then does its
    /// commit index cover everything committed before (thesis 6.4).
    pub(crate) fn is_established(&self) -> bool {
        self.role == Role::Leader && self.log.commit >= self.lead.start
    }

    pub(crate) fn fire_leader_timers(&mut self) {
        if self.timers.fire(Timer::CheckQuorum) {
            if !self.hears_quorum() {
                return self.become_follower(self.term, None);
            }
            if self.has_hung_disk() {
                self.prompt_successor();
                return self.become_follower(self.term, None);
            }
        }
        if self.timers.fire(Timer::Transfer) {
            self.abort_transfer();
        }
        if self.timers.fire(Timer::Snapshot) {
            self.expire_snapshots();
        }
        if self.timers.fire(Timer::Heartbeat) {
            self.lead.heartbeat_due |= !self.entries_replace_heartbeat();
            self.lead.last_at_heartbeat = self.log.last_index();
            self.lead.progress.iter_mut().for_each(|p| p.may_suspect_loss = true);
            let interval = self.config.heartbeat_interval_ticks;
            self.timers.set(Timer::Heartbeat, self.timers.after(interval));
        }
        if self.timers.fire(Timer::CommitNotice) {
            self.lead.notice_due = true;
            self.lead.sends_due = true;
        }
    }

    /// Whether every follower has acknowledged new entries since the last heartbeat was due, on a
    /// crowded host or with quiescence enabled. Only heartbeats renew a lease or confirm a read.
    fn entries_replace_heartbeat(&self) -> bool {
        let (config, since) = (&*self.config, self.lead.last_at_heartbeat);
        let has_acknowledged = |(position, progress): (usize, &Progress)| {
            Some(position) == self.position || progress.matched > since && progress.keeps_up(config)
        };
        (self.quiet.is_crowded || self.quiet.may_quiesce)
            && config.lease_ticks == 0
            && !self.reads.has_rounds()
            && config.heartbeat_interval_ticks <= config.election_timeout_ticks / 4
            && self.lead.progress.iter().enumerate().all(has_acknowledged)
    }

    /// Whether a quorum has replied within the election timeout. Re-arms the CheckQuorum timer. A
    /// partitioned leader must not block clients and reject votes indefinitely (thesis 6.2).
    fn hears_quorum(&mut self) -> bool {
        let now = self.timers.now();
        let heard = self.quorum_value(now.0, |p| p.heard.0);
        let until = heard.saturating_add(self.config.election_timeout_ticks);
        self.timers.set(Timer::CheckQuorum, Tick(until));
        until > now.0
    }

    /// Whether a local write has been pending for two election timeouts, while the followers
    /// committed without it or the leader is not established. Entries that are not durable stay in
    /// memory and cannot be applied, so another replica should lead. If the other disks are stalled
    /// too, no replica could be elected, and an established leader stays to serve reads.
    fn has_hung_disk(&self) -> bool {
        let timeout = 2 * self.config.election_timeout_ticks;
        let since = self.persist.waiting_since();
        let is_stalled =
            since.is_some_and(|since| since.0.saturating_add(timeout) <= self.timers.now().0);
        is_stalled && (self.log.commit > self.log.durable || !self.is_established())
    }

    pub(crate) fn on_append_reply(&mut self, position: usize, m: &AppendEntriesReply) {
        if self.role != Role::Leader {
            return;
        }
        let lead = &mut *self.lead;
        let progress = &mut lead.progress[position];
        progress.heard = self.timers.now();
        match m.outcome {
            AppendOutcome::Accepted { matched } => self.on_accepted(position, matched),
            AppendOutcome::Rejected { prev, hint, .. } => {
                let resume = self.log.resume_index(hint);
                lead.sends_due |= progress.rejected(prev, resume);
            }
            AppendOutcome::Stale => {}
        }
    }

    /// Handles a follower's acknowledgement that its log durably matches up to `matched`.
    #[inline(always)]
    pub(crate) fn on_accepted(&mut self, position: usize, matched: Index) {
        let lead = &mut *self.lead;
        let progress = &mut lead.progress[position];
        progress.heard = self.timers.now();
        if !progress.accepted(matched, || self.log.base().index) {
            lead.sends_due = true;
            return;
        }
        // If all entries have been sent, this reply alone needs no poll.
        lead.sends_due |= progress.awaits(self.log.last_index());
        if lead.transfer.is_some() {
            self.maybe_send_timeout_now();
        }
        if matched > self.log.commit {
            self.maybe_commit();
        }
    }

    pub(crate) fn on_heartbeat_reply(&mut self, position: usize, m: HeartbeatReply) {
        if self.role != Role::Leader {
            return;
        }
        let (now, last) = (self.timers.now(), self.log.last_index());
        let progress = &mut self.lead.progress[position];
        progress.heard = now;
        progress.round = progress.round.max(m.round);
        if progress.matched < last {
            progress.suspect_loss();
            self.lead.sends_due = true;
        } else {
            progress.mark_caught_up();
        }
        self.confirm_round();
    }

    /// Commits the highest index that is durable on a quorum, if its entry is of the current term:
    /// an older entry on a quorum may still be overwritten (thesis 3.6.2). The leader's own disk
    /// counts like any other.
    #[inline]
    pub(crate) fn maybe_commit(&mut self) {
        let mut index = Index(self.quorum_value(self.log.durable.0, |p| p.matched.0));
        if self.lead.has_holders {
            index = self.limit_to_holders(index);
        }
        if index > self.log.commit && self.log.term_at(index) == Some(self.term) {
            self.commit_own(index);
        }
    }

    /// Commits a current-term entry that is durable on a quorum.
    #[inline]
    fn commit_own(&mut self, index: Index) {
        let old = self.log.commit;
        let lead = &mut *self.lead;
        // Uncommitted entries are not applied yet, so they are still in memory.
        let freed = self.log.payload(old.next().max(lead.start), index);
        lead.uncommitted_bytes = lead.uncommitted_bytes.saturating_sub(freed);
        let is_first = old < lead.start;
        self.advance_commit(index);
        if is_first {
            self.events.push(Event::Established { term: self.term });
        }
        if !self.quiet.is_crowded && self.has_peers() {
            self.schedule_commit_notice(old);
        }
        if is_first || self.conf.newest_index() > old {
            self.finish_conf_change();
        }
    }

    /// AppendEntries carry the commit index. If none is sent by the next tick, an empty one is.
    /// With quiescence enabled, a group that keeps committing waits longer for its next entries.
    #[inline]
    fn schedule_commit_notice(&mut self, old_commit: Index) {
        if self.quiet.may_quiesce && old_commit > self.lead.last_at_heartbeat {
            let ticks = self.config.heartbeat_interval_ticks.div_ceil(3);
            self.timers.set(Timer::CommitNotice, self.timers.after(ticks));
        } else {
            self.timers.set_earlier(Timer::CommitNotice, self.timers.after(1));
        }
    }

    /// Makes the next poll send the commit index to followers that lack it, instead of waiting for
    /// the next entries or tick. Call it when a client is waiting at a follower. Does nothing
    /// unless this replica is the leader.
    pub fn handle_commit_awaited(&mut self) {
        if self.role == Role::Leader {
            self.lead.notice_due = true;
            self.lead.sends_due = true;
        }
    }

    /// Queues one heartbeat per follower, after the heartbeat timer or for a read round.
    #[inline(never)]
    pub(crate) fn send_heartbeats(&mut self) {
        self.lead.heartbeat_due = false;
        if self.config.lease_ticks > 0 || self.quiet.may_quiesce {
            // Number each round, so that a reply identifies when its heartbeat was sent.
            self.lead.round += 1;
        }
        if self.config.lease_ticks > 0 {
            let (round, now) = (self.lead.round, self.timers.now());
            self.lead.lease.sent(round, now);
        }
        let lead = &mut *self.lead;
        for (position, to) in self.members.ids().enumerate() {
            if Some(position) == self.position {
                continue;
            }
            let progress = &mut lead.progress[position];
            // Capped at the match index: the follower's later entries may differ (thesis 3.5).
            let commit = progress.matched.min(self.log.commit);
            progress.sent_commit = progress.sent_commit.max(commit);
            if commit == self.log.last_index() && progress.sent_full_commit.0 != commit {
                progress.sent_full_commit = (commit, lead.round);
            }
            let heartbeat = Heartbeat { term: self.term, commit, round: lead.round };
            self.outbox.push(to, Message::Heartbeat(heartbeat));
        }
    }
}
