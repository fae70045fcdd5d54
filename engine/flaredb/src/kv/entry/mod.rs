//! Log entries: what a write command is once the door has understood it.
//!
//! Layout: version (1), operation (1), the leader's clock in milliseconds (8, little endian),
//! operands. All that a replica needs to apply the entry is in it, limits and times included.

mod decode;
mod encode;
mod operands;

pub use encode::{delete, hash_expire, hash_remove, hash_set, hash_set_for, set_many, transaction};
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
const HASH_SET: u8 = 13;
const HASH_REMOVE: u8 = 14;
const HASH_ADD: u8 = 15;
pub(super) const TRANSACTION: u8 = 16;
pub(super) const ONCE: u8 = 17;
const FORGET: u8 = 18;
const ADD_FLOAT: u8 = 19;
const HASH_ADD_FLOAT: u8 = 20;
const COPY: u8 = 21;
pub(super) const DELETE_IF: u8 = 22;
const HASH_EXPIRE: u8 = 23;
pub(super) const HASH_SET_FOR: u8 = 24;

/// A write, borrowed from the entry's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write<'a> {
    /// Only moves the group clock on, and buries what that kills.
    AdvanceClock,
    /// Sets a value.
    Set {
        /// The key.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
        /// When it dies.
        life: Life,
        /// Under what condition it is set.
        presence: Presence<'a>,
        /// What is answered.
        answer: SetAnswer,
    },
    /// Removes keys; answers how many there were.
    Delete(List<'a>),
    /// Removes a key if it has this value, or if it has another one; answers how many it removed.
    DeleteIf {
        /// The key.
        key: &'a [u8],
        /// What its value is compared with.
        value: &'a [u8],
        /// Whether they are to be equal.
        equal: bool,
    },
    /// Removes a key; answers its value.
    Take(&'a [u8]),
    /// Adds to an integer value; answers the sum.
    Add {
        /// The key.
        key: &'a [u8],
        /// What to add.
        delta: i64,
    },
    /// Adds to a value that spells a float; answers the sum.
    AddFloat {
        /// The key.
        key: &'a [u8],
        /// What to add, as the client spelt it.
        delta: &'a [u8],
    },
    /// Appends to a value; answers the new length.
    Append {
        /// The key.
        key: &'a [u8],
        /// What to append.
        tail: &'a [u8],
        /// How many bytes the value may have.
        bytes_max: u64,
    },
    /// Overwrites a part of a value, with zero bytes up to it if need be; answers the new length.
    SetRange {
        /// The key.
        key: &'a [u8],
        /// Where the part starts.
        offset: u64,
        /// The part.
        part: &'a [u8],
        /// How many bytes the value may have.
        bytes_max: u64,
    },
    /// Sets many values: keys and values by turns.
    SetMany {
        /// Keys and values.
        pairs: List<'a>,
        /// Whether to do nothing and answer 0 if one of the keys is there (MSETNX).
        only_if_none: bool,
    },
    /// Sets when a key dies; answers 1 if it did.
    Expire {
        /// The key.
        key: &'a [u8],
        /// When it dies.
        life: Life,
        /// Under what condition.
        when: ExpireIf,
    },
    /// Answers a value and sets when the key dies.
    GetExpire {
        /// The key.
        key: &'a [u8],
        /// When it dies.
        life: Life,
    },
    /// Lets a key live for ever; answers 1 if it was to die.
    Persist(&'a [u8]),
    /// Removes all keys of the group.
    Clear,
    /// Gives a value, of whatever type, another key.
    Rename {
        /// The key.
        key: &'a [u8],
        /// The key it is to have.
        to: &'a [u8],
        /// Whether to do nothing and answer 0 if that key is there (RENAMENX).
        only_if_absent: bool,
    },
    /// Gives another key the same value and deadline; answers 1 if it did.
    Copy {
        /// The key.
        key: &'a [u8],
        /// The key that is to have the same.
        to: &'a [u8],
        /// Whether to do so if that key is there.
        replace: bool,
    },
    /// Sets fields of a hash.
    HashSet {
        /// The key.
        key: &'a [u8],
        /// Names and values by turns.
        pairs: List<'a>,
        /// In which way.
        how: HashSet,
    },
    /// Sets fields of a hash, and when they die; answers 1 if it did, else 0.
    HashSetFor {
        /// The key.
        key: &'a [u8],
        /// Names and values by turns.
        pairs: List<'a>,
        /// When they die.
        life: Life,
        /// Whether all of them must be there, or none of them.
        present: Option<bool>,
    },
    /// Sets when fields of a hash die; one that is not to live any more is removed. Answers for
    /// each of them.
    HashExpire {
        /// The key.
        key: &'a [u8],
        /// Their names.
        fields: List<'a>,
        /// When they die.
        life: Life,
        /// Under what condition.
        when: ExpireIf,
        /// What is answered.
        answer: FieldAnswer,
    },
    /// Removes fields of a hash; answers how many there were.
    HashRemove {
        /// The key.
        key: &'a [u8],
        /// Their names.
        fields: List<'a>,
    },
    /// Adds to an integer in a hash; answers the sum.
    HashAdd {
        /// The key.
        key: &'a [u8],
        /// The field.
        field: &'a [u8],
        /// What to add.
        delta: i64,
    },
    /// Adds to a field of a hash that spells a float; answers the sum.
    HashAddFloat {
        /// The key.
        key: &'a [u8],
        /// The field.
        field: &'a [u8],
        /// What to add, as the client spelt it.
        delta: &'a [u8],
    },
    /// Takes many steps at once, if what was watched has not changed; answers the answers of all,
    /// or nothing.
    Transaction {
        /// Keys and their versions by turns, see [`super::Query::Versions`].
        watched: List<'a>,
        /// The steps, see [`Step`].
        steps: List<'a>,
    },
    /// Does a write unless this session did it before; then answers what it was answered.
    Once {
        /// The session.
        session: u64,
        /// The number of the write in it.
        write: u64,
        /// The client has the answers to all writes before this one.
        first: u64,
        /// The entry of the write.
        entry: &'a [u8],
    },
    /// Ends a session: none of its writes will come again.
    Forget(u64),
}
