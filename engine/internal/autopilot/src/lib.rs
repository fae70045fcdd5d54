//! The autopilot: replaces dead replicas, balances nodes, and splits and merges groups.
//!
//! Every node runs an `Agent`. While the [`Record`] is active, it reports to the leader of
//! its *home* group and executes the orders in the reply. The leader's node also runs the
//! `coordinator`: `observer` turns the reports into an observation, `planner` chooses changes, and
//! the coordinator records them and orders their steps. Nothing here performs I/O, so the simulator
//! runs it too. See `engine/docs/internals/protocols/AUTOPILOT.md`.
//!
//! # Invariants
//! - A change is in the record before its first step, and the record changes by compare-and-set.
//! - Orders leave a node only in a linearizable read of the record version they were planned for.
//! - Orders are executed only by the process whose report they were planned from, and only soon.
//!
//! # Use
//! `flaredb` and `ranges` run it through the traits in `host`. The crate is internal to them, and
//! its API may change in any release. The JSON of the record is a stored format:
//!
//! ```
//! let record = autopilot::Record::parse(r#"{"enabled":true,"splits_done":3}"#)?;
//! assert_eq!((record.splits_done, record.running()), (3, 0));
//! # Ok::<(), String>(())
//! ```

#![forbid(unsafe_code)]

pub mod agent;
mod backoff;
pub mod coordinator;
pub mod host;
pub mod message;
pub mod observer;
pub mod planner;
pub mod plant;
mod record;
pub mod register;
#[cfg(test)]
mod testing;
mod wire;

pub use self::record::{Move, Policy, Reason, Record, Reshard, Split};

fn to_json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap_or_else(|_| unreachable!("every key is a number or a name"))
}
