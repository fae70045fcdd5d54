//! Sending entries to followers (thesis 3.5, 10.2.2).

use core::mem;

use crate::event::{Event, Fault};
use crate::ids::{Index, LogId};
use crate::log::Entries;
use crate::message::{AppendEntries, Message};
use crate::progress::ProgressState;
use crate::raft::RaftCore;
use crate::sink::ReadySink;
use crate::storage::{Storage, StorageError};

impl<S: Storage> RaftCore<S> {
    /// Sends each follower the entries that flow control allows. Called once per poll, so that the
    /// proposals between two polls are batched into one message per follower.
    #[inline(always)]
    pub(crate) fn send_appends(&mut self, sink: &mut impl ReadySink) {
        let lead = &mut *self.lead;
        if !mem::take(&mut lead.sends_due) {
            return;
        }
        let notice = mem::take(&mut lead.notice_due);
        let last = self.log.last_index();
        let is_direct = self.log.submitted < last && self.outbox.is_empty();
        let first = if is_direct { self.send_newest(sink) } else { 0 };
        for position in first..self.lead.progress.len() {
            // A failed read for an earlier follower stops the replica and drops all progress.
            if Some(position) == self.position || self.stopped {
                continue;
            }
            if notice || self.lead.progress[position].awaits(last) {
                self.send_appends_to(position, notice);
            }
        }
    }

    /// Sends the entries proposed since the last poll to each follower that lacks only those.
    /// Returns the position of the first follower that needs anything else.
    #[inline(always)]
    fn send_newest(&mut self, sink: &mut impl ReadySink) -> usize {
        let (term, commit, config) = (self.term, self.log.commit, &*self.config);
        let newest = self.log.newest().filter(|(_, c)| c.payload <= config.message_bytes_max);
        let Some((prev, chunk)) = newest else { return 0 };
        let followers = self.lead.progress.iter_mut().zip(self.members.ids());
        for (position, (progress, to)) in followers.enumerate() {
            if to == config.id {
                continue;
            }
            if progress.next != chunk.first.index || !progress.keeps_up(config) {
                return position;
            }
            progress.sent(Some(chunk.last.index), chunk.payload);
            progress.sent_commit = commit;
            let entries = Entries::sharing(chunk);
            sink.send(to, Message::AppendEntries(AppendEntries { term, prev, commit, entries }));
        }
        usize::MAX
    }

    #[inline(never)]
    fn send_appends_to(&mut self, position: usize, notice: bool) {
        let progress = &mut self.lead.progress[position];
        let follows = progress.state == ProgressState::Replicate;
        let mut wanted = mem::take(&mut progress.probe_due)
            || notice && follows && progress.sent_commit < self.log.commit;
        // In the Snapshot state, send only an empty append that checks whether it was installed.
        let checks_snapshot = progress.state == ProgressState::Snapshot
            && wanted
            && self.log.term_at(progress.snapshot_last).is_some();
        loop {
            let progress = &self.lead.progress[position];
            let open = progress.may_send(&self.config) && !progress.fetching;
            let more = open && progress.next <= self.log.last_index();
            // An empty message detects lost messages, or carries the commit index.
            if !more && !wanted || !open && !follows && !checks_snapshot {
                return;
            }
            wanted = false;
            if !self.send_append(position, more) || !more {
                return;
            }
            if self.lead.progress[position].next > self.log.last_index() {
                return;
            }
        }
    }

    /// Queues one AppendEntries, with or without entries, or a snapshot if the entries were
    /// compacted. Returns whether a message was queued.
    fn send_append(&mut self, position: usize, with_entries: bool) -> bool {
        let next = self.lead.progress[position].next;
        let prev = next.prev();
        if with_entries && let Some((prev, entries)) = self.reusable_entries(prev) {
            self.queue_append(position, prev, entries);
            return true;
        }
        // The previous entry was compacted, so the follower's log cannot be checked against it.
        let Some(prev_term) = self.log.term_at(prev) else {
            return self.send_snapshot(position);
        };
        let entries = if with_entries {
            let (last, bytes_max) = (self.log.last_index(), self.config.message_bytes_max);
            match self.log.read(&self.storage, next, last, bytes_max) {
                Ok(entries) => entries,
                Err(StorageError::Pending) => {
                    self.lead.progress[position].fetching = true;
                    self.events.push(Event::Fetch { from: next, to: last });
                    return false;
                }
                // The storage was compacted, and the host has not reported it.
                Err(StorageError::Compacted) if next <= self.log.applied => {
                    return self.send_snapshot(position);
                }
                Err(error) => {
                    self.stop(Fault::Storage { index: next, error });
                    return false;
                }
            }
        } else {
            Entries::default()
        };
        self.queue_append(position, LogId::new(prev_term, prev), entries);
        true
    }

    /// Returns the entries just queued for the previous follower, if they also follow `prev`. No
    /// AppendEntries stays in the outbox between polls, so that message is current.
    #[inline]
    fn reusable_entries(&self, prev: Index) -> Option<(LogId, Entries)> {
        match self.outbox.last() {
            Some(Message::AppendEntries(m)) if m.prev.index == prev && !m.entries.is_empty() => {
                Some((m.prev, m.entries.clone()))
            }
            _ => None,
        }
    }

    #[inline(always)]
    fn queue_append(&mut self, position: usize, prev: LogId, entries: Entries) {
        let (term, commit) = (self.term, self.log.commit);
        let progress = &mut self.lead.progress[position];
        let last = Index(prev.index.0 + entries.len() as u64);
        let with_entries = !entries.is_empty();
        progress.sent(with_entries.then_some(last), entries.payload_bytes());
        progress.sent_commit = commit;
        let to = self.members.id(position);
        self.outbox.push(to, Message::AppendEntries(AppendEntries { term, prev, commit, entries }));
    }
}
