//! Offline tools to list, verify and quarantine the contents of a WAL directory.
//!
//! All but [`Quarantine`] are read-only. [`verify`](fn@verify) and [`Export`] use
//! [`crate::recover`], and so see the same data as a starting node. [`walk`](fn@walk) relies only
//! on checksums and also shows batches after a corrupt region.

mod error;
mod export;
mod files;
mod plan;
mod quarantine;
mod stat;
mod tail;
mod verify;
mod walk;

pub use error::InspectError;
pub use export::Export;
pub use files::Files;
pub use quarantine::{Lost, Quarantine};
pub use stat::{BatchCounts, GroupStat, KindStat, SegmentStat, Stat, stat};
pub use tail::{Follow, TailBatch, tail};
pub use verify::{Report, Verdict, verify};
pub use walk::{Batch, Gap, Item, Record, kind_name, walk};
