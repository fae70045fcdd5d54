//! **Many** Raft groups on one CPU core, with no I/O, clock or thread.
//!
//! A [`MultiRaft`] owns the replicas of one shard. It routes inputs to groups, runs their timers
//! and merges their output into one [`MultiReady`]: one message batch per node, and one persist
//! batch with one [`Receipt`].
//!
//! # Example
//!
//! Start with the [`simple`] module. Here a hundred single-voter groups elect themselves and commit
//! a command each, with their logs in memory.
//!
//! ```
//! use multi_raft::simple::{Applied, Config, EntryKind, GroupId, MemStorage, MultiRaft, NodeId};
//!
//! let node = NodeId(1);
//! let mut multi = MultiRaft::default();
//! let mut waiting: Vec<_> = (0..100).map(GroupId).collect();
//! for &group in &waiting {
//!     multi.add_group(group, Config::new(node), [node], MemStorage::default())?;
//! }
//!
//! let (mut commands, mut applied) = (0, [0; 100]);
//! for _ in 0..300 {
//!     let mut ready = multi.tick();
//!     for group in std::mem::take(&mut waiting) {
//!         match multi.group_mut(group).ok_or("unknown group")?.try_propose("set x 1".into()) {
//!             Ok((_id, output)) => ready.merge(group, output),
//!             Err(_no_leader_yet) => waiting.push(group),
//!         }
//!     }
//!     // With more nodes, also merge the output of `multi.step`, and send `ready.messages`.
//!     for (group, ready) in ready.per_group {
//!         let replica = multi.group_mut(group).ok_or("unknown group")?;
//!         replica.storage_mut().persist(&ready);
//!         for entry in ready.committed_entries {
//!             commands += usize::from(entry.kind == EntryKind::Normal);
//!             applied[group.0 as usize] = entry.index;
//!         }
//!         replica.advance(Applied(applied[group.0 as usize]));
//!     }
//! }
//! assert_eq!(commands, 100);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The event loop
//!
//! The rest of this page describes the [`MultiRaft`] of the crate root, which scales to many more
//! groups. [`SyncMultiRaft`] drives it for a synchronous host. A host that writes asynchronously,
//! or batches its inputs without allocating, uses it directly:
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

pub mod simple;

mod busy;
mod covered;
mod crowded;
mod done;
mod elections;
mod error;
mod inputs;
mod lifecycle;
mod multi;
mod outbox;
mod peer_shard;
mod promises;
mod ready;
mod receipts;
mod router;
mod sync;
mod timers;
mod tombstones;
mod writes;

pub use covered::BeatConfig;
pub use error::{
    ConfChangeError, CreateError, ProposeError, ReadError, StepError, TransferError, UnknownGroup,
};
pub use multi::MultiRaft;
pub use peer_shard::PeerShard;
pub use ready::{MultiReady, PeerBatch};
pub use receipts::Receipt;
pub use router::Router;
pub use sync::SyncMultiRaft;
pub use tombstones::Tombstone;
pub use writes::GroupWrite;
