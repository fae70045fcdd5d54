//! **Many** Raft groups on one CPU core, with no I/O, clock or thread.
//!
//! A [`MultiRaft`] owns the replicas of one shard. It routes inputs to groups, runs their timers
//! and merges their output into one [`MultiReady`]: one message batch per node, and one persist
//! batch with one [`Receipt`].
//!
//! # Example
//!
//! A hundred single-voter groups elect themselves and commit a command each. [`SyncMultiRaft`]
//! drives them, and [`raft_core::MemStorage`] stands in for the disk.
//!
//! ```
//! use multi_raft::{MultiRaft, SyncMultiRaft};
//! use raft_core::{Applied, Config, EntryKind, GroupId, MemStorage, NodeId};
//!
//! let node = NodeId(1);
//! let mut shard = SyncMultiRaft::new(MultiRaft::new(node));
//! let mut waiting: Vec<_> = (1..=100).map(GroupId).collect();
//! for &group in &waiting {
//!     shard.multi_mut().create(group, Config::new(node), MemStorage::new([node]))?;
//! }
//!
//! let mut commands = 0;
//! for _ in 0..1000 {
//!     // Propose or tick. With more nodes, also step their messages and send `ready.messages`.
//!     let ready = match waiting.iter().position(|&g| shard.multi().leader(g) == Some(node)) {
//!         Some(at) => shard.propose(waiting.swap_remove(at), "set x 1".into())?.1,
//!         None => shard.tick(),
//!     };
//!     for write in ready.writes() {
//!         let storage = shard.storage_mut(write.group).ok_or("unknown group")?;
//!         storage.write(write.snapshot, write.hard_state, write.entries.iter())?;
//!     }
//!     let mut applied = Vec::new();
//!     for (group, entries) in &ready.committed_entries {
//!         commands += entries.iter().filter(|entry| entry.kind == EntryKind::Normal).count();
//!         applied.extend(entries.last().map(|entry| (*group, Applied(entry.id.index))));
//!     }
//!     shard.advance(applied);
//! }
//! assert_eq!(commands, 100);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The event loop
//!
//! A host that writes asynchronously, or batches its inputs without allocating, uses [`MultiRaft`]
//! directly:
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

mod busy;
mod covered;
mod crowded;
mod done;
mod error;
mod inputs;
mod lifecycle;
mod multi;
mod outbox;
mod peer_shard;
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
