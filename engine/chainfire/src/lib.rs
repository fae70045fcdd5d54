//! A single Raft group with an async API ([`RaftNode`]), and an etcd-compatible metadata store
//! built on it (`Server`).
//!
//! It uses the same Raft core as the `engine` crate, but each node has its own thread, WAL and peer
//! connections. Use `engine` to run many groups.
//!
//! # Example
//! A replicated counter with one member. `examples/raft_node.rs` runs three.
//!
//! ```
//! use chainfire::{Bytes, LogId, NodeConfig, NodeId, RaftNode, StateMachine};
//!
//! #[derive(Default)]
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     type Reply = u64;
//!
//!     fn apply(&mut self, _: LogId, _command: &Bytes) -> u64 {
//!         self.0 += 1;
//!         self.0
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! let members = [(NodeId(1), "127.0.0.1:0".parse()?)].into();
//! let config = NodeConfig::new(NodeId(1), members, dir.path());
//! let node = RaftNode::start(config, Counter::default).await?;
//!
//! assert_eq!(node.propose("increment").await?, 1);
//! assert_eq!(node.read(|counter| counter.0).await?, 1);
//! node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Features
//! | Feature | Default | Adds |
//! |---|---|---|
//! | `server` | on | `Server`, `Config`, the modules `api`, `store` and `cli`, and the binary |
//! | `engine` | off | `EngineAdapter`, which runs a [`StateMachine`] on the Multi-Raft engine |
//!
//! [`RaftNode`] needs neither: set `default-features = false` to build it without gRPC, HTTP and
//! the command line.
//!
//! # Source layout
//! `node/replica.rs` has the replica logic and `node/host.rs` its event loop. `store/` is the
//! metadata store, and `grpc/` implements etcd's services.

#[cfg(feature = "engine")]
mod adapter;
#[cfg(feature = "server")]
mod addresses;
#[cfg(feature = "server")]
pub mod api;
#[cfg(feature = "server")]
mod authority;
#[cfg(feature = "server")]
mod backup;
#[cfg(feature = "server")]
mod backup_schedule;
#[cfg(feature = "server")]
pub mod cli;
#[cfg(feature = "server")]
mod compactor;
#[cfg(feature = "server")]
mod config;
#[cfg(feature = "server")]
mod connections;
#[cfg(feature = "server")]
mod environment;
#[cfg(feature = "server")]
mod etcd_snapshot;
#[cfg(feature = "server")]
mod etcd_variables;
#[cfg(feature = "server")]
mod grpc;
#[cfg(feature = "server")]
mod lease_timers;
#[cfg(feature = "server")]
mod machine;
mod node;
#[cfg(feature = "server")]
mod peer_queries;
#[cfg(feature = "server")]
mod quota;
#[cfg(feature = "server")]
mod restore;
#[cfg(feature = "server")]
mod root_user;
#[cfg(feature = "server")]
mod security;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
pub mod store;
#[cfg(feature = "server")]
mod values;
#[cfg(feature = "server")]
mod watches;

#[cfg(feature = "engine")]
pub use adapter::{EngineAdapter, EngineMachine};
#[cfg(feature = "server")]
pub use config::{ClientTlsEntry, Config, ConfigError, TlsEntry};
pub use net::{ClusterSecret, OpenPeerPort, SecretError, Tls, TlsError};
pub use node::{
    BootstrapError, ChangeError, ChangeRefusal, Condition, NodeConfig, NodeHealth, NodeOptions,
    NodeStatus, OnWalCorruption, RaftNode, ReadError, RestoreError, SalvageError, Salvaged,
    SnapshotFile, StartError, StateMachine, TransferError, WriteError, bootstrap_from_snapshot,
    salvage,
};
pub use raft_core::{Bytes, ConfState, GroupId, Index, LogId, NodeId, Role, Term};
#[cfg(feature = "server")]
pub use server::Server;
#[cfg(feature = "server")]
pub use server_common::address::{Address, NodeAddresses};
pub use wal::scrub::ScrubConfig;
