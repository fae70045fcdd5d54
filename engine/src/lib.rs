//! The thread-per-core host of Raft groups: one shard per pinned core, one ring per shard.
//!
//! A node runs a fixed number of shards. A shard owns its groups, their state machines, its own
//! log, its lanes to the same shard of other nodes and its share of the clients; nothing on the
//! data path is shared or locked. All a shard does happens in turns of one loop that sleeps in its
//! io_uring.
//!
//! This is the library that FlareDB embeds. It is not a database: what is replicated is yours, as a
//! [`StateMachine`]; how clients speak is yours, as a [`Protocol`]; or embed it and use a
//! [`Client`] from any thread or a [`ShardHandle`] on the core itself.
//!
//! ```
#![doc = include_str!("../examples/counter.rs")]
//! ```
//!
//! Where to start reading: `shard.rs` (one turn, pure), `host.rs` (the loop around it),
//! `builder.rs`.

mod apply;
mod arrivals;
pub mod bare;
mod builder;
mod catchup;
mod client;
mod complaints;
mod config;
mod connections;
mod error;
mod events;
mod handle;
mod histogram;
mod host;
mod identity;
mod lanes;
mod limits;
mod log;
mod membership;
mod mesh;
mod metrics;
mod news;
mod outlet;
mod persist;
mod proposals;
mod protocol;
mod reads;
mod remains;
mod replay;
mod request;
mod ring;
mod runtime;
mod scrape;
mod shard;
mod snapshots;
mod state_machine;
mod storage;
mod strangers;
mod timings;
mod unanswered;
mod versions;
mod view;

pub use builder::{Engine, EngineBuilder};
pub use client::{Client, Pending};
pub use config::EngineConfig;
pub use error::StartError;
pub use handle::ShardHandle;
pub use histogram::{Durations, Histogram};
pub use identity::{key_groups_of, shards_of};
pub use limits::Limits;
pub use log::LogSync;
pub use membership::admin::{AdminOp, AdminRefusal, DRAINING, SNAPSHOT_PART_BYTES};
pub use membership::nodes::NodeRecord;
pub use membership::report::{GroupReport, PeerReport};
pub use metrics::{Counter, LaneMetrics, LaneTable, MetricInfo, ShardMetrics, Stages};
pub use net::{BindError, ClientTlsFiles, NodeTls, Secure, TlsError, TlsFiles, bind_listener};
pub use news::{Event, Events};
pub use protocol::{ConnectionInfo, Door, Protocol, ProtocolFactory, Ticket};
pub use raft_core::{
    ConfChange, ConfChangeError, ConfState, ConfStep, Entry, EntryKind, GroupId, Index, LogId,
    NodeId, Term, TransferError, Transition,
};
pub use remains::{Remains, RemainsError, Replayed, ReplicaRemains};
pub use request::{Op, Outcome, RequestError};
pub use scrape::Metrics;
pub use state_machine::{ApplyBatch, Replies, RestoreError, StateMachine};
pub use view::{GROUP_NUMBER_MAX, GroupSpec, NodeSpec, NodeView, shard_of};
pub use wal::OnDamage;
