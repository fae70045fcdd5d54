//! The etcd v3 messages that ChainFire supports, with the names and field numbers of the
//! `etcdserverpb` and `mvccpb` packages. Unknown fields are skipped. See etcd's API reference for
//! the meaning of each field.
//!
//! The store uses these types directly. Most messages with which `etcdctl` administers a cluster
//! are private.

#![expect(missing_docs, reason = "the fields are etcd's, and documented there")]

pub mod auth;
pub mod cluster;
pub mod kv;
pub mod lease;
pub mod maintenance;
pub mod watch;

pub use auth::*;
pub use cluster::*;
pub use kv::*;
pub use lease::*;
pub use maintenance::*;
pub use watch::*;
