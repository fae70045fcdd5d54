//! The replies that describe one replica, and may differ between the replicas of a range.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{MergePage, encode};

/// The state of a replica at a comparison.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub(crate) hash: u64,
    /// The replica has its state from a snapshot, and no comparison has confirmed that yet. It may
    /// repeat the mistake of its source, so it does not count towards a majority.
    pub(crate) is_copy: bool,
}

/// Whether a replica can keep its range serving while another one is rebuilt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    Intact,
    /// It votes and stores entries, but sends no snapshot.
    Damaged,
    /// It is about to stop for its own rebuild, or has applied nothing since that.
    Rebuilding,
}

/// How far a replica has got as the source of a merge.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum MergeState {
    NotMerging,
    /// The page that starts at this key is in transit, and has this hash.
    InTransit(Bytes, u64),
    Retired,
}

impl MergeState {
    pub(crate) fn of_page(page: &MergePage) -> Self {
        Self::InTransit(page.bounds.start().clone(), xxhash_rust::xxh3::xxh3_64(&encode(page)))
    }
}

/// The size of the verified buckets, and the path of the next one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Scrubbed {
    pub(crate) bytes: u64,
    pub(crate) next: Option<Bytes>,
}

/// The number of a range's values that are not named.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unnamed {
    /// It includes all bytes that were put.
    pub(crate) rows: u64,
    pub(crate) timers: u64,
    pub(crate) messages: u64,
    pub(crate) failed_commands: u64,
}
