//! Sends snapshots to followers that need compacted entries. Each peer has one transfer at a time,
//! with a window of chunks in flight.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use net::flow::ChunkWindow;
use net::transfers::{Progress, TransferPhase, TransferTable};
use net::{Answer, Bulk, Piece};
use raft_core::{
    GroupId, Index, InstallSnapshot, LogId, NodeId, SnapshotMeta, SnapshotStatus, Term,
};

use crate::api::state_machine::CHUNK_BYTES;
use crate::shard::SnapshotJob;

/// A transfer with chunks in flight fails after this time without progress.
const ANSWER_WAIT: Duration = Duration::from_secs(10);
/// The bytes in flight to all peers, which their transfers share equally.
const SHARD_BYTES_MAX: u64 = 32 << 20;
/// Maximum pending reads of a transfer. The worker's other jobs wait behind them.
const READS_MAX: usize = 8;
/// The rate limit lets a transfer make up for a delay of this length.
const BURST: Duration = Duration::from_millis(20);

/// The delay before a rejected snapshot is sent again. It doubles with each rejection.
const RETRY_FIRST: Duration = Duration::from_secs(2);
/// The maximum retry delay.
const RETRY_MAX: Duration = Duration::from_secs(300);

/// A snapshot for a follower.
#[derive(Debug)]
struct Transfer {
    group: GroupId,
    term: Term,
    snapshot: SnapshotMeta,
}

/// The transfers to one peer. Only the first is active.
#[derive(Debug)]
struct PeerQueue {
    to: NodeId,
    transfers: VecDeque<Transfer>,
    window: ChunkWindow,
    /// `None` until the first transfer has started.
    active: Option<Active>,
}

/// The state of the transfer that has started.
#[derive(Debug)]
struct Active {
    /// `None` until the first chunk has been read.
    file_bytes: Option<u64>,
    /// The offsets of the chunks that the worker is reading.
    reads: VecDeque<u64>,
    /// The timeout of the chunks in flight.
    until: Instant,
    /// `None` until the receiver has said where to continue.
    progress: Option<Progress>,
}

impl PeerQueue {
    /// Whether another chunk may be read, if the transfer may have `share` bytes in flight.
    fn has_room(&self, share: u64) -> bool {
        let Some(active) = &self.active else { return !self.transfers.is_empty() };
        let in_flight = self.window.in_flight();
        active.reads.len() < READS_MAX
            && in_flight.end - in_flight.start < share
            && self.window.has_room(active.file_bytes.unwrap_or(0))
    }

    fn timeout(&self) -> Option<Instant> {
        self.active.as_ref().filter(|_| !self.window.in_flight().is_empty()).map(|it| it.until)
    }

    /// Returns the job that reads the next chunk.
    fn next_read(&mut self, now: Instant, uptime: Duration) -> Option<SnapshotJob> {
        let Transfer { group, snapshot, .. } = self.transfers.front()?;
        let until = self.timeout().unwrap_or(now + ANSWER_WAIT);
        let new = || Active { file_bytes: None, reads: VecDeque::new(), until, progress: None };
        let (active, offset) = (self.active.get_or_insert_with(new), self.window.take(uptime));
        active.reads.push_back(offset);
        active.until = until;
        Some(SnapshotJob::Read { to: self.to, group: *group, index: snapshot.last.index, offset })
    }

    fn pop_first(&mut self) -> Option<Transfer> {
        self.active = None;
        self.window.rewind();
        self.transfers.pop_front()
    }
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
    /// The peers that have a transfer.
    queues: Vec<PeerQueue>,
    /// The origin of the windows' clock.
    started: Instant,
    table: TransferTable,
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
            started: Instant::now(),
            table: TransferTable::default(),
            bytes_per_second,
            free_at: None,
            delivered: BTreeMap::new(),
            refused: BTreeMap::new(),
            actions: Vec::new(),
        }
    }

    /// Sets the table that lists the progress.
    pub(crate) fn listed_in(self, table: TransferTable) -> Self {
        Self { table, ..self }
    }

    /// Queues a snapshot that the core wants to send. A peer without flow control gets a small
    /// window.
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
                let (transfers, window) = (VecDeque::new(), ChunkWindow::new(CHUNK_BYTES));
                self.queues.push(PeerQueue { to, transfers, window, active: None });
                self.queues.len() - 1
            }
        };
        let (queue, snapshot) = (&mut self.queues[place], (*message.snapshot).clone());
        // A repeated request means that the earlier transfer timed out.
        if queue.transfers.front().is_some_and(|first| first.group == group) {
            queue.pop_first();
        }
        queue.transfers.retain(|t| t.group != group);
        queue.transfers.push_back(Transfer { group, term: message.term, snapshot });
    }

    /// Switches transfers that have not started to a newer snapshot. The old file may be deleted
    /// before they start.
    pub(crate) fn renew(&mut self, group: GroupId, newest: &SnapshotMeta) {
        for PeerQueue { transfers, active, .. } in &mut self.queues {
            let waiting = transfers.iter_mut().skip(active.is_some().into());
            waiting.filter(|t| t.group == group).for_each(|t| t.snapshot.clone_from(newest));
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
        let Some((transfer, active, _)) = find_active(&mut self.queues, to, group) else { return };
        if transfer.snapshot.last.index != index || active.reads.front() != Some(&offset) {
            return;
        }
        let Some(data) = data else {
            self.note_refusal(to, group, now);
            return self.fail_first(to);
        };
        active.reads.pop_front();
        (active.file_bytes, active.until) = (Some(file_bytes), now + ANSWER_WAIT);
        let (term, snapshot) = (transfer.term, transfer.snapshot.clone());
        let nanos = data.len() as u64 * 1_000_000_000 / self.bytes_per_second;
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        self.free_at =
            Some(self.free_at.unwrap_or(now).max(earliest) + Duration::from_nanos(nanos));
        let piece = Piece { group, term, snapshot, file_bytes, offset, data };
        self.actions.push(Action::Send(to, Bulk::Piece(piece)));
    }

    /// Processes a follower's acknowledgement of a chunk.
    pub(crate) fn answered(&mut self, from: NodeId, answer: &Answer, now: Instant) {
        let group = answer.group;
        let found = find_active(&mut self.queues, from, group);
        let found = found.filter(|(transfer, ..)| transfer.snapshot.last == answer.last);
        let Some((_, Active { file_bytes: Some(file_bytes), until, progress, .. }, window)) = found
        else {
            return self.answered_late(from, answer, now);
        };
        match answer.next {
            // The peer keeps one partial file per group. Starting again would discard that of the
            // other sender in turn, without end, and block the queues of both.
            Some(offset) if offset < window.stored() => {
                tracing::info!(%group, to = %from, "the peer has discarded a partial snapshot");
                self.note_refusal(from, group, now);
                self.fail_first(from);
            }
            Some(offset) if offset < *file_bytes => {
                let before = window.stored();
                if !window.acknowledge(offset, now - self.started) {
                    return;
                }
                *until = now + ANSWER_WAIT;
                progress.iter().for_each(|progress| progress.add(offset - before));
                progress.get_or_insert_with(|| {
                    let total = Some(*file_bytes);
                    self.table
                        .begin(group, TransferPhase::Sending, Some(from), total)
                        .resumed_at(offset)
                });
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
        while self.queues.iter().any(|queue| queue.to == to) {
            self.fail_first(to);
        }
    }

    /// Starts the reads that are due, and fails transfers that have timed out.
    #[inline]
    pub(crate) fn advance_to(&mut self, now: Instant) {
        if !self.queues.is_empty() {
            self.start_reads(now);
            let is_late = |queue: &&PeerQueue| queue.timeout().is_some_and(|at| at <= now);
            while let Some(queue) = self.queues.iter().find(is_late) {
                self.fail_first(queue.to);
            }
        }
    }

    fn start_reads(&mut self, now: Instant) {
        if self.free_at.is_some_and(|at| now < at) {
            return;
        }
        let share = self.share();
        for queue in &mut self.queues {
            while queue.has_room(share) {
                self.actions.extend(queue.next_read(now, now - self.started).map(Action::Job));
            }
        }
    }

    /// The bytes that one transfer may have in flight. Under a low rate limit, more would cause
    /// pauses in which the transfer times out.
    fn share(&self) -> u64 {
        (SHARD_BYTES_MAX.min(self.bytes_per_second) / self.queues.len() as u64).max(1)
    }

    /// Returns the next read or timeout.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.queues.iter().filter_map(|queue| match queue.has_room(self.share()) {
            true => self.free_at.or(Some(self.started)),
            false => queue.timeout(),
        });
        deadlines.min()
    }

    /// Takes the pending actions, in order.
    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    fn pop_first(&mut self, to: NodeId) -> Option<Transfer> {
        let first = self.queues.iter_mut().find(|queue| queue.to == to)?.pop_first();
        self.queues.retain(|queue| !queue.transfers.is_empty());
        first
    }

    fn fail_first(&mut self, to: NodeId) {
        if let Some(transfer) = self.pop_first(to) {
            tracing::warn!(group = %transfer.group, %to, "snapshot transfer failed");
            self.actions.push(Action::Report(transfer.group, to, SnapshotStatus::Failed));
        }
    }
}

/// Returns the transfer of `group` to a peer, if it has started.
fn find_active(
    queues: &mut [PeerQueue],
    to: NodeId,
    group: GroupId,
) -> Option<(&Transfer, &mut Active, &mut ChunkWindow)> {
    let PeerQueue { transfers, window, active, .. } = queues.iter_mut().find(|it| it.to == to)?;
    Some((transfers.front().filter(|first| first.group == group)?, active.as_mut()?, window))
}

#[cfg(test)]
mod tests;
