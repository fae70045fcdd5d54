//! The leader's replication progress for one follower (thesis 3.5, 5.1, 10.2.2).

mod inflights;

use crate::config::Config;
use crate::ids::{Index, Tick};
use inflights::Inflights;

/// How entries are sent to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProgressState {
    /// The last matching index is unknown: send one message, then wait for the reply.
    Probe {
        /// A probe is in flight.
        sent: bool,
    },
    /// Messages are pipelined, up to the in-flight limit.
    Replicate,
    /// The entries it needs were compacted. A snapshot is in flight, and no entries are sent.
    Snapshot,
}

/// A leader's view of one follower. `matched < next` always.
#[derive(Clone, Debug)]
// Steady replication uses only the first 64 bytes.
#[repr(C)]
pub(crate) struct Progress {
    /// The highest index known to be durable on the follower and to match the leader's log.
    pub(crate) matched: Index,
    /// The next index to send.
    pub(crate) next: Index,
    /// When it last replied in this term.
    pub(crate) heard: Tick,
    /// The highest commit index sent to it.
    pub(crate) sent_commit: Index,
    inflights: Inflights,
    pub(crate) state: ProgressState,
    /// Send a message at the next poll even if the window is full, to detect lost messages.
    pub(crate) probe_due: bool,
    /// [`Progress::suspect_loss`] has not acted since the last periodic heartbeat.
    pub(crate) may_suspect_loss: bool,
    /// The next entries to send are being fetched from disk.
    pub(crate) fetching: bool,
    /// The latest heartbeat round that it has acknowledged.
    pub(crate) round: u64,
    /// The last commit index sent to it that covered the whole log, and the first heartbeat round
    /// that carried it.
    pub(crate) sent_full_commit: (Index, u64),
    /// In [`ProgressState::Snapshot`], the last index of the snapshot.
    pub(crate) snapshot_last: Index,
    /// In [`ProgressState::Snapshot`], when the transfer times out.
    pub(crate) snapshot_deadline: Tick,
}

const _: () = assert!(core::mem::offset_of!(Progress, fetching) < 64);

impl Progress {
    /// Starts probing after index `last`. The follower counts as heard at `now`.
    pub(crate) fn new(last: Index, now: Tick) -> Self {
        Self {
            state: ProgressState::Probe { sent: false },
            matched: Index(0),
            next: last.next(),
            heard: now,
            round: 0,
            sent_commit: Index(0),
            sent_full_commit: (Index(0), 0),
            probe_due: false,
            may_suspect_loss: true,
            fetching: false,
            snapshot_last: Index(0),
            snapshot_deadline: Tick(0),
            inflights: Inflights::default(),
        }
    }

    pub(crate) fn inflights(&self) -> &Inflights {
        &self.inflights
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.inflights.shrink_to_fit();
    }

    /// Whether it replied within the last `timeout` ticks.
    pub(crate) fn is_active(&self, now: Tick, timeout: u64) -> bool {
        self.heard.0.saturating_add(timeout) > now.0
    }

    /// Whether flow control allows sending entries now.
    #[inline]
    pub(crate) fn may_send(&self, config: &Config) -> bool {
        match self.state {
            ProgressState::Probe { sent } => !sent,
            ProgressState::Replicate => !self.inflights.is_full(config),
            ProgressState::Snapshot => false,
        }
    }

    /// Whether anything of a log that ends at `last` has yet to be sent, or a probe is due.
    #[inline(always)]
    pub(crate) fn awaits(&self, last: Index) -> bool {
        self.next <= last || self.probe_due
    }

    /// Whether new entries can be pipelined at once, with no probe or fetch pending.
    #[inline(always)]
    pub(crate) fn keeps_up(&self, config: &Config) -> bool {
        let follows = matches!(self.state, ProgressState::Replicate);
        follows && !self.probe_due && !self.fetching && !self.inflights.is_full(config)
    }

    /// Records a sent message, with its last index (`None` if it is empty) and payload size.
    #[inline]
    pub(crate) fn sent(&mut self, last: Option<Index>, bytes: usize) {
        match &mut self.state {
            ProgressState::Probe { sent } => *sent = true,
            ProgressState::Replicate => {
                if let Some(last) = last {
                    self.next = last.next();
                    self.inflights.push(last, bytes);
                }
            }
            ProgressState::Snapshot => {}
        }
    }

    /// Records a sent snapshot that ends at `last` and times out at `until`.
    pub(crate) fn sent_snapshot(&mut self, last: Index, until: Tick) {
        self.state = ProgressState::Snapshot;
        (self.snapshot_last, self.snapshot_deadline) = (last, until);
        self.next = self.next.max(last.next());
        self.inflights.clear();
    }

    /// Probes from the match index, after a failed snapshot or a broken connection. With `wait`,
    /// the probe is sent only after the follower replies to a heartbeat.
    pub(crate) fn probe(&mut self, wait: bool) {
        self.state = ProgressState::Probe { sent: wait };
        self.next = self.matched.next();
        self.probe_due = false;
        self.may_suspect_loss = true;
        self.inflights.clear();
    }

    /// Handles an acceptance. `base` returns the base of the leader's log. Returns whether the
    /// match index advanced.
    #[inline(always)]
    pub(crate) fn accepted(&mut self, matched: Index, base: impl FnOnce() -> Index) -> bool {
        let advanced = matched > self.matched;
        if advanced {
            self.matched = matched;
            self.next = self.next.max(matched.next());
        }
        self.inflights.free_to(matched);
        if self.state != ProgressState::Replicate {
            self.resume(matched, advanced, base());
        }
        advanced
    }

    /// Returns to [`ProgressState::Replicate`] if the acceptance ends the probe or snapshot.
    #[cold]
    fn resume(&mut self, matched: Index, advanced: bool, base: Index) {
        let over = match self.state {
            // A reply to an older message does not end the probe.
            ProgressState::Probe { .. } => {
                matched >= self.matched && (advanced || matched.next() == self.next)
            }
            // The snapshot is unnecessary once the log can continue from the match index, however
            // the follower got there.
            ProgressState::Snapshot => self.matched >= base,
            ProgressState::Replicate => false,
        };
        if over {
            self.state = ProgressState::Replicate;
            self.next = self.matched.next();
        } else if self.state == ProgressState::Snapshot && self.matched >= self.snapshot_last {
            // The snapshot arrived, but the entries after it are compacted too. Send another.
            self.probe(false);
        }
    }

    /// Handles the rejection of the message that follows `prev`. `resume` is the highest index at
    /// which the logs may match. Returns false, and changes nothing, if the rejection is stale.
    pub(crate) fn rejected(&mut self, prev: Index, resume: Index) -> bool {
        match self.state {
            ProgressState::Replicate => {
                if prev <= self.matched {
                    return false;
                }
                self.next = self.matched.next();
                self.inflights.clear();
            }
            ProgressState::Probe { .. } => {
                if prev.next() != self.next || prev <= self.matched {
                    return false;
                }
                // Move back at least one entry, but not past the match index.
                self.next = resume.next().min(prev).max(self.matched.next());
            }
            ProgressState::Snapshot => return false,
        }
        self.state = ProgressState::Probe { sent: false };
        true
    }

    /// Ends a probe when a follower with the whole log replies to a heartbeat, as after a
    /// reconnect. An idle group might never send an entry whose reply would end it.
    pub(crate) fn mark_caught_up(&mut self) {
        if matches!(self.state, ProgressState::Probe { .. }) {
            self.state = ProgressState::Replicate;
            self.next = self.matched.next();
        }
    }

    /// Handles a heartbeat reply from a follower that lacks entries: messages in flight may be
    /// lost. Acts once per heartbeat interval, since reads trigger heartbeats at any rate and the
    /// follower's disk may just be slow.
    pub(crate) fn suspect_loss(&mut self) {
        if !core::mem::take(&mut self.may_suspect_loss) {
            return;
        }
        match &mut self.state {
            ProgressState::Probe { sent } => *sent = false,
            ProgressState::Replicate => self.probe_due = true,
            // The snapshot may be installed and the reply lost. Check with an empty append.
            ProgressState::Snapshot => {
                self.next = self.snapshot_last.next();
                self.probe_due = true;
            }
        }
    }
}

#[cfg(test)]
mod tests;
