//! Where snapshots meet the lanes and the worker of a host.

use std::time::{Duration, Instant};

use net::{Answer, Bulk};
use raft_core::NodeId;

use super::Host;
use crate::shard::{Arrived, OPERATOR, SnapshotEvent, SnapshotJob};
use crate::transport::snapshots::Action;

/// How often the sender of a snapshot hears that it is being restored; it gives up on one that it
/// has heard nothing of for much longer.
const REMIND_EVERY: Duration = Duration::from_secs(5);

impl Host {
    /// What became of work on snapshot files.
    pub(super) fn snapshot_news(&mut self, event: SnapshotEvent) {
        let now = self.work.now;
        match event {
            SnapshotEvent::ToSend { to, group, index, file_bytes, offset, data }
                if to != OPERATOR =>
            {
                self.transfers.read(to, (group, index), file_bytes, offset, data, now);
            }
            SnapshotEvent::Kept { from, group, last, next } => {
                // If the lane is gone the sender knows.
                self.peers.push_bulk(from, &Bulk::Answer(Answer { group, last, next }));
            }
            event => self.with_shard(|shard, io| shard.snapshot_news(event, io)),
        }
    }

    /// What bulk frames of a node have brought.
    pub(super) fn take_bulk(&mut self, from: NodeId) {
        while let Some(bulk) = self.peers.next_bulk(from) {
            match bulk {
                Bulk::Note(bytes) => self.receive_control(from, &bytes),
                Bulk::Answer(answer) => self.transfers.answered(from, &answer, self.work.now),
                Bulk::Piece(piece) => {
                    let group = piece.group;
                    self.shard.defer_snapshot_request(group);
                    if !self.shard.takes_snapshots(group) {
                        self.metrics.peers_refused.add(1);
                        tracing::debug!(%group, %from, "a piece of a snapshot is refused");
                    } else if self.shard.is_stale_term(group, piece.term) {
                        // Two who send at once would each undo what the other one did.
                        let last = piece.snapshot.last;
                        let answer = Bulk::Answer(Answer { group, last, next: None });
                        self.peers.push_bulk(from, &answer);
                    } else if !self.worker.send(SnapshotJob::Keep { from, piece }) {
                        // The sender waits for the answer in vain and begins again.
                        tracing::warn!(%group, %from, "a piece of a snapshot is dropped");
                    }
                }
            }
        }
    }

    /// Moves the snapshots on that are on their way to others. True if that woke a group.
    pub(super) fn advance_transfers(&mut self, now: Instant) -> bool {
        self.report_restores(now);
        self.transfers.advance_to(now);
        let mut woken = false;
        loop {
            let actions = self.transfers.take_actions();
            if actions.is_empty() {
                return woken;
            }
            for action in actions {
                woken |= matches!(action, Action::Report(..));
                self.run_action(action);
            }
        }
    }

    fn run_action(&mut self, action: Action) {
        match action {
            Action::Job(job) => {
                // What is not read now is given up when its time is over.
                if !self.worker.send(job) {
                    tracing::error!("the snapshot thread has ended: nothing is sent");
                }
            }
            Action::Send(to, bulk) => {
                if let Bulk::Piece(piece) = &bulk {
                    self.metrics.snapshot_bytes_sent.add(piece.data.len() as u64);
                }
                if !self.peers.push_bulk(to, &bulk) {
                    self.transfers.lost(to);
                }
            }
            Action::Report(group, to, status) => {
                self.shard.report_snapshot(group, to, status);
            }
        }
    }

    /// Tells senders which snapshots cannot be restored and, now and then, which still are.
    fn report_restores(&mut self, now: Instant) {
        let refused = self.shard.take_rejected_snapshots();
        for Arrived { from, group, meta, .. } in refused {
            let answer = Answer { group, last: meta.last, next: None };
            self.peers.push_bulk(from, &Bulk::Answer(answer));
        }
        if self.work.remind_at.is_some_and(|at| now < at) {
            return;
        }
        self.work.remind_at = None;
        for Arrived { from, group, meta, file_bytes, .. } in self.shard.pending_snapshots() {
            self.work.remind_at = Some(now + REMIND_EVERY);
            let answer = Answer { group: *group, last: meta.last, next: Some(*file_bytes) };
            self.peers.push_bulk(*from, &Bulk::Answer(answer));
        }
    }
}
