//! The classes of traffic on a connection, and the windows of its snapshot transfers.

use std::time::Duration;

use multi_raft::PeerShard;
use net::flow::{ChunkWindow, Class};
use net::{Answer, Bulk};
use raft_core::{GroupId, LogId, NodeId, Term};

use super::{PeerLink, PeerLinks, State, UNSENT_BYTES_MAX};
use crate::Nanos;
use crate::network::Network;
use crate::snapshots::{PART_BYTES, Snapshot, frames_of};

/// A stream waits while its queue is longer. The real limit is larger.
const QUEUED_BYTES_MAX: usize = 16 << 10;
/// Snapshots are too small to fill a window. So each is cut into about this many chunks, and the
/// window counts every chunk as [`COUNTED_BYTES`].
const CHUNKS: usize = 12;
const COUNTED_BYTES: u64 = 64 << 10;

/// A snapshot that is being sent in a window.
pub(super) struct Transfer {
    last: LogId,
    chunks: Vec<Bulk>,
    chunk_bytes: u64,
    window: ChunkWindow,
}

impl PeerLink {
    /// Queues the snapshot chunks for which their windows have room.
    pub(super) fn queue_chunks(&mut self, now: Duration) {
        for Transfer { chunks, window, .. } in self.transfers.values_mut() {
            while window.has_room(chunks.len() as u64 * COUNTED_BYTES) {
                if let Some(chunk) = chunks.get((window.take(now) / COUNTED_BYTES) as usize) {
                    chunk.seal_into(self.sender.queue(Class::Snapshots));
                }
            }
        }
    }
}

impl PeerLinks {
    /// Call it before the first handshake.
    pub(crate) fn enable_flow_control(&mut self) {
        self.has_flow_control = true;
    }

    pub(crate) fn has_flow_control(&self, peer: PeerShard) -> bool {
        self.links.iter().any(|link| link.peer == peer && link.sender.scheduler().is_some())
    }

    /// Whether the connection to `to` takes more bytes of a stream in this class.
    pub(crate) fn has_room(&self, to: PeerShard, class: Class, network: &Network) -> bool {
        self.links.iter().any(|link| match link.state {
            State::Up { conn, side } if link.peer == to => {
                let queued = link.sender.scheduler().map_or(0, |it| it.queued_bytes(class));
                queued <= QUEUED_BYTES_MAX && network.unsent(conn, side) <= UNSENT_BYTES_MAX
            }
            _ => false,
        })
    }

    /// Queues a control message on the connections that `is_for` selects.
    pub(crate) fn push_bulk(&mut self, is_for: impl Fn(PeerShard) -> bool, bulk: &Bulk) {
        self.push_in_class(is_for, Class::Requests, bulk);
    }

    pub(crate) fn push_in_class(
        &mut self,
        is_for: impl Fn(PeerShard) -> bool,
        class: Class,
        bulk: &Bulk,
    ) {
        for link in self.links.iter_mut().filter(|link| link.is_up() && is_for(link.peer)) {
            bulk.seal_into(link.sender.queue(class));
        }
    }

    /// Starts a snapshot transfer. Without flow control, all of its chunks are queued at once.
    pub(crate) fn send_snapshot(
        &mut self,
        to: NodeId,
        group: GroupId,
        term: Term,
        kept: &Snapshot,
    ) {
        for link in self.links.iter_mut().filter(|l| l.is_up() && l.peer.serves(to, group)) {
            if self.has_flow_control {
                let bytes = kept.chunks.iter().map(Vec::len).sum::<usize>();
                let chunk_bytes = bytes.div_ceil(CHUNKS).clamp(1, PART_BYTES);
                let transfer = Transfer {
                    last: kept.meta.last,
                    chunks: frames_of(group, term, kept, chunk_bytes),
                    chunk_bytes: chunk_bytes as u64,
                    window: ChunkWindow::new(COUNTED_BYTES as usize),
                };
                link.transfers.insert(group, transfer);
            } else {
                for chunk in frames_of(group, term, kept, PART_BYTES) {
                    chunk.seal_into(link.sender.queue(Class::Snapshots));
                }
            }
        }
    }

    /// Takes the reply to a snapshot chunk. Returns whether its transfer has made progress.
    pub(crate) fn acknowledge_chunk(
        &mut self,
        from: PeerShard,
        answer: Answer,
        now: Nanos,
    ) -> bool {
        let Some(link) = self.established(from) else { return false };
        let transfer = link.transfers.get_mut(&answer.group).filter(|it| it.last == answer.last);
        let Some((transfer, next)) = transfer.zip(answer.next) else { return false };
        let stored = next.div_ceil(transfer.chunk_bytes);
        if stored < transfer.chunks.len() as u64 {
            return transfer.window.acknowledge(stored * COUNTED_BYTES, Duration::from_nanos(now));
        }
        link.transfers.remove(&answer.group);
        true
    }
}
