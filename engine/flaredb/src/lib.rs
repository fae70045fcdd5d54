//! FlareDB: a sharded, replicated key-value server that speaks the Redis protocol with Redis
//! Cluster routing.
//!
//! The crate plugs two components into the Multi-Raft [`engine`]: [`kv::Kv`], the state machine of
//! a Raft group, and [`Connection`], the client protocol. Neither owns a socket or a thread, so
//! both also run in the simulator. The module `server` assembles them into a running server.
//!
//! # Request path
//! [`resp`] parses a command, the command table validates it, and [`slots`] maps its keys to a
//! group. The command is encoded as a [`kv::Write`], which the engine replicates, or as a
//! [`kv::query`], which it reads. The connection renders the result as a RESP reply.
//!
//! # Invariants
//! - Replies are sent in request order.
//! - Keys expire by the timestamps in the Raft log, never by a replica's local clock.
//! - A write with an unknown outcome gets `-UNCERTAIN`, never an error that clients silently retry.
//!
//! # Source layout
//! Each layer imports only the layers below it.
//!
//! | layer | contents |
//! |---|---|
//! | `cli` | the command line and the operator tools |
//! | `server` | node startup, client connections, the HTTP port |
//! | `command` | the command table, command handlers, per-client session state |
//! | `autopilot` | automatic repair, balancing, splits and merges, without I/O |
//! | `placement` | the choice of split points, without I/O |
//! | `state` | state shared by all connections: client list, statistics, topology |
//! | `acl` | users, their permissions and their replication, without I/O |
//! | `config` | the configuration file and runtime parameters |
//! | `kv` | the replicated state machine |
//! | `register` | the autopilot's replicated register and its heartbeats |
//! | `rdb` | the RDB file format |
//! | `database` | the key prefixes of numbered databases |
//! | `slots` | hash slots and their assignment to groups |
//! | `spec` | command descriptions, as `COMMAND` reports them |
//! | `resp` | the RESP2 and RESP3 codec |
//! | `sync` | locks that ignore poisoning |
//! | `plant` | planted bugs for the simulator |

#![forbid(unsafe_code)]

mod acl;
pub mod autopilot;
pub mod cli;
mod command;
pub mod config;
mod database;
pub mod kv;
mod placement;
#[cfg(feature = "planted-bugs")]
pub mod plant;
#[cfg(not(feature = "planted-bugs"))]
#[expect(unreachable_pub, reason = "public with the feature")]
mod plant;
pub mod rdb;
mod register;
pub mod resp;
pub mod server;
pub mod slots;
mod spec;
mod state;
mod sync;

pub use config::settings::Settings;
pub use server::connection::Connection;
pub use server::sequencer::Sequencer;
pub use state::Server;
