//! The encodings of entries, queries, replies and records, and their command versions.

pub(super) mod answer;
pub(super) mod begin_options;
mod chunk_sum;
pub(super) mod codec;
pub(super) mod copy_flags;
pub mod entry;
pub(super) mod float;
pub(crate) mod glob;
pub(super) mod handoff_message;
pub(super) mod hash;
pub(super) mod kind;
pub(crate) mod ordered;
pub mod query;
pub(super) mod record;
pub(super) mod script_call;
mod shared_record;
pub(super) mod versions;

pub use answer::{Answer, Items};
pub use codec::List;
pub use entry::Write;
pub(crate) use hash::{PLACE_BITS, SCAN_BUCKET_BITS, hash};
pub(crate) use query::Query;
