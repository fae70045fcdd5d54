//! Connects the Raft cores to the peers and to the WAL.
//!
//! - `peers`: passes the messages of peers to the cores.
//! - `output`: polls the cores, and carries out their output.
//! - `persist`: orders the appends to the WAL, and reports to the cores when they are durable.
//! - `events`: follows the changes of role and configuration, and the faults of the cores.

mod events;
mod output;
mod peers;
pub(super) mod persist;
