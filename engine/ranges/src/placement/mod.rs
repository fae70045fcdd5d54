//! Splits, merges, repairs and balances the ranges. Pure, so that the simulator runs it too.
//!
//! The crate `autopilot` plans all changes and moves replicas. See decision 0171.
//!
//! - `agent` runs on every node. It also finishes merges and destroys retired ranges.
//! - `host` describes a node's ranges to the autopilot.
//! - `resharder` runs on the leader of the home group, and records splits and merges.
//! - `retries` defers the ranges whose split or merge has failed.
//! - `split` polls the engine's procedure for one recorded split.

mod agent;
mod host;
mod resharder;
mod retries;
mod settings;
mod split;

use autopilot::Record;
use autopilot::register::Register;
use engine::{NodeId, Op};

pub use self::agent::Agent;
pub(crate) use self::resharder::oversized_warning;
pub use self::settings::Placement;
use crate::{home, wire};

/// Returns the request that reads the record from the home group.
#[must_use]
pub fn read_record() -> Op {
    home::heartbeat(NodeId(0), &[])
}

/// Decodes the reply to [`read_record`]: the version and the record. At version 0 none is stored
/// yet, and a writer must first apply the configured [`Placement`].
#[must_use]
pub fn parse_record(reply: &[u8]) -> Option<(u64, Record)> {
    let Register { version, value } = home::parse_heartbeat(reply)?.register;
    Some((version, Record::parse(&value).ok()?))
}

/// Returns the request that stores `record` if the stored one still has this version.
#[must_use]
pub fn write_record(version: u64, record: &Record) -> Op {
    home::compare_and_set(&Register { version, value: record.encode() })
}

/// Whether the reply to [`write_record`] reports success.
#[must_use]
pub fn is_stored(reply: &[u8]) -> bool {
    wire::decode(reply) == Some(true)
}
