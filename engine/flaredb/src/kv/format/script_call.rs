//! The encoding of script calls.
//!
//! A call has the header of an entry, with an operation code that no command version includes. A
//! leader that does not evaluate it therefore refuses it as too new.
//!
//! | operation | operands |
//! |---|---|
//! | call | Flags (1 byte), key count (varint), the list of SHA-1, source, keys and arguments |
//! | restricted call | Flags, [`RESTRICTED`] (varint), key count, the list after two more words |

use bytes::Bytes;
use smallvec::SmallVec;

use super::codec::Operand::{Byte, Varint};
use super::codec::{Reader, header, listing};
use super::entry::Step;
use crate::database::Database;

const CALL: u8 = 254;

const RESP3: u8 = 1;

const READ_ONLY: u8 = 1 << 1;

/// The caller may select databases.
const HAS_DATABASES: u8 = 1 << 2;

/// A database other than 0 is selected. Its number (varint) follows the flags.
const IS_SELECTED: u8 = 1 << 3;

/// The arguments are the key and options of a SORT, which runs in place of a script.
const SORT: u8 = 1 << 4;

/// The arguments are a queued command, which runs in place of a script. It never leaves its node.
const COMMAND: u8 = 1 << 5;

/// Precedes the key count if the caller's name and rules precede the SHA-1. A version without
/// users takes it for the key count, so it refuses the call as malformed.
const RESTRICTED: u64 = u32::MAX as u64;

/// One EVAL.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ScriptCall<'a> {
    pub(crate) sha: &'a [u8],
    pub(crate) source: &'a [u8],
    /// In their stored form.
    pub(crate) keys: Vec<&'a [u8]>,
    pub(crate) args: Vec<&'a [u8]>,
    pub(crate) is_resp3: bool,
    pub(crate) is_read_only: bool,
    pub(crate) is_sort: bool,
    pub(crate) is_command: bool,
    pub(crate) has_databases: bool,
    pub(crate) database: Database,
    /// The name and the permissions of the user, unless it may do everything.
    pub(crate) caller: Option<[&'a [u8]; 2]>,
}

impl<'a> ScriptCall<'a> {
    pub(crate) fn encode(&self) -> Bytes {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let is_selected = self.database != Database::DEFAULT;
        let flags = flag(self.is_resp3, RESP3)
            | flag(self.is_read_only, READ_ONLY)
            | flag(self.has_databases, HAS_DATABASES)
            | flag(is_selected, IS_SELECTED)
            | flag(self.is_sort, SORT)
            | flag(self.is_command, COMMAND);
        let mut head = SmallVec::<_, 4>::from_iter([Byte(flags)]);
        head.extend(is_selected.then(|| Varint(self.database.number())));
        head.extend(self.caller.map(|_| Varint(RESTRICTED)));
        head.push(Varint(self.keys.len() as u64));
        let words = [&self.sha, &self.source].into_iter().chain(&self.keys).chain(&self.args);
        listing(CALL, 0, &head, self.caller.iter().flatten().chain(words).copied())
    }

    pub(in crate::kv) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (CALL, _, operands) = header(bytes)? else { return None };
        let mut reader = Reader(operands);
        let flags = reader.u8()?;
        let database = if flags & IS_SELECTED != 0 { reader.varint()? } else { 0 };
        let first = reader.varint()?;
        let is_restricted = first == RESTRICTED;
        let count = usize::try_from(if is_restricted { reader.varint()? } else { first }).ok()?;
        let head = if is_restricted { 4 } else { 2 };
        let mut words =
            reader.list().filter(|all| Some(count) <= all.len().checked_sub(head))?.iter();
        Some(Self {
            caller: if is_restricted { Some([words.next()?, words.next()?]) } else { None },
            sha: words.next()?,
            source: words.next()?,
            keys: words.by_ref().take(count).collect(),
            args: words.collect(),
            is_resp3: flags & RESP3 != 0,
            is_read_only: flags & READ_ONLY != 0,
            is_sort: flags & SORT != 0,
            is_command: flags & COMMAND != 0,
            has_databases: flags & HAS_DATABASES != 0,
            database: Database::decode(database)?,
        })
    }
}

/// Whether a step is a bare script call.
pub(crate) fn is_call(step: Step<'_>) -> bool {
    matches!(step, Step::Write([_, CALL, ..]))
}

/// Whether a step is the call of a queued command.
pub(in crate::kv) fn is_command_call(step: Step<'_>) -> bool {
    let Step::Write(entry) = step else { return false };
    matches!(header(entry), Some((CALL, _, [flags, ..])) if flags & COMMAND != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restricted_call_has_more_keys_than_words_for_an_earlier_version() {
        let (keys, caller) = (vec![&b"k"[..]], Some([&b"u"[..], b"+get"]));
        let call = ScriptCall { sha: b"h", source: b"s", keys, caller, ..ScriptCall::default() };
        let bytes = call.encode();
        assert_eq!(hex::encode(&bytes[10..]), "00ffffffff0f010175042b67657401680173016b");
        assert_eq!(ScriptCall::decode(&bytes), Some(call));
    }
}
