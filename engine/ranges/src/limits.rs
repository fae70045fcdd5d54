//! Limits. Most decide the outcome of the batches in old logs, which must keep their meaning.

/// The longest key, and the longest name of a row.
pub const KEY_BYTES_MAX: usize = 4 << 10;
/// The largest value of a row.
pub const VALUE_BYTES_MAX: usize = 2 << 20;
/// The largest request: its keys and its encoded commands or queries together.
pub const REQUEST_BYTES_MAX: usize = 3 << 20;
/// The deepest nesting in a command, query, reply, error or [stored](crate::Rows::store) row. Each
/// struct, tuple, enum variant, option and collection around a value is one level.
pub const DEPTH_MAX: usize = 256;

/// The depth in entries of format 1. Release 0.1.3 had no limit but a stack of 2 MiB, so it has
/// applied nothing deeper.
pub(crate) const FORMAT_1_DEPTH_MAX: usize = 1 << 18;
/// The most commands or queries in one request.
pub(crate) const STEPS_MAX: usize = 16_384;
/// The keys that the scans of one transaction may cover. It scans them again through the log.
pub(crate) const SCANNED_KEYS_MAX: usize = 65_536;
/// The rows that one request may write in one range. Its replies have the same limit.
pub(crate) const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// The payload of a log entry. It leaves room for headers within the engine's 4 MiB.
pub(crate) const ENTRY_BYTES_MAX: usize = 7 << 19;
/// What a row counts in addition to its key, name and value.
pub(crate) const ROW_OVERHEAD_BYTES: usize = 16;
/// The messages of one key that may wait for one target.
pub(crate) const BACKLOG_BYTES_MAX: u64 = 16 << 20;
/// A caller's clock may differ this much from the nodes'.
pub(crate) const CLOCK_SKEW_MS_MAX: u64 = 60_000;

/// Fails with a description if `subject` has more bytes than `limit`.
#[inline]
pub(crate) fn check_size(subject: &str, bytes: usize, limit: usize) -> Result<(), String> {
    if bytes > limit { Err(describe_excess(subject, bytes, limit)) } else { Ok(()) }
}

pub(crate) fn too_many_scanned_keys() -> String {
    format!("the transaction scans over {SCANNED_KEYS_MAX} keys; use `Client::snapshot`")
}

#[cold]
fn describe_excess(subject: &str, bytes: usize, limit: usize) -> String {
    format!("{subject} has {bytes} bytes, and the limit is {limit}")
}
