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

mod api;
mod host;
mod io;
mod node;
mod shard;
mod telemetry;
mod transport;

pub use api::admin::{AdminError, AdminOp, DRAINING, SNAPSHOT_PART_BYTES};
pub use api::config::EngineConfig;
pub use api::error::StartError;
pub use api::limits::Limits;
pub use api::log_sync::LogSync;
pub use api::nodes::NodeRecord;
pub use api::protocol::{ConnectionInfo, Protocol, ProtocolContext, ProtocolFactory, Ticket};
pub use api::report::{GroupReport, PeerReport};
pub use api::request::{Op, Outcome, RequestError};
pub use api::state_machine::{ApplyBatch, Replies, RestoreError, StateMachine};
pub use api::view::{GROUP_NUMBER_MAX, GroupSpec, NodeSpec, NodeView, shard_of};
pub use host::handle::ShardHandle;
pub use io::identity::{key_groups_of, shards_of};
pub use net::{BindError, ClientTlsFiles, NodeTls, Secure, TlsError, TlsFiles, bind_listener};
pub use node::client::{Client, Pending};
pub use node::engine::{Engine, EngineBuilder};
pub use node::offline::{OfflineError, OfflineNode, OfflineReplica, Replayed};
pub use node::prometheus::Metrics;
pub use raft_core::{
    ConfChange, ConfChangeError, ConfState, ConfStep, Entry, EntryKind, GroupId, Index, LogId,
    NodeId, Term, TransferError, Transition,
};
pub use shard::bare;
pub use telemetry::counter::Counter;
pub use telemetry::events::{Event, Events};
pub use telemetry::histogram::{Durations, Histogram};
pub use telemetry::metrics::{MetricInfo, PeerMetrics, PeerMetricsTable, ShardMetrics, Stages};
pub use wal::OnDamage;

// Names of earlier releases.
#[doc(no_inline)]
pub use self::{
    AdminError as AdminRefusal, OfflineError as RemainsError, OfflineNode as Remains,
    OfflineReplica as ReplicaRemains, PeerMetrics as LaneMetrics, PeerMetricsTable as LaneTable,
    ProtocolContext as Door,
};
