//! Command versions. During a rolling upgrade, no replica may receive an entry that it cannot
//! apply.
//!
//! The meaning of an entry never changes. New behaviour needs a new operation code at the end of
//! its list. A release adds at most one version, with a row of `LAST` in
//! `partition/entry_version.rs`. The earlier versions below classify the entries of stored logs.

/// The highest command version that this build can apply.
pub const COMMAND_VERSION: u8 = 16;

/// The command version of release 0.1.4, the oldest that a peer may run.
pub(crate) const OLDEST_PEER_VERSION: u8 = 16;

/// The command version that introduced lists, sets, sorted sets, streams and scripts.
pub(crate) const COLLECTION_VERSION: u8 = 5;

/// The command version that introduced checked entries.
pub(crate) const CHECKED_VERSION: u8 = 6;

/// The command version that introduced the excerpts and checks of scripts, and transactions that
/// run in place.
pub(crate) const EXCERPT_VERSION: u8 = 7;

/// The command version that introduced metered transactions.
pub(in crate::kv) const WORK_VERSION: u8 = 8;

/// The command version that introduced bulk changes of sets and sorted sets, with raised limits.
pub(in crate::kv) const BULK_VERSION: u8 = 9;

/// The command version that introduced handoffs of several partitions.
pub(in crate::kv) const COMBINED_VERSION: u8 = 10;

/// The command version that introduced the consumer groups of streams.
pub(crate) const GROUPS_VERSION: u8 = 12;

/// The command version that introduced numbered databases, and the commands for bits, HyperLogLog,
/// geospatial indexes and sorting.
pub(in crate::kv) const DATABASES_VERSION: u8 = 13;

/// The command version that introduced the registration of watched keys.
pub(crate) const WATCH_VERSION: u8 = 14;

/// The command version that introduced extended begin entries.
pub(crate) const EXTENDED_BEGIN_VERSION: u8 = 14;

/// The command version that introduced the second form of metered transactions.
pub(in crate::kv) const METERED_V2_VERSION: u8 = 14;

/// The command version that introduced staged entries, and the limits for large values.
pub(crate) const LARGE_VERSION: u8 = 14;

/// The command version that introduced scripts that keep their locks after a conflict.
pub(crate) const SCRIPT_LOCKS_VERSION: u8 = 15;

/// The command version that introduced the third form of metered transactions.
pub(in crate::kv) const METERED_V3_VERSION: u8 = 16;
