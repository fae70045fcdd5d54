//! Raft in four calls: `tick`, `step`, `propose` and `advance`. Start here.
//!
//! This module wraps [`SyncRaft`](crate::SyncRaft) in plain owned types, at the cost of copying
//! each command. The [crate docs](crate#example) have a complete example.
//!
//! # The loop
//!
//! 1. Get a [`Ready`] from [`RaftCore::tick`], [`RaftCore::step`] or [`RaftCore::propose`].
//! 2. Write its snapshot, hard state and entries to the [`Storage`], durably and atomically.
//! 3. Send its messages. They may be lost, duplicated or reordered.
//! 4. Restore the state machine from its snapshot, if any, and apply its committed entries.
//! 5. Call [`RaftCore::advance`].
//!
//! If a write fails, drop the replica and start a new one from the storage.
//!
//! # Rules
//!
//! - **Votes and acknowledgements are in the `Ready` after `advance`,** not in the one with the
//!   state that they depend on. Sending before persisting is therefore safe. [`RaftCore::poll`]
//!   returns them without waiting for the next input.
//! - **Several `Ready`s may be outstanding.** Handle them in order. `advance` does not name one, so
//!   it confirms those that it finds in the storage. A write that the storage shows must therefore
//!   be durable by the next `advance`.
//! - **A proposal can be refused,** for example by a follower, and a `Ready` has no place for the
//!   error. Use [`RaftCore::try_propose`] if a client waits for the result.
//! - **Reading the leader's state machine is not linearizable,** because a newer leader may exist.
//!   Use [`RaftCore::read_index`].
//! - **Compaction needs a fifth storage method,** [`Storage::snapshot`], on every replica.
//! - **A replica stops if its log is corrupt or has lost entries.** Monitor [`RaftCore::fault`].

mod adapter;
mod message;
mod raft;
mod ready;
mod storage;

pub use self::message::{Envelope, Message};
pub use self::raft::RaftCore;
pub use self::ready::{Applied, HardState, LogEntry, Ready, Snapshot};
pub use self::storage::{MemStorage, Storage};
pub use crate::{Config, EntryKind, NodeId, Role};
