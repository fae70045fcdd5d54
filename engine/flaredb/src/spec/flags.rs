//! The flags of a command.

pub(crate) type Flags = u32;

pub(crate) const WRITE: Flags = 1;
pub(crate) const READ: Flags = 1 << 1;
/// May need more memory, so it is refused above the memory limit.
pub(crate) const DENY_OOM: Flags = 1 << 2;
pub(crate) const NO_SCRIPT: Flags = 1 << 3;
pub(crate) const LOADING: Flags = 1 << 4;
pub(crate) const STALE: Flags = 1 << 5;
/// Takes constant or logarithmic time.
pub(crate) const FAST: Flags = 1 << 6;
pub(crate) const NO_AUTH: Flags = 1 << 7;
pub(crate) const BUSY: Flags = 1 << 8;
pub(crate) const DANGEROUS: Flags = 1 << 9;
/// In the ACL categories `@admin` and `@dangerous`.
pub(crate) const ADMIN: Flags = 1 << 19;
/// Runs immediately inside MULTI instead of being queued.
pub(crate) const NO_QUEUE: Flags = 1 << 10;
/// A write that may return stored data.
pub(crate) const RETURNS: Flags = 1 << 11;
/// Outside transactions and scripts, the connection waits while the reply is null.
pub(crate) const BLOCKING: Flags = 1 << 12;
/// The positions of its keys depend on its arguments. Follows from [`Keys`](super::Keys).
pub(super) const MOVABLE_KEYS: Flags = 1 << 13;
pub(crate) const PUBSUB: Flags = 1 << 14;
/// A collection command whose entry or query carries a random seed.
pub(crate) const RANDOM: Flags = 1 << 15;
/// Uses keys without naming them, which a script cannot do.
pub(crate) const KEYSPACE: Flags = 1 << 16;
/// Combines, stores or removes members without naming them. Command version 9 raised its limits.
pub(crate) const BULK: Flags = 1 << 18;
/// Uses consumer groups, which command version 12 introduced.
pub(crate) const GROUPS: Flags = 1 << 20;
/// May search all consumer groups of a stream, so it counts as slow although it is `FAST`.
pub(crate) const ALL_GROUPS: Flags = 1 << 21;
/// May lengthen a string, so its entry carries the limit.
pub(crate) const SIZED: Flags = 1 << 22;

/// The flags that COMMAND shows, in the order Redis shows them.
pub(crate) const FLAG_NAMES: [(Flags, &str); 12] = [
    (WRITE, "write"),
    (READ, "readonly"),
    (DENY_OOM, "denyoom"),
    (PUBSUB, "pubsub"),
    (NO_SCRIPT, "noscript"),
    (BLOCKING, "blocking"),
    (LOADING, "loading"),
    (STALE, "stale"),
    (FAST, "fast"),
    (NO_AUTH, "no_auth"),
    (MOVABLE_KEYS, "movablekeys"),
    (BUSY, "allow_busy"),
];
