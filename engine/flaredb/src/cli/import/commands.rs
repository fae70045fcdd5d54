//! Encodes and decodes the commands of a transaction. Pure.

use crate::database::Database;
use crate::rdb::{Object, ObjectEntry};
use crate::resp::reply::put_command;
use crate::resp::{ReadError, Reader, Token};

/// The usual limits of a transaction, which bound the time for which it holds its locks.
pub(super) const BATCH_BYTES: usize = 512 << 10;
pub(super) const BATCH_COMMANDS: usize = if cfg!(test) { 8 } else { 2048 };
/// The most bytes of a key or a command name that a message shows.
const BYTES_SHOWN: usize = 1024;

/// Commands in RESP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Commands {
    bytes: Vec<u8>,
    count: usize,
}

impl Commands {
    pub(super) fn add(&mut self, words: &[&[u8]]) {
        put_command(&mut self.bytes, words);
        self.count += 1;
    }

    pub(super) fn append(&mut self, other: &Self) {
        self.bytes.extend_from_slice(&other.bytes);
        self.count += other.count;
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Returns whether a batch should end before this command.
    pub(super) fn is_full_for(&self, words: &[&[u8]]) -> bool {
        let bytes = self.bytes.len() + words.iter().map(|word| word.len()).sum::<usize>();
        self.count >= BATCH_COMMANDS || self.count > 0 && bytes > BATCH_BYTES
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Vec<&[u8]>> {
        let mut reader = Reader::new(&self.bytes);
        std::iter::from_fn(move || read_command(&mut reader).ok())
    }
}

/// Reads the words of a command, of which there is at least one.
pub(super) fn read_command<'a>(reader: &mut Reader<'a>) -> Result<Vec<&'a [u8]>, ReadError> {
    let Token::Array(count @ 1..) = reader.read()? else { return Err(ReadError::Malformed) };
    let word = |_| match reader.read()? {
        Token::Bulk(word) => Ok(word),
        _ => Err(ReadError::Malformed),
    };
    (0..count).map(word).collect()
}

/// Passes the commands that create a key to `emit`. Unless they `replace` it, it must not exist.
pub(super) fn create<E>(
    entry: &ObjectEntry,
    replace: bool,
    mut emit: impl FnMut(&[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    let (key, deadline) = (&entry.key[..], entry.deadline.map(|at| at.to_string()));
    if let Object::String(value) = &entry.object {
        return match deadline {
            Some(at) => emit(&[b"set", key, value, b"pxat", at.as_bytes()]),
            None => emit(&[b"set", key, value]),
        };
    }
    if replace {
        emit(&[b"del", key])?;
    }
    entry.object.for_each_command(key, |name, args| emit(&[&[name.as_bytes()], args].concat()))?;
    deadline.map_or(Ok(()), |at| emit(&[b"pexpireat", key, at.as_bytes()]))
}

/// Quotes a key or another word for a message.
pub(super) fn quote(word: &[u8]) -> String {
    let (database, name) = Database::split(word);
    let name = name[..name.len().min(BYTES_SHOWN)].escape_ascii();
    match database.number() {
        0 => format!("`{name}`"),
        number => format!("`{name}` in database {number}"),
    }
}

pub(super) fn first_key<'w>(words: &[&'w [u8]]) -> Option<&'w [u8]> {
    let is = |name: &str| words[0].eq_ignore_ascii_case(name.as_bytes());
    words.get(if is("xgroup") || is("bitop") || is("msetex") { 2 } else { 1 }).copied()
}

/// Names a command and its first key, without showing a value.
pub(super) fn describe(words: &[&[u8]]) -> String {
    let name = words[0][..words[0].len().min(BYTES_SHOWN)].to_ascii_uppercase();
    let key = first_key(words).map(|key| format!(" {}", quote(key)));
    format!("{}{}", name.escape_ascii(), key.unwrap_or_default())
}
