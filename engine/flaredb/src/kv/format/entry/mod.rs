//! Log entries: the replicated form of write commands.
//!
//! Layout, with sizes in bytes: version (1), operation (1), the leader's clock in milliseconds (8,
//! little-endian), operands. An entry carries every limit and time needed to apply it.

mod decode;
mod encode;
mod operands;

pub use encode::{delete, hash_remove, hash_set, set_many, transaction};
pub(crate) use encode::{hash_expire, hash_set_for};
pub use operands::{ExpireIf, FieldAnswer, HashSet, Life, Presence, SetAnswer, Step};

use super::codec::List;

const ADVANCE: u8 = 0;
const SET: u8 = 1;
const DELETE: u8 = 2;
const TAKE: u8 = 3;
const ADD: u8 = 4;
const APPEND: u8 = 5;
const SET_MANY: u8 = 6;
const EXPIRE: u8 = 7;
const PERSIST: u8 = 8;
const CLEAR: u8 = 9;
const SET_RANGE: u8 = 10;
const GET_EXPIRE: u8 = 11;
const RENAME: u8 = 12;
pub(in crate::kv) const HASH_SET: u8 = 13;
const HASH_REMOVE: u8 = 14;
pub(in crate::kv) const HASH_ADD: u8 = 15;
pub(in crate::kv) const TRANSACTION: u8 = 16;
pub(in crate::kv) const ONCE: u8 = 17;
const FORGET: u8 = 18;
const ADD_FLOAT: u8 = 19;
pub(in crate::kv) const HASH_ADD_FLOAT: u8 = 20;
const COPY: u8 = 21;
pub(in crate::kv) const DELETE_IF: u8 = 22;
const HASH_EXPIRE: u8 = 23;
pub(in crate::kv) const HASH_SET_FOR: u8 = 24;
// Operations on the group as a whole. They are not a `Write`.
pub(in crate::kv) const CLEAR_SLOTS: u8 = 25;
pub(in crate::kv) const CONTROL: u8 = 26;
pub(in crate::kv) const MAIL: u8 = 27;
pub(in crate::kv) const BEGIN: u8 = 28;
pub(in crate::kv) const STAMPED_MAIL: u8 = 29;
pub(in crate::kv) const LOGGED_READ: u8 = 30;
pub(in crate::kv) const TIMER: u8 = 31;
pub(in crate::kv) const REGISTER: u8 = 32;
// A command of a collection. It is an `Operation`, not a `Write`.
pub(in crate::kv) const COLLECTION: u8 = 33;
// The forms of `TRANSACTION` and `ONCE` in `checked.rs`. They decode to the same `Write`.
pub(in crate::kv) const CHECKED_TRANSACTION: u8 = 34;
pub(in crate::kv) const CHECKED_ONCE: u8 = 35;
// `STAMPED_MAIL` that announces messages of command version 6.
pub(in crate::kv) const CHECKED_MAIL: u8 = 36;
// Starts a handoff job that leaves out the slots that arrive later.
pub(in crate::kv) const BOUNDED_JOB: u8 = 37;
// `STAMPED_MAIL` that announces messages of command version 7.
pub(in crate::kv) const SCRIPT_MAIL: u8 = 38;
// The form of `TRANSACTION` in `work.rs`. It decodes to the same `Write`.
pub(in crate::kv) const METERED_TRANSACTION: u8 = 39;
// `STAMPED_MAIL` that announces messages of command version 8.
pub(in crate::kv) const WORK_MAIL: u8 = 40;
// `STAMPED_MAIL` that announces messages of command version 9.
pub(in crate::kv) const BULK_MAIL: u8 = 41;
// Starts a job that moves all its partitions in one handoff.
pub(in crate::kv) const COMBINED_JOB: u8 = 42;
// `STAMPED_MAIL` that announces messages of command version 10.
pub(in crate::kv) const COMBINED_MAIL: u8 = 43;
// An update of the user table.
pub(in crate::kv) const USERS: u8 = 44;
// `STAMPED_MAIL` that announces messages of command version 12.
pub(in crate::kv) const GROUPS_MAIL: u8 = 45;
// One page of a flush of one database. It is not a `Write`.
pub(in crate::kv) const FLUSH_DATABASE: u8 = 46;
// The first of the four forms of hash writes in `field_order.rs`. They decode to the same `Write`.
pub(in crate::kv) const ORDERED_HASH_WRITES: u8 = 47;
// `STAMPED_MAIL` that announces messages of command version 13.
pub(in crate::kv) const DATABASES_MAIL: u8 = 51;
// `STAMPED_MAIL` that announces messages of command version 14.
pub(in crate::kv) const WATCH_MAIL: u8 = 52;
/// A begin entry with [options](super::begin_options).
pub(in crate::kv) const EXTENDED_BEGIN: u8 = 53;
/// `METERED_TRANSACTION` with the work counts of command version 14.
pub(in crate::kv) const METERED_V2: u8 = 54;
/// A part of an entry that the engine has [staged](engine::Staging). It has no timestamp.
pub(in crate::kv) const PART: u8 = 55;
/// `COPY` with higher limits. It decodes to the same `Write`.
pub(in crate::kv) const LARGE_COPY: u8 = 56;
/// A mailbox packet after which the source of a handoff doubles its batches in flight.
pub(in crate::kv) const WIDENING_MAIL: u8 = 57;
/// `EXTENDED_BEGIN` whose options name a script.
pub(in crate::kv) const SCRIPT_BEGIN: u8 = 58;
/// Aborts the undecided transactions of a script.
pub(in crate::kv) const UNLOCK: u8 = 59;
/// `STAMPED_MAIL` that announces messages of command version 15.
pub(in crate::kv) const RELOCK_MAIL: u8 = 60;
/// Gives the long strings of the group's serving partitions summed fingerprints.
pub(in crate::kv) const SUM_FINGERPRINTS: u8 = 61;
/// `METERED_TRANSACTION` with the work counts of command version 16.
pub(in crate::kv) const METERED_V3: u8 = 62;
/// `STAMPED_MAIL` that announces messages of command version 16.
pub(in crate::kv) const METERED_V3_MAIL: u8 = 63;

/// The first bytes of every [`PART`].
pub(in crate::kv) const PART_PREFIX: &[u8] = &[super::codec::VERSION, PART];

/// Whether an operation is one of the forms of [`Write::Transaction`].
#[inline(always)]
pub(in crate::kv) fn is_transaction(operation: u8) -> bool {
    matches!(operation, TRANSACTION | CHECKED_TRANSACTION) || is_metered(operation)
}

/// Whether an operation is a transaction whose first operand is a work limit.
#[inline(always)]
pub(in crate::kv) fn is_metered(operation: u8) -> bool {
    matches!(operation, METERED_TRANSACTION | METERED_V2 | METERED_V3)
}

/// The highest valid `value_bytes_max`.
pub(crate) const VALUE_BYTES_MAX: usize = 64 << 20;
/// The largest entry before command version 14. No earlier state has a longer string.
pub(crate) const UNSTAGED_BYTES_MAX: usize = 4 << 20;

/// A write, borrowed from the entry's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write<'a> {
    /// Advances the group clock and removes a batch of expired keys and fields.
    AdvanceClock,
    /// Sets a value.
    Set {
        /// The key.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
        /// The new expiry.
        life: Life,
        /// The condition for the change.
        presence: Presence<'a>,
        /// The form of the reply.
        answer: SetAnswer,
    },
    /// Deletes keys and returns the number deleted.
    Delete(List<'a>),
    /// Deletes a key depending on its value and returns the number deleted.
    DeleteIf {
        /// The key.
        key: &'a [u8],
        /// The value to compare with.
        value: &'a [u8],
        /// True deletes on a match, false on a mismatch.
        equal: bool,
    },
    /// Deletes a key and returns its value (GETDEL).
    Take(&'a [u8]),
    /// Increments an integer and returns the result.
    Add {
        /// The key.
        key: &'a [u8],
        /// The increment.
        delta: i64,
    },
    /// Increments a float and returns the result.
    AddFloat {
        /// The key.
        key: &'a [u8],
        /// The increment, as the text that the client sent.
        delta: &'a [u8],
    },
    /// Appends to a value and returns the new length.
    Append {
        /// The key.
        key: &'a [u8],
        /// The bytes to append.
        tail: &'a [u8],
        /// Maximum length of the resulting value, in bytes.
        bytes_max: u64,
    },
    /// Overwrites part of a value, padding with zero bytes if needed. Returns the new length.
    SetRange {
        /// The key.
        key: &'a [u8],
        /// Byte offset of the overwrite.
        offset: u64,
        /// The bytes to write.
        part: &'a [u8],
        /// Maximum length of the resulting value, in bytes.
        bytes_max: u64,
    },
    /// Sets several keys atomically.
    SetMany {
        /// Alternating keys and values.
        pairs: List<'a>,
        /// Sets nothing and returns 0 if any of the keys exists (MSETNX).
        only_if_none: bool,
    },
    /// Sets the expiry of a key. Returns 1 if it was set.
    Expire {
        /// The key.
        key: &'a [u8],
        /// The new expiry.
        life: Life,
        /// The condition for the change.
        when: ExpireIf,
    },
    /// Returns a value and sets the expiry of its key (GETEX).
    GetExpire {
        /// The key.
        key: &'a [u8],
        /// The new expiry.
        life: Life,
    },
    /// Removes the expiry of a key. Returns 1 if it had one.
    Persist(&'a [u8]),
    /// Removes all keys of the group.
    Clear,
    /// Renames a key of any type.
    Rename {
        /// The key.
        key: &'a [u8],
        /// The destination key.
        to: &'a [u8],
        /// Does nothing and returns 0 if the destination exists (RENAMENX).
        only_if_absent: bool,
    },
    /// Copies a value and its expiry to another key. Returns 1 if it was copied.
    Copy {
        /// The key.
        key: &'a [u8],
        /// The destination key.
        to: &'a [u8],
        /// Whether to overwrite an existing destination.
        replace: bool,
    },
    /// Sets fields of a hash.
    HashSet {
        /// The key.
        key: &'a [u8],
        /// Alternating field names and values.
        pairs: List<'a>,
        /// The condition and the form of the reply.
        how: HashSet,
    },
    /// Sets hash fields and their expiry (HSETEX). Returns 1 if they were set, otherwise 0.
    HashSetFor {
        /// The key.
        key: &'a [u8],
        /// Alternating field names and values.
        pairs: List<'a>,
        /// The new expiry.
        life: Life,
        /// `Some(true)` requires that all fields exist (FXX), `Some(false)` that none does (FNX).
        present: Option<bool>,
    },
    /// Sets the expiry of hash fields; a time in the past deletes them. Returns one item per field.
    HashExpire {
        /// The key.
        key: &'a [u8],
        /// The field names.
        fields: List<'a>,
        /// The new expiry.
        life: Life,
        /// The condition for the change.
        when: ExpireIf,
        /// The form of the reply.
        answer: FieldAnswer,
    },
    /// Deletes hash fields and returns the number deleted.
    HashRemove {
        /// The key.
        key: &'a [u8],
        /// The field names.
        fields: List<'a>,
    },
    /// Increments an integer field and returns the result.
    HashAdd {
        /// The key.
        key: &'a [u8],
        /// The field.
        field: &'a [u8],
        /// The increment.
        delta: i64,
    },
    /// Increments a float field and returns the result.
    HashAddFloat {
        /// The key.
        key: &'a [u8],
        /// The field.
        field: &'a [u8],
        /// The increment, as the text that the client sent.
        delta: &'a [u8],
    },
    /// Runs steps atomically and returns their replies. Aborts if a watched key has changed.
    Transaction {
        /// Alternating keys and versions, see [`super::query::versions`].
        watched: List<'a>,
        /// The steps, see [`Step`].
        steps: List<'a>,
    },
    /// Applies a write at most once. A retry within the session returns the cached reply.
    Once {
        /// The session ID.
        session: u64,
        /// Sequence number of the write within the session.
        write: u64,
        /// The lowest sequence number whose reply the client has not received.
        first: u64,
        /// The encoded write.
        entry: &'a [u8],
    },
    /// Closes a session. The client must not retry its writes afterwards.
    Forget(u64),
}
