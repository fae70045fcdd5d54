//! The follower's handling of AppendEntries and heartbeats (thesis 3.5).

use crate::conf_change::ConfState;
use crate::entry::{Entry, EntryKind};
use crate::event::Fault;
use crate::ids::{INDEX_END, Index, LogId, NodeId};
use crate::log::Entries;
use crate::message::{
    AppendEntries, AppendEntriesReply, AppendOutcome, Heartbeat, HeartbeatReply, Message,
};
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;

impl<S: Storage> RaftCore<S> {
    /// Records contact with the leader of the current term. Returns false if the term has another
    /// leader, which stops the replica.
    pub(crate) fn follow(&mut self, from: NodeId) -> bool {
        if self.role == Role::Leader || self.leader.is_some_and(|leader| leader != from) {
            self.stop(Fault::TwoLeaders { term: self.term });
            return false;
        }
        if self.role != Role::Follower || self.leader.is_none() {
            self.become_follower(self.term, Some(from));
        }
        self.hear_leader();
        true
    }

    #[inline(always)]
    fn hear_leader(&mut self) {
        self.leader_heard = self.timers.now();
        self.lease_bound_until = self.timers.after(self.config.election_timeout_ticks);
    }

    /// Whether `m` qualifies for the fast path: it comes from the current leader and extends the
    /// log with current-term entries and no configuration. Such a message is valid and cannot
    /// conflict.
    #[inline(always)]
    pub(crate) fn is_fast_append(&self, from: NodeId, m: &AppendEntries) -> bool {
        let (term, last) = (self.term, self.log.last());
        let Some(chunk) = m.entries.chunk() else { return false };
        self.role == Role::Follower
            && self.leader == Some(from)
            && !self.is_installing()
            && (m.term, last.term, chunk.last.term) == (term, term, term)
            && m.prev == last
            && chunk.first == LogId::new(term, Index(last.index.0 + 1))
            && chunk.last.index.0 < INDEX_END
            && !chunk.is_discontiguous
            && !chunk.has_conf
    }

    /// The fast path of [`RaftCore::on_append_entries`]. Requires [`RaftCore::is_fast_append`].
    #[inline(always)]
    pub(crate) fn fast_append(&mut self, from: NodeId, m: AppendEntries) {
        self.log.append_all(m.entries);
        self.hear_leader();
        self.leader_commit = self.leader_commit.max(m.commit);
        let matched = self.log.last_index();
        self.persist.defer_ack(from, matched);
        self.advance_commit(m.commit.min(matched));
    }

    /// Appends the entries if the log contains the preceding one (thesis 3.5, Log Matching).
    pub(crate) fn on_append_entries(&mut self, from: NodeId, m: AppendEntries) {
        // Nothing is appended until a pending snapshot is durable. The message is dropped as if it
        // were lost.
        if !self.follow(from) || self.is_installing() {
            return;
        }
        // A new leader's commit index may be lower than the previous leader's.
        self.leader_commit = self.leader_commit.max(m.commit);
        let commit = self.log.commit;
        let prev = m.prev;
        let here = self.log.term_at(prev.index);
        if here != Some(prev.term) {
            if prev.index > commit {
                return self.reject(from, &m);
            }
            // A mismatch at or below the commit index means that the logs have diverged. Below the
            // compaction point there is nothing to compare.
            if here.is_some() {
                return self.stop(Fault::CommittedConflict { index: prev.index });
            }
        }
        let end = Index(prev.index.0 + m.entries.len() as u64);
        if !self.take_entries(prev.index, m.entries) {
            return;
        }
        // The logs match up to the commit index, even if a delayed message ends below it.
        let matched = end.max(commit);
        self.advance_commit(m.commit.min(matched));
        // A commit notice needs no reply. If it was also a probe for a lost acknowledgement, the
        // leader repeats it after a heartbeat, and the repetition commits nothing.
        let is_notice = end == prev.index && self.log.commit > commit;
        if !(is_notice && self.quiet.may_quiesce) {
            self.accept(from, matched);
        }
    }

    /// Appends the entries that the log lacks. Returns false if the replica stopped.
    fn take_entries(&mut self, prev: Index, entries: Entries) -> bool {
        // The first entries of a log take the slow path, which infers the predecessor.
        if prev == Index(0) || prev != self.log.last_index() || entries.has_conf() {
            return self.merge_entries(prev, entries);
        }
        self.log.append_all(entries);
        true
    }

    /// Truncates the log at the first conflict and appends the rest. Matching entries are kept, so
    /// a delayed message never shortens the log.
    fn merge_entries(&mut self, prev: Index, entries: Entries) -> bool {
        let lacking = if prev == self.log.last_index() { Some(0) } else { self.compare(&entries) };
        let Some(from) = lacking else {
            return false;
        };
        let lacking = if from == 0 { entries } else { entries[from..].to_vec().into() };
        let Some(LogId { term, index: first }) = lacking.first().map(|e| e.id) else {
            return true;
        };
        self.infer_predecessor(term);
        let mut conf_changed = false;
        if first <= self.log.last_index() {
            assert!(self.role != Role::Leader, "Leader Append-Only (thesis figure 3.2)");
            self.log.truncate(first);
            self.persist.truncate(first);
            conf_changed = self.conf.truncate(first);
        }
        for entry in lacking.iter().filter(|e| e.kind == EntryKind::ConfChange) {
            // Validation has already rejected configurations that do not decode.
            let conf = ConfState::decode(&entry.data).unwrap_or_default();
            self.conf.push(entry.id.index, conf);
            conf_changed = true;
        }
        self.log.append_all(lacking);
        if conf_changed {
            self.activate_conf();
        }
        true
    }

    /// Returns how many leading entries the log already has. Stops the replica and returns `None`
    /// if one conflicts with a committed entry.
    fn compare(&mut self, entries: &[Entry]) -> Option<usize> {
        for (place, entry) in entries.iter().enumerate() {
            let index = entry.id.index;
            let here = self.log.term_at(index);
            if here == Some(entry.id.term) {
                continue;
            }
            // Compacted entries are committed, so they match.
            if index <= self.log.commit && here.is_none() {
                continue;
            }
            if index <= self.log.commit {
                self.stop(Fault::CommittedConflict { index });
                return None;
            }
            return Some(place);
        }
        Some(entries.len())
    }

    #[cold]
    fn reject(&mut self, from: NodeId, m: &AppendEntries) {
        let prev = m.prev;
        let outcome = AppendOutcome::Rejected {
            prev: prev.index,
            hint: self.log.last_at_or_below(prev.index, prev.term),
            last: self.log.last_index(),
        };
        let reply = AppendEntriesReply { term: self.term, outcome };
        self.send(from, Message::AppendEntriesReply(reply));
    }

    pub(crate) fn on_heartbeat(&mut self, from: NodeId, m: Heartbeat) {
        if !self.follow(from) {
            return;
        }
        let last = self.log.last_index();
        if m.commit > last {
            // A heartbeat's commit index never exceeds what this replica acknowledged as durable.
            return self.stop(Fault::CommitBeyondLog { commit: m.commit, last });
        }
        self.advance_commit(m.commit);
        let reply = HeartbeatReply { term: self.term, round: m.round };
        self.send(from, Message::HeartbeatReply(reply));
    }

    /// Commits the whole log without a quorum, and becomes a follower without a leader. Use it to
    /// extract the state of a group that has lost its quorum for good.
    ///
    /// **The replica must never receive a message again,** not even after a restart: its group may
    /// commit other entries at the same indexes.
    pub fn force_commit(&mut self) {
        if !self.stopped {
            self.become_follower(self.term, None);
            self.advance_commit(self.log.last_index());
            self.finish_input();
        }
    }

    /// Whether the election timer is set, as it must be on every unquiesced non-leader voter.
    #[cfg(debug_assertions)]
    pub(crate) fn waits_for_leader(&self) -> bool {
        self.timers.is_set(crate::timer::Timer::Election)
    }
}
