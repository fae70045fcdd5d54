//! What a leader knows about one other member (thesis 3.5, 5.1, 10.2.2).

mod inflights;

use crate::config::Config;
use crate::ids::{Index, Tick};
use inflights::Inflights;

/// How entries are sent to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProgressState {
    /// Where its log departs from ours is unknown: one message, then wait for the answer.
    Probe {
        /// A message is out.
        sent: bool,
    },
    /// It follows: messages leave without waiting, up to the limit in flight.
    Replicate,
    /// What it needs was compacted: a snapshot is on its way, and nothing else until it answers.
    Snapshot,
}

/// A leader's view of one follower. `matched < next` always.
#[derive(Clone, Debug)]
// Steady replication uses only the first 64 bytes.
#[repr(C)]
pub(crate) struct Progress {
    /// The highest index known to be durable there and equal to ours.
    pub(crate) matched: Index,
    /// The next index to send.
    pub(crate) next: Index,
    /// When it last answered in this term.
    pub(crate) heard: Tick,
    /// The highest commit index sent to it.
    pub(crate) told_commit: Index,
    inflights: Inflights,
    pub(crate) state: ProgressState,
    /// Send something at the next poll, whatever the window says: find out what was lost.
    pub(crate) poke: bool,
    /// It has not been suspected of losses since the last regular heartbeat.
    pub(crate) trusted: bool,
    /// What it needs next is being fetched from the disk.
    pub(crate) fetching: bool,
    /// The newest round of reads it has confirmed.
    pub(crate) round: u64,
    /// The last entry of a log all of which is committed, and the first heartbeat that told it so.
    pub(crate) told_all: (Index, u64),
    /// In [`ProgressState::Snapshot`], the last index of the snapshot.
    pub(crate) snapshot_last: Index,
    /// In [`ProgressState::Snapshot`], when the transfer times out.
    pub(crate) snapshot_deadline: Tick,
}

const _: () = assert!(core::mem::offset_of!(Progress, fetching) < 64);

impl Progress {
    /// A follower of which nothing is known but that it has had time to answer since `now`.
    pub(crate) fn new(last: Index, now: Tick) -> Self {
        Self {
            state: ProgressState::Probe { sent: false },
            matched: Index(0),
            next: last.next(),
            heard: now,
            round: 0,
            told_commit: Index(0),
            told_all: (Index(0), 0),
            poke: false,
            trusted: true,
            fetching: false,
            snapshot_last: Index(0),
            snapshot_deadline: Tick(0),
            inflights: Inflights::default(),
        }
    }

    pub(crate) fn inflights(&self) -> &Inflights {
        &self.inflights
    }

    /// Gives memory back that only messages on their way need.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.inflights.shrink_to_fit();
    }

    /// Whether it was heard within so many ticks.
    pub(crate) fn is_active(&self, now: Tick, timeout: u64) -> bool {
        self.heard.0.saturating_add(timeout) > now.0
    }

    /// Whether an ordinary message may leave now.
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
        self.next <= last || self.poke
    }

    /// Whether entries leave as they come, and nothing else is to be done for it.
    #[inline(always)]
    pub(crate) fn keeps_up(&self, config: &Config) -> bool {
        let follows = matches!(self.state, ProgressState::Replicate);
        follows && !self.poke && !self.fetching && !self.inflights.is_full(config)
    }

    /// A message whose last entry is `last` (or which has none) has left, with so much payload.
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

    /// A snapshot that ends at `last` has left.
    pub(crate) fn sent_snapshot(&mut self, last: Index, until: Tick) {
        self.state = ProgressState::Snapshot;
        (self.snapshot_last, self.snapshot_deadline) = (last, until);
        self.next = self.next.max(last.next());
        self.inflights.clear();
    }

    /// The follower is to be probed from what is known to match: a snapshot was lost, or the way to
    /// it broke. With `wait` only after it has answered a heartbeat.
    pub(crate) fn probe(&mut self, wait: bool) {
        self.state = ProgressState::Probe { sent: wait };
        self.next = self.matched.next();
        self.poke = false;
        self.trusted = true;
        self.inflights.clear();
    }

    /// An acceptance arrived; the log goes back to `base`. Returns whether the match index rose.
    #[inline(always)]
    pub(crate) fn accepted(&mut self, matched: Index, base: impl FnOnce() -> Index) -> bool {
        let rose = matched > self.matched;
        if rose {
            self.matched = matched;
            self.next = self.next.max(matched.next());
        }
        self.inflights.free_to(matched);
        if self.state != ProgressState::Replicate {
            self.resume(matched, rose, base());
        }
        rose
    }

    /// Goes on to send entries without waiting, if the acceptance says that this is the time.
    #[cold]
    fn resume(&mut self, matched: Index, rose: bool, base: Index) {
        let over = match self.state {
            // Over when it was answered, not when some older message was.
            ProgressState::Probe { .. } => {
                matched >= self.matched && (rose || matched.next() == self.next)
            }
            // No longer needed once the log can go on from what matches, wherever the follower had
            // it from.
            ProgressState::Snapshot => self.matched >= base,
            ProgressState::Replicate => false,
        };
        if over {
            self.state = ProgressState::Replicate;
            self.next = self.matched.next();
        } else if self.state == ProgressState::Snapshot && self.matched >= self.snapshot_last {
            // It arrived, and what comes after it is gone as well: the next one.
            self.probe(false);
        }
    }

    /// A refusal of the message after `prev` arrived; `resume` is where our log may meet the
    /// follower's. Returns whether it was news: a stale refusal changes nothing.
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
                // At least one step back, never into what is known to match.
                self.next = resume.next().min(prev).max(self.matched.next());
            }
            ProgressState::Snapshot => return false,
        }
        self.state = ProgressState::Probe { sent: false };
        true
    }

    /// The follower answered a heartbeat and has everything. If it was being probed, as after its
    /// connection broke, no entry may ever come whose answer would end that.
    pub(crate) fn has_all(&mut self) {
        if matches!(self.state, ProgressState::Probe { .. }) {
            self.state = ProgressState::Replicate;
            self.next = self.matched.next();
        }
    }

    /// The follower answered a heartbeat while it lacks entries: whatever is out may be lost. Once
    /// per heartbeat interval: reads send heartbeats at any rate, and a slow disk is no loss.
    pub(crate) fn suspect_loss(&mut self) {
        if !core::mem::take(&mut self.trusted) {
            return;
        }
        match &mut self.state {
            ProgressState::Probe { sent } => *sent = false,
            ProgressState::Replicate => self.poke = true,
            // It may be there, and the answer lost: an empty message that follows it finds out.
            ProgressState::Snapshot => {
                self.next = self.snapshot_last.next();
                self.poke = true;
            }
        }
    }
}

#[cfg(test)]
mod tests;
