//! ChainFire: one Raft group behind async tokio ([`RaftNode`]), and a metadata store on it that
//! etcd's clients drive ([`Server`]).
//!
//! It is the same core as the engine's, for who has one group and an async program. What it is not:
//! it shares nothing between groups, neither a log nor connections, and has no shards; many groups
//! belong into the engine.
//!
//! Start reading at [`RaftNode`]; `node/replica.rs` is what it does, `node/host.rs` what is around
//! it. The store is in `store/`, etcd's services in `door/`.

pub mod api;
mod authority;
mod backup;
pub mod cli;
mod config;
mod connections;
mod grpc;
mod lease_timers;
mod machine;
mod node;
mod server;
pub mod store;
mod watches;

pub use config::{ClientTlsEntry, Config, ConfigError, NodeEntry, TlsEntry};
pub use net::{Tls, TlsError};
pub use node::{
    BootstrapError, BootstrapError as FoundError, ChangeError, ChangeRefusal, NodeConfig,
    NodeStatus, RaftNode, ReadError, RestoreError, SalvageError, Salvaged, SnapshotFile,
    StartError, StateMachine, TransferError, WriteError, bootstrap_from_snapshot, found, salvage,
};
pub use raft_core::{Bytes, ConfState, GroupId, Index, LogId, NodeId, Role, Term};
pub use server::Server;
