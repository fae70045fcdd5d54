//! Finds damaged replicas, has them rebuilt, and reports what an operator should know. See decision
//! 0177.
//!
//! A replica is *corrupt* if its database fails or returns items that do not match their checksums,
//! and has *diverged* if a majority of the voters has another state at the same log index. Either way
//! it is *damaged*.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `incidents` | The damaged replicas of a node |
//! | `activity` | The running queries and the snapshots of a replica |
//! | `checks` | When to compare the replicas of a range, and to sweep its receipts |
//! | `scrubber` | Reads all local items, slowly |
//! | `repair`, `quarantine` | Rebuild replicas, and set a corrupt database aside |
//! | `warnings` | Collects the warnings of all nodes |

mod activity;
mod checks;
mod incidents;
mod quarantine;
mod repair;
mod scrubber;
mod warnings;

pub(crate) use self::activity::{Activity, Pin, RunningGuard};
pub(crate) use self::checks::{Check, Checks};
pub(crate) use self::incidents::{Damage, Incidents, Kind};
pub(crate) use self::quarantine::{Quarantine, save_diverged};
pub(crate) use self::repair::{Repair, RepairRequest};
pub(crate) use self::scrubber::Scrubber;
pub(crate) use self::warnings::{Board, local_warnings};
