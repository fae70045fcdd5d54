//! Sends snapshots to followers that need compacted entries. Each peer has one transfer and one
//! chunk in flight at a time, rate-limited to leave bandwidth for other traffic.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use net::{Answer, Bulk, Piece};
use raft_core::{
    GroupId, Index, InstallSnapshot, LogId, NodeId, SnapshotMeta, SnapshotStatus, Term,
};

use crate::shard::SnapshotJob;

/// The timeout for reading a chunk, and for its acknowledgement.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// The delay before a rejected snapshot is sent again. It doubles with each rejection.
const RETRY_FIRST: Duration = Duration::from_secs(2);
/// The maximum retry delay.
const RETRY_MAX: Duration = Duration::from_secs(300);

/// The state of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The next chunk will be read at `at`.
    Due { offset: u64, at: Instant },
    /// The worker is reading the next chunk.
    Reading { offset: u64, until: Instant },
    /// A chunk is in flight.
    Sent { until: Instant },
}

/// A snapshot for a follower.
#[derive(Debug)]
struct Transfer {
    group: GroupId,
    term: Term,
    snapshot: SnapshotMeta,
    file_bytes: u64,
    step: Step,
}

/// The transfers to one peer. Only the first is active.
#[derive(Debug)]
struct PeerQueue {
    to: NodeId,
    transfers: VecDeque<Transfer>,
}

/// The backoff of a group whose snapshot was rejected by a peer or could not be read.
#[derive(Clone, Copy, Debug)]
struct RetryState {
    times: u32,
    until: Instant,
}

/// An action that the host performs for a transfer.
#[derive(Debug)]
pub(crate) enum Action {
    /// Queues a job for the snapshot worker.
    Job(SnapshotJob),
    /// Sends a bulk frame to a peer.
    Send(NodeId, Bulk),
    /// Reports the transfer's status to the core.
    Report(GroupId, NodeId, SnapshotStatus),
}

/// The outgoing snapshot transfers of a shard.
#[derive(Debug)]
pub(crate) struct Transfers {
    queues: Vec<PeerQueue>,
    bytes_per_second: u64,
    /// When the rate limit allows the next chunk.
    free_at: Option<Instant>,
    /// Snapshots that were fully delivered and are being installed.
    delivered: BTreeMap<(NodeId, GroupId), LogId>,
    refused: BTreeMap<(NodeId, GroupId), RetryState>,
    actions: Vec<Action>,
}

impl Transfers {
    /// Creates an empty set of transfers that share `bytes_per_second`.
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        let bytes_per_second = bytes_per_second.max(1);
        Self {
            queues: Vec::new(),
            bytes_per_second,
            free_at: None,
            delivered: BTreeMap::new(),
            refused: BTreeMap::new(),
            actions: Vec::new(),
        }
    }

    /// Queues a snapshot that the core wants to send.
    pub(crate) fn begin(
        &mut self,
        to: NodeId,
        group: GroupId,
        message: &InstallSnapshot,
        now: Instant,
    ) {
        self.delivered.remove(&(to, group));
        if let Some(refused) = self.refused.get(&(to, group)) {
            if now < refused.until {
                // The core retries whenever the follower responds.
                return self.actions.push(Action::Report(group, to, SnapshotStatus::Failed));
            }
            if now > refused.until + 2 * RETRY_MAX {
                self.refused.remove(&(to, group));
            }
        }
        let place = match self.queues.iter().position(|queue| queue.to == to) {
            Some(place) => place,
            None => {
                self.queues.push(PeerQueue { to, transfers: VecDeque::new() });
                self.queues.len() - 1
            }
        };
        let transfers = &mut self.queues[place].transfers;
        let snapshot = (*message.snapshot).clone();
        // A repeated request means that the earlier transfer timed out.
        transfers.retain(|t| t.group != group);
        let at = self.free_at.map_or(now, |free_at| free_at.max(now));
        let step = Step::Due { offset: 0, at };
        transfers.push_back(Transfer { group, term: message.term, snapshot, file_bytes: 0, step });
    }

    /// Switches transfers that have not started to a newer snapshot. The old file may be deleted
    /// before they start.
    pub(crate) fn renew(&mut self, group: GroupId, newest: &SnapshotMeta) {
        let waiting = self.queues.iter_mut().flat_map(|queue| &mut queue.transfers);
        for transfer in waiting.filter(|t| t.group == group) {
            if matches!(transfer.step, Step::Due { offset: 0, .. }) {
                transfer.snapshot.clone_from(newest);
            }
        }
    }

    /// Sends a chunk that the worker has read.
    pub(crate) fn read(
        &mut self,
        to: NodeId,
        (group, index): (GroupId, Index),
        file_bytes: u64,
        offset: u64,
        data: Option<Bytes>,
        now: Instant,
    ) {
        let Some(transfer) = self.first(to).filter(|t| {
            t.group == group
                && t.snapshot.last.index == index
                && matches!(t.step, Step::Reading { offset: o, .. } if o == offset)
        }) else {
            return;
        };
        let Some(data) = data else {
            self.note_refusal(to, group, now);
            return self.fail_first(to);
        };
        transfer.file_bytes = file_bytes;
        transfer.step = Step::Sent { until: now + ANSWER_WAIT };
        let (term, snapshot) = (transfer.term, transfer.snapshot.clone());
        let nanos = data.len() as u64 * 1_000_000_000 / self.bytes_per_second;
        self.free_at = Some(self.free_at.unwrap_or(now).max(now) + Duration::from_nanos(nanos));
        let piece = Piece { group, term, snapshot, file_bytes, offset, data };
        self.actions.push(Action::Send(to, Bulk::Piece(piece)));
    }

    /// Processes a follower's acknowledgement of a chunk.
    pub(crate) fn answered(&mut self, from: NodeId, answer: &Answer, now: Instant) {
        let free_at = self.free_at.unwrap_or(now);
        let fits = |t: &&mut Transfer| {
            t.group == answer.group
                && t.snapshot.last == answer.last
                && matches!(t.step, Step::Sent { .. })
        };
        let Some(transfer) = self.first(from).filter(fits) else {
            return self.answered_late(from, answer, now);
        };
        let group = transfer.group;
        match answer.next {
            Some(offset) if offset < transfer.file_bytes => {
                transfer.step = Step::Due { offset, at: free_at };
                self.actions.push(Action::Report(group, from, SnapshotStatus::Moving));
            }
            // The follower's core reports the installation separately.
            Some(_) => {
                self.pop_first(from);
                self.delivered.insert((from, group), answer.last);
                self.actions.push(Action::Report(group, from, SnapshotStatus::Moving));
            }
            None => {
                self.note_refusal(from, group, now);
                self.fail_first(from);
            }
        }
    }

    /// Processes a keepalive or a restore failure for a fully delivered snapshot.
    fn answered_late(&mut self, from: NodeId, answer: &Answer, now: Instant) {
        let group = answer.group;
        if self.delivered.get(&(from, group)) != Some(&answer.last) {
            return;
        }
        let status = match answer.next {
            Some(_) => SnapshotStatus::Moving,
            None => {
                self.delivered.remove(&(from, group));
                self.note_refusal(from, group, now);
                SnapshotStatus::Failed
            }
        };
        self.actions.push(Action::Report(group, from, status));
    }

    /// Backs off after a rejection or a read error, because an immediate retry would fail too.
    fn note_refusal(&mut self, to: NodeId, group: GroupId, now: Instant) {
        let refused =
            self.refused.entry((to, group)).or_insert(RetryState { times: 0, until: now });
        let wait = RETRY_FIRST.saturating_mul(1 << refused.times.min(16)).min(RETRY_MAX);
        refused.times = refused.times.saturating_add(1);
        refused.until = now + wait;
        tracing::warn!(
            %group, %to, failures = refused.times, retry_seconds = wait.as_secs(),
            "snapshot rejected by the peer or unreadable locally; see the log output of both \
             nodes"
        );
    }

    /// Fails all transfers to a peer that is disconnected or does not support snapshots. Resets the
    /// backoff, because a restarted peer may accept them.
    pub(crate) fn lost(&mut self, to: NodeId) {
        self.delivered.retain(|(node, _), _| *node != to);
        self.refused.retain(|(node, _), _| *node != to);
        while self.first(to).is_some() {
            self.fail_first(to);
        }
    }

    /// Starts the reads that are due, and fails transfers that have timed out.
    pub(crate) fn advance_to(&mut self, now: Instant) {
        for place in 0..self.queues.len() {
            let PeerQueue { to, transfers } = &mut self.queues[place];
            let (to, Some(first)) = (*to, transfers.front_mut()) else {
                continue;
            };
            match first.step {
                Step::Due { offset, at } if at <= now => {
                    first.step = Step::Reading { offset, until: now + ANSWER_WAIT };
                    let (group, index) = (first.group, first.snapshot.last.index);
                    self.actions.push(Action::Job(SnapshotJob::Read { to, group, index, offset }));
                }
                Step::Reading { until, .. } | Step::Sent { until } if until <= now => {
                    self.fail_first(to);
                }
                _ => {}
            }
        }
    }

    /// Returns the next read or timeout.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let firsts = self.queues.iter().filter_map(|queue| queue.transfers.front());
        let deadlines = firsts.map(|t| match t.step {
            Step::Due { at, .. } => at,
            Step::Reading { until, .. } | Step::Sent { until } => until,
        });
        deadlines.min()
    }

    /// Takes the pending actions, in order.
    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    fn first(&mut self, to: NodeId) -> Option<&mut Transfer> {
        self.queues.iter_mut().find(|queue| queue.to == to)?.transfers.front_mut()
    }

    fn pop_first(&mut self, to: NodeId) -> Option<Transfer> {
        self.queues.iter_mut().find(|queue| queue.to == to)?.transfers.pop_front()
    }

    fn fail_first(&mut self, to: NodeId) {
        if let Some(transfer) = self.pop_first(to) {
            tracing::warn!(group = %transfer.group, %to, "snapshot transfer failed");
            self.actions.push(Action::Report(transfer.group, to, SnapshotStatus::Failed));
        }
    }
}

#[cfg(test)]
mod tests;
