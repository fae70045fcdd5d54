//! Queries about the node-local state of a peer's state machine, which bypass the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_core::NodeId;
use tokio::sync::oneshot;

use super::Host;
use crate::node::rpc::Rpc;
use crate::node::state_machine::StateMachine;

/// Answers a peer's query on the node's thread.
pub(crate) type AnswerFn<M> = fn(&mut M, &[u8]) -> Vec<u8>;

/// Queries awaiting an answer.
pub(super) struct Queries<M> {
    answer: AnswerFn<M>,
    last_request_id: u64,
    pending: BTreeMap<(NodeId, u64), oneshot::Sender<Bytes>>,
}

impl<M> Queries<M> {
    /// `incarnation` keeps request IDs from repeating after a restart.
    pub(super) const fn new(answer: AnswerFn<M>, incarnation: u64) -> Self {
        Self { answer, last_request_id: incarnation, pending: BTreeMap::new() }
    }

    pub(super) fn complete(&mut self, from: NodeId, request_id: u64, data: Bytes) {
        if let Some(reply_tx) = self.pending.remove(&(from, request_id)) {
            // The caller may have timed out.
            let _ = reply_tx.send(data);
        }
    }

    /// Fails the queries sent to `peer`.
    pub(super) fn cancel(&mut self, peer: NodeId) {
        self.pending.retain(|(to, _), _| *to != peer);
    }
}

impl<M: StateMachine> Host<M> {
    /// Sends a query. Drops `reply_tx` if the peer is disconnected.
    pub(super) fn query(&mut self, to: NodeId, data: Bytes, reply_tx: oneshot::Sender<Bytes>) {
        self.queries.last_request_id += 1;
        let request_id = self.queries.last_request_id;
        if self.io.transport.send_rpc(to, &Rpc::Query { request_id, data }) {
            self.queries.pending.insert((to, request_id), reply_tx);
        }
    }

    pub(super) fn handle_query(&mut self, from: NodeId, request_id: u64, data: &[u8]) {
        let data = (self.queries.answer)(self.replica.machine(), data).into();
        self.io.transport.send_rpc(from, &Rpc::Answer { request_id, data });
    }
}
