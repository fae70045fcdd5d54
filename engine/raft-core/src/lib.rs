//! Raft for **one** group, as a deterministic state machine.
//!
//! [`RaftCore`] has no I/O, clock, thread, logger or global random source. The caller (the *host*)
//! supplies time and messages, then persists, sends and applies the output. The same configuration
//! and inputs produce the same output on any machine. Section numbers marked "thesis" refer to
//! Diego Ongaro's Raft thesis.
//!
//! # Example
//!
//! A single-node group commits a command, with an in-memory log in place of a disk.
//!
//! ```
//! use std::cell::RefCell;
//! use raft_core::*;
//!
//! #[derive(Default)]
//! struct Memory {
//!     hard: RefCell<HardState>,
//!     log: RefCell<Vec<Entry>>,
//! }
//!
//! impl Storage for Memory {
//!     fn initial_state(&self) -> Result<InitialState, StorageError> {
//!         Ok(InitialState { hard: *self.hard.borrow(), conf: ConfState::of_voters([NodeId(1)]) })
//!     }
//!     fn entries(
//!         &self, from: Index, to: Index, bytes_max: usize, out: &mut Vec<Entry>,
//!     ) -> Result<(), StorageError> {
//!         let (log, mut bytes) = (self.log.borrow(), 0);
//!         let range = from.prev().0 as usize..to.prev().0 as usize;
//!         for entry in log.get(range).ok_or(StorageError::Unavailable)? {
//!             bytes += entry.data.len();
//!             if bytes > bytes_max && entry.id.index > from {
//!                 break;
//!             }
//!             out.push(entry.clone());
//!         }
//!         Ok(())
//!     }
//!     fn term_at(&self, index: Index) -> Result<Term, StorageError> {
//!         let Some(at) = (index.0 as usize).checked_sub(1) else { return Ok(Term(0)) };
//!         self.log.borrow().get(at).map(|entry| entry.id.term).ok_or(StorageError::Unavailable)
//!     }
//!     fn first_index(&self) -> Index { Index(1) }
//!     fn last_index(&self) -> Index { Index(self.log.borrow().len() as u64) }
//!     fn snapshot_meta(&self) -> SnapshotMeta { SnapshotMeta::default() }
//! }
//!
//! // Handles all pending output and returns the committed entries. With more than one node,
//! // it would also send `ready.messages` and install `ready.snapshot`.
//! fn drive(core: &mut RaftCore<Memory>) -> Vec<Entry> {
//!     let (mut ready, mut committed) = (Ready::default(), Vec::new());
//!     while core.handle_done(&mut ready) {
//!         if let Some(hard) = ready.hard_state {
//!             core.storage().hard.replace(hard);
//!         }
//!         let mut log = core.storage().log.borrow_mut();
//!         for entry in &ready.entries_to_persist {
//!             log.truncate(entry.id.index.prev().0 as usize);
//!             log.push(entry.clone());
//!         }
//!         committed.extend(ready.committed_entries.to_vec());
//!     }
//!     committed
//! }
//!
//! let mut core = RaftCore::new(Config::new(NodeId(1)), Memory::default())?;
//! core.handle_campaign();
//! drive(&mut core);
//! assert_eq!(core.role(), Role::Leader);
//!
//! let id = core.handle_proposal("set x 1".into())?;
//! assert_eq!(drive(&mut core), [Entry::command(id, "set x 1".into())]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The event loop
//!
//! 1. Pass in time ([`RaftCore::handle_time`]), messages ([`RaftCore::handle_message`]), proposals
//!    and reads.
//! 2. Collect a [`Ready`] with [`RaftCore::poll_ready`]. Send `messages` immediately, persist the
//!    hard state, snapshot and entries, apply `committed_entries`, serve `reads` and handle
//!    `events`.
//! 3. Once the write is durable, return its [`Receipt`] with [`RaftCore::handle_persisted`]. Report
//!    applied entries with [`RaftCore::handle_applied`]. Both can produce more output. A
//!    synchronous host can call [`RaftCore::handle_done`], which does both and polls again.
//!
//! [`RaftCore::tick`], [`RaftCore::step`] and [`RaftCore::propose`] combine one input with one
//! poll, which is convenient for a single group and for tests.
//!
//! # Persist before send
//!
//! The core holds back any message that depends on durable state (a vote or an acknowledgement)
//! until the receipt for that state is returned, so the host cannot send it too early.
//!
//! # Threads
//!
//! A replica, its messages and its output share entries through non-atomic reference counts and
//! must stay on one thread. The `send` feature makes the counts atomic and these types `Send`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod beat;
mod boot;
mod conf_change;
mod config;
mod done;
mod election;
mod entry;
mod error;
mod event;
mod follower;
mod idle;
mod ids;
#[cfg(debug_assertions)]
mod invariants;
mod leader;
mod lease;
mod log;
mod message;
mod persist;
mod poll;
mod predecessor;
mod prefetch;
mod progress;
mod propose;
mod proposed;
mod quiet;
mod quorum;
mod raft;
mod read_index;
mod ready;
mod replication;
mod rng;
mod snapshot;
mod state;
mod status;
mod step;
mod storage;
mod timer;
mod transfer;

pub use bytes::Bytes;

pub use crate::beat::{Beat, BeatReply, CoverChange, Epoch, NodeMessage};
pub use crate::conf_change::{ConfChange, ConfState, ConfStep, Transition};
pub use crate::config::Config;
pub use crate::entry::{Entry, EntryKind};
pub use crate::error::{
    BootError, ConfChangeError, ProposeError, ReadError, StepError, TransferError,
};
pub use crate::event::{Event, Fault};
pub use crate::idle::SharedConfs;
pub use crate::ids::{GroupId, Index, LogId, NodeId, Term, Tick};
pub use crate::log::{Entries, EntryParts};
pub use crate::message::{
    AppendEntries, AppendEntriesReply, AppendOutcome, Heartbeat, HeartbeatReply, InstallSnapshot,
    Message, PreVote, PreVoteReply, RequestVote, RequestVoteReply, TimeoutNow,
};
pub use crate::prefetch::Prefetcher;
pub use crate::propose::Proposals;
pub use crate::quiet::{Reach, Seen};
pub use crate::raft::RaftCore;
pub use crate::ready::{Applied, PersistSeq, ReadId, ReadOutcome, Ready, Receipt};
pub use crate::snapshot::SnapshotStatus;
pub use crate::state::{HardState, PeerState, PeerStatus, Role, SoftState, Status};
pub use crate::storage::{InitialState, SnapshotMeta, Storage, StorageError};

/// Compile-time check of the `send` feature.
#[cfg(feature = "send")]
const _: () = {
    const fn goes_anywhere<T: Send + Sync>() {}
    goes_anywhere::<(log::Log, persist::Persist)>();
    goes_anywhere::<Message>();
    goes_anywhere::<Ready>();
};
