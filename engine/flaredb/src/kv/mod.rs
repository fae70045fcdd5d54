//! The key-value state machine of a Raft group: strings, hashes and collections, with optional
//! expiry.
//!
//! The keys are held in partitions. A group starts with one, and gains or loses slots by a
//! [`handoff`].
//!
//! # Layers
//! From top to bottom: `group`, `partition`, `storage` and `format`. Each imports only from those
//! below it, and never from this file, whose names are for the rest of the crate.
//!
//! # Time
//! Every entry carries its leader's timestamp, and the group clock follows these timestamps. A key
//! expires when the group clock passes its deadline, so it expires at the same log index on every
//! replica and apply never reads a local clock. Queries carry a timestamp too. If a key's deadline
//! lies between the group clock and that timestamp, the result is [`Answer::Behind`]: the
//! connection proposes an entry that advances the clock, then retries. The leader proposes the
//! same entry when data expires in an idle group.
//!
//! # Invariants
//! - The deadline index contains exactly the keys that have a deadline.
//! - The result of apply depends only on the entries, not on how they are batched.
//!
//! # Error texts are replicated state
//! [`Write::Once`] caches the reply to a write or transaction, including the replies to its reads.
//! Cached replies are part of snapshots and the digest, and count towards size limits. Rewording
//! such an error would make replicas of different versions diverge.

mod format;
mod group;
mod partition;
mod storage;

pub(crate) use format::answer::{
    NAMES_MARKER, changed_reply, failure, names_of, names_of_marked, resp_header_bytes,
    with_written,
};
pub(crate) use format::ordered::ordered;
pub use format::versions::COMMAND_VERSION;
pub(crate) use format::versions::{GROUPS_VERSION, OLDEST_PEER_VERSION};
pub use format::{Answer, Items, List, Write, entry, query};
pub(crate) use format::{PLACE_BITS, Query, SCAN_BUCKET_BITS, glob, hash};
pub use group::distributed::CutTransactions;
pub(crate) use group::local_reads::is_data_query;
pub use group::{Kv, handoff};
pub(crate) use group::{
    batch, blocking, distributed, events, memory, resend, routing, script, users,
};
pub(crate) use partition::apply::LONG_STRING;
pub(crate) use partition::read::{ANSWER_BYTES_MAX, PAGE_BYTES, SCAN_COUNT_MAX, TOO_LONG};
pub(crate) use partition::rename::large_copy;
pub use partition::sessions::session_number;
pub(crate) use partition::transaction::{ABSENT, restored};
pub use partition::types::{Contents, StreamFields};
pub(crate) use partition::{checked, databases, request, types, work};
pub use storage::gauges::KvGauges;
pub(crate) use storage::time::later;
