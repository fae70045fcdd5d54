//! **Many** Raft groups on one CPU core, with no I/O, clock or thread.
//!
//! A [`MultiRaft`] owns the replicas of one shard. It routes inputs to groups, runs their timers
//! and merges their output into one [`MultiReady`]: one message batch per node, and one persist
//! batch with one [`Receipt`].
//!
//! # Example
//!
//! A hundred groups start elections, and their messages leave in one batch per peer. `EmptyLog` is
//! the [`raft_core::Storage`] of a new group with voters 1, 2 and 3.
//!
//! ```
//! use multi_raft::{MultiRaft, MultiReady};
//! use raft_core::{Config, GroupId, NodeId};
//! # use raft_core::*;
//! # struct EmptyLog;
//! # impl Storage for EmptyLog {
//! #     fn initial_state(&self) -> Result<InitialState, StorageError> {
//! #         let conf = ConfState::of_voters([1, 2, 3].map(NodeId));
//! #         Ok(InitialState { hard: HardState::default(), conf })
//! #     }
//! #     fn entries(&self, _: Index, _: Index, _: usize, _: &mut Vec<Entry>)
//! #         -> Result<(), StorageError> { Err(StorageError::Unavailable) }
//! #     fn term_at(&self, _: Index) -> Result<Term, StorageError> { Ok(Term(0)) }
//! #     fn first_index(&self) -> Index { Index(1) }
//! #     fn last_index(&self) -> Index { Index(0) }
//! #     fn snapshot_meta(&self) -> SnapshotMeta { SnapshotMeta::default() }
//! # }
//!
//! let mut shard = MultiRaft::new(NodeId(1));
//! for group in (1..=100).map(GroupId) {
//!     shard.create(group, Config::new(NodeId(1)), EmptyLog)?;
//!     shard.campaign(group)?;
//! }
//!
//! let mut ready = MultiReady::default();
//! assert!(shard.poll_ready(&mut ready));
//! let batches: Vec<_> = ready.messages.iter().map(|b| (b.to, b.messages.len())).collect();
//! assert_eq!(batches, [(NodeId(2), 100), (NodeId(3), 100)]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The event loop
//!
//! 1. Pass in inputs with [`MultiRaft::advance_to`], [`MultiRaft::step`], [`MultiRaft::propose`],
//!    [`MultiRaft::read_index`] and related methods.
//! 2. Call [`MultiRaft::poll_ready`]. Send the messages immediately, persist hard states, snapshots
//!    and entries in one write, apply the committed entries and serve the reads.
//! 3. Call [`MultiRaft::persisted`] when the write is durable and [`MultiRaft::applied`] when
//!    entries are applied. Then poll again.
//!
//! # Invariants
//!
//! - Cost depends on activity, not on the number of groups. A call visits only the groups it names,
//!   those with an expired timer and those with output.
//! - Receipts form one sequence per shard. One completed write unblocks every group waiting on it.
//! - A destroyed replica leaves a [`Tombstone`], and no message to or from it affects a successor.
//! - Output is deterministic and never depends on hash table order.
#![forbid(unsafe_code)]

mod covered;
mod crowded;
mod dirty;
mod error;
mod inputs;
mod lifecycle;
mod multi;
mod outbox;
mod ready;
mod receipts;
mod router;
mod timers;
mod tombstones;

pub use covered::BeatConfig;
pub use error::{
    ConfChangeError, CreateError, ProposeError, ReadError, StepError, TransferError, UnknownGroup,
};
pub use multi::MultiRaft;
pub use ready::{MultiReady, PeerBatch};
pub use receipts::Receipt;
pub use router::Router;
pub use tombstones::Tombstone;
