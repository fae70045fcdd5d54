//! A thread-per-core Multi-Raft engine on io_uring.
//!
//! A node runs a fixed number of *shards*, one thread each. A shard owns its Raft groups, their
//! state machines, a write-ahead log (WAL), connections to every peer, and some of the clients. It
//! runs one event loop and takes no lock on the data path.
//!
//! To embed the engine, as FlareDB does, implement [`StateMachine`] and pass an [`EngineConfig`] to
//! [`Engine::builder`]. Submit requests with a [`Client`] from any thread, with a [`ShardHandle`]
//! on a shard's own thread, or over TCP by implementing [`Protocol`].
//!
//! State in a database uses [`DiskStateMachine`], and [`ClusterAdmin`] adds and replaces nodes. A
//! [`Session`] writes exactly once, and a [`TestCluster`] runs nodes through kills and partitions.
//!
//! ```
#![doc = include_str!("../examples/counter.rs")]
//! ```
//!
//! # Async tasks
//!
//! [`Engine::spawn_on`] and [`Engine::spawn_on_each`] run futures on the shards. A task awaits
//! requests without leaving its core, and has timers and sockets in its [`ShardHandle`]. See
//! `examples/sharded_service.rs` for a listener per core on three nodes, and
//! `docs/engine/TASKS.md`.
//!
//! # Source layout
//!
//! Each layer imports only the layers below it.
//!
//! | Layer | Responsibility |
//! |---|---|
//! | `node` | Startup, [`Client`], Prometheus output, offline recovery |
//! | `procedure` | The steps of a split, an export, a restore and a recovery, as async functions |
//! | `host` | The event loop of a shard, async tasks, queues between shards, shutdown |
//! | `transport` | Peer connections, client connections, snapshot transfers |
//! | `io` | io_uring, the WAL, snapshot files, threads and their glommio executors |
//! | `shard` | Proposals, reads, apply, snapshots and membership, without I/O |
//! | [`placement`] | The steps that add, remove and replace replicas |
//! | `api` | Configuration, requests, errors and traits |
//! | `telemetry` | Metrics and events |
//!
//! Start with `Shard::turn` in `shard/turn.rs`. Then read the loop around it, `Host::turn` in
//! `host/mod.rs`, and startup in `node/builder.rs`. A *turn* is one iteration of that loop.

mod api;
mod host;
mod io;
mod node;
pub mod placement;
#[cfg(feature = "planted-bugs")]
pub mod plant;
#[cfg(not(feature = "planted-bugs"))]
mod plant;
mod plant_switch;
mod procedure;
mod shard;
mod telemetry;
mod transport;

pub use api::admin::{AdminError, AdminOp, SNAPSHOT_PART_BYTES};
pub use api::admin_step::{AdminStep, AdminStepError, UnsafeChange};
pub use api::apply_batch::{ApplyBatch, Replies};
pub use api::busy::BusyCause;
pub use api::config::EngineConfig;
pub use api::connection_stats::ConnectionStats;
pub use api::cut::{Cut, CutError, CutGroup};
pub use api::digest::ReplicaDigests;
pub use api::disk_machine::{
    DiskStateMachine, DiskStore, ImmediateRead, MachineResult, ReadView, SnapshotChunks,
};
pub use api::disk_space::DiskSpace;
pub use api::error::ForeignDirectory;
pub use api::error::RestoreError;
pub use api::error::StartError;
pub use api::evaluation::EvaluationBatch;
pub use api::evaluator::{Evaluation, Evaluator};
pub use api::footprint::Footprint;
pub use api::health::{ClusterHealth, GroupHealth, ReplicaFault};
pub use api::limits::Limits;
pub use api::local_reader::{LocalReader, LocalReply};
pub use api::log_sync::LogSync;
pub use api::mailbox::{MailError, Mailbox, Messages};
pub use api::messenger::Messenger;
pub use api::nodes::NodeRecord;
pub use api::protocol::{ConnectionInfo, PipelineId, Protocol, ProtocolContext, Ticket};
pub use api::read_failure::ReadFailure;
pub use api::read_progress::ReadProgress;
pub use api::report::{GroupReport, PeerReport, ShardReport};
pub use api::request::{Op, Outcome, RequestError};
pub use api::sessions::Sessions;
pub use api::sessions::client::SessionError;
pub use api::splits::Splits;
pub use api::staging::{Staged, Staging};
pub use api::state_machine::{Admission, StateMachine};
pub use api::transactions::{
    Decision, Part, Participant, Scope, TransactionId, TransactionStats, Transactions,
};
pub use api::view::leases::LeaseObstacle;
pub use api::view::{GROUP_NUMBER_MAX, GroupSpec, NodeSpec, NodeView, shard_of};
pub use api::waker::ConnectionWaker;
/// The type of commands, queries and replies.
pub use bytes::Bytes;
pub use flaredb_settings::address::Address;
/// The version of glommio that runs on the shards. Tasks can use it, e.g. for files.
pub use glommio;
pub use host::handle::{LocalPending, ShardHandle};
pub use host::tasks::{ShardListener, ShardStream, Sleep, TaskError, TaskHandle};
pub use io::disk::snapshot_files::SnapshotFiles;
pub use io::identity::{check_data_directory, key_groups_of, shards_of};
pub use io::runtime::SmallIoPages;
pub use net::shard_counts_fit;
pub use net::{
    BindError, BlockingStream, ClientTls, ClientTlsFiles, ClusterSecret, NodeTls, OpenPeerPort,
    SecretError, Secure, TlsError, TlsFiles, bind_listener, expiry_warning,
};
pub use net::{Impairment, NodeCondition, SnapshotTransfer, TransferPhase};
pub use node::addresses::{Addresses, NodeHosts};
pub use node::admin::PendingAdmin;
pub use node::builder::EngineBuilder;
pub use node::client::{Client, Pending};
pub use node::cluster_admin::ClusterAdmin;
pub use node::cut::{CutReader, CutTransport};
pub use node::engine::Engine;
pub use node::inquiry::{ClusterDiscovery, ask_key_groups, find_cluster};
pub use node::offline::{OfflineError, OfflineNode, OfflineReplica, Replayed};
pub use node::prometheus::Metrics;
pub use node::session::Session;
pub use node::test_cluster::TestCluster;
pub use procedure::error::ClusterAdminError;
pub use procedure::recover::GroupRecovery;
pub use procedure::snapshot_file::write_snapshot_file;
pub use raft_core::{
    ConfChange, ConfChangeError, ConfState, ConfStep, Entry, EntryKind, GroupId, Index, LogId,
    NodeId, Prefetcher, Term, TransferError, Transition,
};
pub use telemetry::counter::Counter;
pub use telemetry::events::{Event, EventStream, Events, NodeEvent};
pub use telemetry::histogram::{Durations, Histogram};
pub use telemetry::metrics::{
    LeaseMetrics, MetricInfo, PeerMetrics, PeerMetricsTable, ShardMetrics, Stages,
};
pub use wal::OnCorruption;
pub use wal::scrub::ScrubConfig;

/// The items that only the other crates of this workspace use. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use net::prometheus;
    pub use net::transfers::RateMeter;

    pub use crate::api::read_mostly::ReadMostly;
    pub use crate::io::disk::pool::stack_bytes_at_least;
    pub use crate::shard::bare;

    /// The switch for planted bugs.
    pub mod plant_switch {
        pub use crate::plant_switch::{clear, is_any_enabled, is_enabled, set};
    }

    /// The procedures that span the nodes of a cluster.
    pub mod procedure {
        pub use crate::procedure::{
            Clock, CutReading, File, Files, Io, LocalFiles, Procedures, Rebuilt, Request,
            RequestSummary, Split, Transport, take_cut, write_snapshot,
        };
    }
}

/// Runs the examples of the manual as doctests. The crate `ranges` runs those of the guide.
#[cfg(doctest)]
#[doc = include_str!("../docs/engine/ON-DISK.md")]
struct OnDisk;

#[cfg(doctest)]
#[doc = include_str!("../docs/engine/TASKS.md")]
struct Tasks;

#[cfg(doctest)]
#[doc = include_str!("../docs/engine/READS.md")]
struct Reads;

#[cfg(doctest)]
#[doc = include_str!("../docs/engine/RESTORING.md")]
struct Restoring;

#[cfg(doctest)]
#[doc = include_str!("../docs/engine/SPLITTING.md")]
struct Splitting;
