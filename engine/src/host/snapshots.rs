//! Connects snapshot transfers to the peer connections and the snapshot worker.

use std::time::{Duration, Instant};

use multi_raft::PeerShard;
use net::flow::LARGE_REPLIES_TAG;
use net::health::HEALTH_TAG;
use net::{Answer, Bulk, FORWARDING_TAG, NODE_MESSAGES_TAG, SocketId};

use super::Host;
use crate::shard::{Arrived, OPERATOR, SnapshotEvent, SnapshotJob};
use crate::transport::snapshots::Action;

/// The interval between keepalives to the sender of a snapshot being restored. The sender's timeout
/// is much longer.
const REMIND_EVERY: Duration = Duration::from_secs(5);

impl Host {
    /// Processes the result of a snapshot job.
    pub(super) fn snapshot_news(&mut self, event: SnapshotEvent) {
        let now = self.work.now;
        match event {
            SnapshotEvent::ToSend { to, group, index, file_bytes, offset, data }
                if to != OPERATOR =>
            {
                self.transfers.read(to, (group, index), file_bytes, offset, data, now);
            }
            SnapshotEvent::Kept { from, group, last, next } if from != OPERATOR => {
                // If the connection is down, the sender notices that itself.
                self.peers.push_bulk(from, &Bulk::Answer(Answer { group, last, next }));
            }
            event => self.with_shard(|shard, io| shard.snapshot_news(event, io)),
        }
    }

    /// Schedules the snapshots that let the WAL free segments. Returns whether it asked for any.
    pub(super) fn schedule_snapshots_for_wal(&mut self) -> bool {
        let mut asked = false;
        while let Some(group) = self.wal.take_should_compact() {
            self.metrics.wal_snapshot_requests.add(1);
            self.shard.suggest_snapshot(group);
            asked = true;
        }
        while let Some((group, through)) = self.wal.take_stranded() {
            self.shard.purge_corrupt_entries(group, through);
            asked = true;
        }
        asked
    }

    /// Processes the bulk frames received from a peer.
    pub(super) fn take_bulk(&mut self, socket: SocketId, peer: PeerShard) {
        let from = peer.node();
        while let Some(bulk) = self.peers.next_bulk(peer) {
            match bulk {
                Bulk::Note(bytes) => match &bytes[..] {
                    [FORWARDING_TAG, rest @ ..] => self.receive_forwarding(socket, peer, rest),
                    [LARGE_REPLIES_TAG, rest @ ..] => {
                        self.receive_large_replies(socket, peer, rest)
                    }
                    [NODE_MESSAGES_TAG, rest @ ..] => {
                        self.receive_node_messages(socket, peer, rest)
                    }
                    [HEALTH_TAG, ..] => self.receive_health_report(peer, &bytes),
                    message => self.receive_control(peer, message),
                },
                Bulk::Answer(answer) => self.transfers.answered(from, &answer, self.work.now),
                Bulk::Piece(piece) => {
                    let group = piece.group;
                    self.shard.defer_snapshot_request(group);
                    if !self.shard.takes_snapshots(group) {
                        self.metrics.peers_refused.add(1);
                        tracing::debug!(%group, %from, "snapshot chunk rejected");
                    } else if self.shard.is_stale_term(group, piece.term) {
                        // Reject a deposed leader, which would displace its successor's transfer.
                        let last = piece.snapshot.last;
                        let answer = Bulk::Answer(Answer { group, last, next: None });
                        self.peers.push_bulk(from, &answer);
                    } else if !self.worker.send(SnapshotJob::Keep { from, piece }) {
                        self.metrics.messages_dropped.add(1);
                        tracing::debug!(%group, %from, "snapshot chunk dropped: the queue is full");
                    }
                }
            }
        }
    }

    /// Advances outgoing snapshot transfers. Returns whether a group was notified.
    pub(super) fn advance_transfers(&mut self, now: Instant) -> bool {
        if self.work.remind_at.is_some() || self.shard.is_receiving_snapshots() {
            self.report_restores(now);
        }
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
                // Without this read, the transfer times out.
                if !self.worker.send(job) {
                    tracing::error!("snapshot worker has stopped; cannot send snapshots");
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

    /// Reports failed restores to their senders, and sends keepalives for those in progress.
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
