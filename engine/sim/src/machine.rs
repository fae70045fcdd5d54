//! The entries that state machines report to the invariant checker, and helpers for any of them.

use std::cell::RefCell;
use std::rc::Rc;

use engine::{GroupId, LogId, StateMachine};

use crate::messaging::Change;

/// An entry that a replica applied.
#[derive(Clone, Debug)]
pub(crate) struct AppliedEntry {
    pub(crate) group: GroupId,
    pub(crate) id: LogId,
    pub(crate) data: u64,
    pub(crate) digest: Option<u64>,
    /// Its effects on the messaging state.
    pub(crate) changes: Vec<Change>,
}

/// The entries that a shard's replicas have applied since the last check.
pub(crate) type AppliedList = Rc<RefCell<Vec<AppliedEntry>>>;

/// Creates empty state machines.
pub(crate) type MachineFactory = Rc<dyn Fn(GroupId) -> Box<dyn StateMachine>>;

/// Takes a whole snapshot of a state machine.
pub(crate) fn snapshot_chunks(machine: &mut dyn StateMachine) -> Vec<Vec<u8>> {
    let (mut chunks, mut has_more) = (Vec::new(), machine.begin_snapshot());
    while has_more {
        let mut chunk = Vec::new();
        has_more = machine.snapshot_chunk(64 << 10, &mut chunk);
        chunks.push(chunk);
    }
    chunks
}
