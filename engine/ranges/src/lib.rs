//! Hosts a service on a sharded, replicated and ordered key space on disk.
//!
//! Implement [`Service`], the logic of one key, and start a [`Node`] with it on each machine. The
//! nodes divide the keys into *ranges*, each a Raft group of the [`engine`], and split, merge, move
//! and repair them. A [`Client`] on any node reaches any key. [`kv`] is a ready-made service.
//!
//! ```
#![doc = include_str!("../examples/accounts.rs")]
//! ```
//!
//! The manual is `docs/ranges/SERVICES.md`. The crate `ranges-server` makes a program of a service.
//! One that only has a [`remote`] client can turn off the default feature `database`.
//!
//! # Source layout
//!
//! | Module | Responsibility |
//! |---|---|
//! | `node` | Configuration, startup, administration and backups |
//! | [`remote`] | Clients in other processes, and their connections |
//! | `placement`, `home` | The autopilot's splits and merges, and its record |
//! | `load` | The key at which a busy range is split |
//! | `client` | Typed calls from any thread, and the task that runs a router on each shard |
//! | `courier` | Fires timers, ships messages and reports changes, without I/O |
//! | `router` | Batches, redirects, retries, transactions and merges, without I/O |
//! | `range_table` | A cache of the owners of keys |
//! | `agreement` | The time and the entry format on which the nodes agree |
//! | `health` | Finds damaged replicas, and has them rebuilt |
//! | `machine` | The state machine of a range |
//! | `outbox` | The stored form of timers and messages |
//! | `rows`, `view`, `changes`, `keys`, `spans` | The place of a key's data in the database |
//! | `wire` | Log entries, queries and replies |
//! | `codec` | The encoding of the service's types, and the limit on their depth |
//! | [`storage`] | The database |

// The rest of a node is compiled, and the linker drops it.
#![cfg_attr(not(feature = "database"), allow(dead_code, unused_imports, unreachable_pub))]

#[cfg(all(panic = "abort", feature = "database"))]
compile_error!("`ranges` needs `panic = \"unwind\"`, or each bad command would stop a node");

mod agreement;
mod bounds;
mod changes;
mod client;
mod codec;
mod counters;
mod courier;
mod error;
#[cfg(feature = "database")]
mod health;
mod home;
mod keys;
pub mod kv;
mod limits;
mod load;
mod machine;
#[cfg(feature = "database")]
mod node;
mod outbox;
#[cfg(feature = "database")]
mod placement;
#[cfg(feature = "planted-bugs")]
#[doc(hidden)]
pub mod plant;
#[cfg(not(feature = "planted-bugs"))]
mod plant;
mod range_table;
mod registry;
pub mod remote;
mod request_id;
mod router;
mod rows;
mod service;
mod spans;
pub mod storage;
mod sync;
mod view;
mod wire;

pub use bounds::KeyRange;
/// The type of the values of [`kv`].
pub use bytes::Bytes;
pub use client::{
    BlockingScan, Client, FailedCommand, Page, Pending, Scan, ScanError, Snapshot, Transaction,
    Waitable, Watch,
};
/// The engine that runs the ranges.
pub use engine;
pub use error::{Error, Failure};
pub use limits::{DEPTH_MAX, KEY_BYTES_MAX, REQUEST_BYTES_MAX, VALUE_BYTES_MAX};
#[cfg(feature = "database")]
pub use node::{
    Admin, AdminError, Config, LastBackup, Node, NodeBuilder, NodeStatus, Progress, RangeCheck,
    RangeStatus, StartError, Status, TestCluster, Tls,
};
#[cfg(feature = "database")]
pub use placement::Placement;
pub use request_id::RequestId;
pub use rows::Rows;
pub use service::Service;

/// The parts of a node without I/O, for the simulator and the server. Not part of the API.
#[cfg(feature = "database")]
#[doc(hidden)]
pub mod bare {
    pub use crate::bounds::{Bounds, FIRST_RANGE, HOME};
    pub use crate::client::inbox::{Caller, Inbox};
    pub use crate::codec::is_finite;
    #[cfg(feature = "planted-bugs")]
    pub use crate::machine::reply_of_write_set;
    pub use crate::machine::{Machine, Store};
    pub use crate::node::{AdminIo, AdminProcedures, Manifest, metric_prefix};
    pub use crate::placement::{Agent, is_stored, parse_record, read_record, write_record};
    pub use crate::registry::{BackupReport, RangeInfo, Registry};
    pub use crate::router::{Completion, Router};
}

/// Runs the examples of the manual as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/ranges/OPERATIONS.md")]
struct Operations;

#[cfg(doctest)]
#[doc = include_str!("../../docs/ranges/SERVICES.md")]
struct Manual;

#[cfg(doctest)]
#[doc = include_str!("../../docs/ranges/TIMERS.md")]
struct Timers;

#[cfg(doctest)]
#[doc = include_str!("../../docs/GUIDE.md")]
struct Guide;

#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;
