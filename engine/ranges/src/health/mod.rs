//! Finds damaged replicas, and has them rebuilt. See decision 0177.
//!
//! A replica is *corrupt* if its database fails or returns items that do not match their checksums,
//! and has *diverged* if a majority of the voters has another state at the same log index. Either
//! way it is *damaged*, and the [registry](crate::registry) records that.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `checks` | When to compare the replicas of a range, and to sweep its receipts |
//! | `scrubber` | Reads all local items, slowly |
//! | `database` | Passes on the damage that the database finds, and sets a corrupt one aside |
//! | `repair` | Rebuilds replicas, once the other voters can do without them |

mod checks;
mod database;
mod repair;
mod scrubber;

pub(crate) use self::checks::{Check, Checks};
pub(crate) use self::database::{EXAMINATION_MS_MAX, LocalDatabase};
pub(crate) use self::repair::{Repair, RepairRequest};
pub(crate) use self::scrubber::Scrubber;
