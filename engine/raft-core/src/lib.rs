//! Raft for **one** group, as a deterministic state machine.
//!
//! [`RaftCore`] has no I/O, clock, thread, logger or global random source. The caller (the *host*)
//! supplies time and messages, then persists, sends and applies the output. The same configuration
//! and inputs produce the same output on any machine. Section numbers marked "thesis" refer to
//! Diego Ongaro's Raft thesis.
//!
//! # Example
//!
//! Start with the [`simple`] module. Here three nodes elect a leader and replicate a command, with
//! their logs in memory and queues for the network.
//!
//! ```
//! use std::collections::VecDeque;
//! use raft_core::simple::{Applied, Config, EntryKind, MemStorage, NodeId, RaftCore, Role};
//!
//! let ids = [1, 2, 3].map(NodeId);
//! let mut nodes = Vec::new();
//! for id in ids {
//!     nodes.push(RaftCore::new(Config::new(id), ids, MemStorage::default())?);
//! }
//! let mut inboxes = vec![VecDeque::new(); 3];
//! let mut commands = [vec![], vec![], vec![]];
//! let mut applied = [0; 3];
//! let mut proposal = Some("set x 1");
//!
//! for _ in 0..1000 {
//!     for (i, node) in nodes.iter_mut().enumerate() {
//!         // Step, propose or tick.
//!         let ready = if let Some(message) = inboxes[i].pop_front() {
//!             node.step(message)
//!         } else if let Some(command) = proposal.take_if(|_| node.role() == Role::Leader) {
//!             node.propose(command.into())
//!         } else {
//!             node.tick()
//!         };
//!         // Persist, send, apply and advance.
//!         node.storage_mut().persist(&ready);
//!         for (to, message) in ready.messages {
//!             inboxes[to.0 as usize - 1].push_back(message);
//!         }
//!         for entry in ready.committed_entries {
//!             if entry.kind == EntryKind::Normal {
//!                 commands[i].push(String::from_utf8(entry.data)?);
//!             }
//!             applied[i] = entry.index;
//!         }
//!         node.advance(Applied(applied[i]));
//!     }
//! }
//! assert_eq!(commands, [["set x 1"]; 3]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The event loop
//!
//! A host that writes asynchronously, or must not allocate for each input, uses the [`RaftCore`]
//! of the crate root:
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
//! poll. Their receipts must be returned too, or no vote is sent and nobody is elected.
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

pub mod simple;

mod beat;
mod boot;
mod busy;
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
mod lists;
mod log;
mod mem_storage;
mod message;
mod outbox;
mod persist;
mod poll;
mod predecessor;
mod prefetch;
mod progress;
mod promise;
mod propose;
mod proposed;
mod quiet;
mod quorum;
mod raft;
mod read_index;
mod ready;
mod replication;
mod rng;
mod sink;
mod snapshot;
mod state;
mod status;
mod step;
mod storage;
mod sync;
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
pub use crate::mem_storage::MemStorage;
pub use crate::message::{
    AppendEntries, AppendEntriesReply, AppendOutcome, Heartbeat, HeartbeatReply, InstallSnapshot,
    Message, PreVote, PreVoteReply, RequestVote, RequestVoteReply, TimeoutNow,
};
pub use crate::prefetch::Prefetcher;
pub use crate::propose::Proposals;
pub use crate::quiet::{Reach, Seen};
pub use crate::raft::RaftCore;
pub use crate::ready::{Applied, PersistSeq, ReadId, ReadOutcome, Ready, Receipt};
pub use crate::sink::ReadySink;
pub use crate::snapshot::SnapshotStatus;
pub use crate::state::{HardState, PeerState, PeerStatus, Role, SoftState, Status};
pub use crate::storage::{InitialState, SnapshotMeta, Storage, StorageError};
pub use crate::sync::SyncRaft;

/// Compile-time check of the `send` feature.
#[cfg(feature = "send")]
const _: () = {
    const fn assert_send_sync<T: Send + Sync>() {}
    assert_send_sync::<(log::Log, persist::Persist)>();
    assert_send_sync::<Message>();
    assert_send_sync::<Ready>();
};
