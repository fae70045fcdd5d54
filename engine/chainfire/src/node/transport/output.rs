//! The output that a peer connection has queued and not yet written.

use std::time::Instant;

use bytes::Bytes;
use net::flow::Class;
use net::{Bulk, NOTE_BYTES_MAX};
use tokio::sync::mpsc;

use super::{Inbound, PeerConnection};
use crate::node::rpc::{Rejection, Rpc};

impl PeerConnection {
    pub(super) fn has_output(&self) -> bool {
        !self.rpc.borrow().is_empty() || self.scheduler.borrow().has_output()
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.rpc.borrow().len() + self.scheduler.borrow().queued_bytes(Class::Entries)
    }

    /// RPCs are queued ahead of the entries, so that a forwarded command's log ID arrives first.
    pub(super) fn seal_into(&self, opened: Instant, out: &mut Vec<u8>) {
        let (mut rpc, mut scheduler) = (self.rpc.borrow_mut(), self.scheduler.borrow_mut());
        for note in rpc.chunks(NOTE_BYTES_MAX) {
            Bulk::Note(Bytes::copy_from_slice(note)).seal_into(scheduler.queue(Class::Entries));
        }
        rpc.clear();
        self.unsent_proposals.borrow_mut().clear();
        scheduler.flush(|| opened.elapsed(), out);
    }

    /// Drops the queued output, and reports the reset. The proposals in that output have not left
    /// this node, so they are rejected first, and the replica retries them.
    pub(super) async fn reset(&self, inbound: &mpsc::Sender<Inbound>) {
        self.rpc.borrow_mut().clear();
        self.scheduler.borrow_mut().clear();
        // Sending fails only when the node is stopping.
        for request_id in self.unsent_proposals.take() {
            let rejected = Rpc::Rejected { request_id, reason: Rejection::Retry };
            let _ = inbound.send(Inbound::Rpc(self.peer, rejected)).await;
        }
        let _ = inbound.send(Inbound::Reset(self.peer)).await;
    }
}
