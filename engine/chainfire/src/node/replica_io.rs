//! The interface between a replica and its host.

use raft_core::{Entry, HardState, Index, Message, NodeId, Receipt, SnapshotMeta};

use super::rpc::Rpc;

/// The I/O that a replica requests, to be performed in call order.
pub(crate) trait ReplicaIo {
    /// Sends an RPC, ahead of any later Raft message. It may be lost; `false` means that it was
    /// definitely not sent.
    fn send_rpc(&mut self, to: NodeId, rpc: &Rpc) -> bool;

    /// Sends a Raft message. It may be lost.
    fn send(&mut self, to: NodeId, message: Message);

    /// Makes the batch durable, then passes its receipt to `Replica::persisted`.
    fn persist(&mut self, batch: Batch);

    /// Loads entries into memory, then calls `Replica::fetched`.
    fn fetch(&mut self, from: Index, to: Index);
}

/// State to persist.
#[derive(Debug)]
pub(crate) struct Batch {
    /// If set, the log restarts after this snapshot.
    pub(crate) snapshot: Option<SnapshotMeta>,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) receipt: Receipt,
}
