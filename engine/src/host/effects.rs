//! The host's implementation of [`Effects`]: WAL appends, peer messages and replies.

use std::time::{Duration, Instant};

use bytes::Bytes;
use multi_raft::PeerShard;
use net::flow::Class;
use raft_core::{
    Entry, GroupId, HardState, Index, InstallSnapshot, LogId, Message, NodeId, NodeMessage,
    Prefetcher, SnapshotMeta,
};
use wal::{SnapshotTable, Wal};

use super::Host;
use super::mesh::{SendError, ShardMessage};
use crate::api::reply::{Caller, ReplyTo, Request};
use crate::api::request::{Outcome, RequestError};
use crate::io::catchup::{CatchUp, FetchRange};
use crate::io::disk::DiskWorkers;
use crate::io::snapshot::worker::Worker;
use crate::shard::disk::{EvaluationRound, StartedRead};
use crate::shard::{ControlMessage, Effects, Persisted, SnapshotJob};
use crate::telemetry::metrics::ShardMetrics;
use crate::transport::peer::PeerConnections;
use crate::transport::snapshots::Transfers;

/// Requests and replies to send to another shard at the end of the turn.
#[derive(Default)]
pub(crate) struct Outgoing {
    pub(super) requests: Vec<Request>,
    pub(super) replies: Vec<(Caller, Outcome)>,
}

impl Outgoing {
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.replies.is_empty()
    }
}

/// The parts of the host that carry out the shard's effects.
pub(crate) struct HostEffects<'a> {
    pub(super) index: usize,
    pub(super) wal: &'a mut Wal,
    pub(super) disk: &'a mut Option<Box<dyn DiskWorkers>>,
    pub(super) peers: &'a mut PeerConnections,
    pub(super) outcomes: &'a mut Vec<(Caller, Outcome)>,
    pub(super) outgoing: &'a mut [Outgoing],
    pub(super) metrics: &'a ShardMetrics,
    pub(super) worker: &'a Worker,
    pub(super) transfers: &'a mut Transfers,
    pub(super) catchup: &'a mut CatchUp,
    pub(super) snapshots: &'a SnapshotTable,
    pub(super) now: Instant,
    /// When the shard started.
    pub(super) begun: Instant,
    /// The WAL position after the last append.
    pub(super) appended: &'a mut u64,
}

impl HostEffects<'_> {
    #[cold]
    fn send_snapshot(&mut self, to: NodeId, group: GroupId, message: &InstallSnapshot) {
        self.transfers.begin(to, group, message, self.now);
    }
}

impl Effects for HostEffects<'_> {
    fn read_immediately(
        &mut self,
        group: GroupId,
        serial: u64,
        query: &Bytes,
    ) -> Option<StartedRead> {
        self.disk.as_mut()?.read_immediately(group, serial, query)
    }

    fn evaluate_immediately(
        &mut self,
        round: Box<EvaluationRound>,
    ) -> Option<Box<EvaluationRound>> {
        match &mut self.disk {
            Some(disk) => disk.evaluate_immediately(round),
            None => Some(round),
        }
    }

    fn send_to_node(&mut self, to: NodeId, message: NodeMessage) {
        self.send_to_shard(to.into(), message);
    }

    fn send_to_shard(&mut self, to: PeerShard, message: NodeMessage) {
        if !self.peers.push_to_node(to, message) {
            self.metrics.messages_dropped.add(1);
        }
    }

    #[inline(always)]
    fn send(&mut self, to: NodeId, group: GroupId, message: &Message) {
        if let Message::InstallSnapshot(message) = message {
            // The snapshot is sent in chunks, and the receiver rebuilds the message from them.
            self.send_snapshot(to, group, message);
        } else if !self.peers.push(to, group, message) {
            self.metrics.messages_dropped.add(1);
        }
    }

    #[inline(always)]
    fn persist(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Persisted {
        let appended = match restart {
            Some(snapshot) => self.wal.restart(group, snapshot, hard_state, entries),
            None => self.wal.append(group, hard_state, entries),
        };
        match appended {
            Ok(mark) => {
                *self.appended = mark.0;
                Persisted::At(mark.0)
            }
            Err(wal::AppendError::StorageFull { .. } | wal::AppendError::NoSegment { .. }) => {
                Persisted::Later
            }
            Err(error) => {
                tracing::error!(%group, %error, "WAL append failed");
                Persisted::Failed
            }
        }
    }

    fn is_preparing_segment(&self) -> bool {
        self.wal.segment_error().is_none()
    }

    fn prefetch_logs(&self, groups: impl Iterator<Item = GroupId>, cache: Prefetcher) {
        self.wal.prefetch(groups, cache);
    }

    fn clock(&mut self) -> Duration {
        self.begun.elapsed()
    }

    fn snapshot(&mut self, job: SnapshotJob) {
        if !self.worker.send(job) {
            tracing::error!("snapshot worker has stopped; cannot create or send snapshots");
        }
    }

    fn set_snapshots_urgent(&mut self, is_urgent: bool) {
        self.worker.set_urgent(is_urgent);
    }

    fn keep_snapshot(&mut self, group: GroupId, meta: &SnapshotMeta) {
        self.snapshots.insert(group, meta.clone());
        self.transfers.renew(group, meta);
    }

    fn compact(&mut self, group: GroupId, through: Index) {
        // A purge only saves space. A failed WAL is detected on the write path.
        if let Err(error) = self.wal.purge(group, through) {
            tracing::warn!(%group, %through, %error, "WAL purge failed");
        }
    }

    fn fetch(&mut self, group: GroupId, from: Index, to: Index) -> bool {
        self.wal.fetch(group, from, to, u64::MAX);
        true
    }

    fn fetch_for_follower(&mut self, group: GroupId, from: Index, to: Index) -> bool {
        self.catchup.want(FetchRange { group, from, to });
        true
    }

    fn delete(&mut self, group: GroupId) -> Persisted {
        match self.wal.delete(group) {
            Ok(mark) => Persisted::At(mark.0),
            Err(error) => {
                tracing::error!(%group, %error, "failed to delete a group from the WAL");
                Persisted::Failed
            }
        }
    }

    fn drop_snapshot(&mut self, group: GroupId) {
        self.snapshots.remove(group);
    }

    fn send_control(&mut self, to: NodeId, note: &ControlMessage) -> bool {
        // If the connection is down, the necessary state is sent again on reconnect.
        self.peers.push_note(to, Class::Requests, |peer| note.is_for(peer), || note.encode())
    }

    #[inline(always)]
    fn reply(&mut self, to: ReplyTo, outcome: Outcome) {
        match to {
            ReplyTo::Client(reply) => reply.send(outcome),
            ReplyTo::Forwarded(_) => unreachable!("the shard replies to forwarded requests itself"),
            ReplyTo::Shard { shard, caller } if shard == self.index => {
                self.outcomes.push((caller, outcome));
            }
            ReplyTo::Shard { shard, caller } => {
                if let Some(outgoing) = self.outgoing.get_mut(shard) {
                    outgoing.replies.push((caller, outcome));
                }
            }
        }
    }
}

impl Host {
    /// Sends queued requests and replies to other shards. Returns whether work remains.
    pub(super) fn flush_mesh(&mut self) -> bool {
        let mut kept = false;
        for (shard, outgoing) in self.work.outgoing.iter_mut().enumerate() {
            if !outgoing.replies.is_empty() {
                let message = ShardMessage::Replies(std::mem::take(&mut outgoing.replies));
                if let Err(SendError::Full(ShardMessage::Replies(replies))) =
                    self.mesh.send(shard, message)
                {
                    outgoing.replies = replies;
                    kept = true;
                }
            }
            if !outgoing.requests.is_empty() {
                let requests = std::mem::take(&mut outgoing.requests);
                let message = ShardMessage::Requests(requests, self.work.now);
                match self.mesh.send(shard, message) {
                    Err(SendError::Full(ShardMessage::Requests(requests, _))) => {
                        outgoing.requests = requests;
                        kept = true;
                    }
                    Err(SendError::Ended(ShardMessage::Requests(requests, _))) => {
                        for request in requests {
                            if let ReplyTo::Shard { caller, .. } = request.reply_to {
                                self.work.outcomes.push((caller, Err(RequestError::Stopped)));
                            }
                        }
                        kept = true;
                    }
                    _ => {}
                }
            }
        }
        kept
    }
}
