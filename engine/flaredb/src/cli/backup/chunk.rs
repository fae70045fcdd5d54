//! Groups the commands that restore a key into log entries of bounded size.

use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::kv::hash;
use crate::rdb::{Object, ObjectEntry};
use crate::resp::reply::put_command;
use crate::slots::{crc16, slot_of};

/// Limits of a chunk with several commands, which bound the time that it takes to apply.
pub(super) const BYTES_MAX: usize = 256 << 10;
const WORDS_MAX: usize = 1100;
/// With its framing, such a chunk fits in the log entries of the smallest `segment_bytes`.
pub(super) const SMALL_BYTES_MAX: usize = 8 << 10;
/// So does this part of a string. It exceeds a HyperLogLog, which APPEND might refuse to build.
const STRING_PART_BYTES: usize = 15 << 10;
/// The start of a key that its temporary name keeps, for its database and for ACL patterns.
const KEPT_KEY_BYTES: usize = 42;

/// How far the clock of a node may be ahead of the tool's.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(10);
/// Groups drop a session after an hour without use, so one is used for much less than that.
const SESSION_AGE_MAX: Duration = Duration::from_secs(600);

/// Returns the name under which a key of several chunks is built. It is short, has the key's slot,
/// and is the same in every run, so that a repeated restore removes what an interrupted one left.
pub(super) fn temporary_name(key: &[u8]) -> Vec<u8> {
    let (slot, mut name) = (slot_of(key), key[..key.len().min(KEPT_KEY_BYTES)].to_vec());
    name.extend(format!(":restoring:{:016x}:", hash(0, key)).bytes());
    // Running the CRC backwards gives the last two bytes. One salt in 17 makes them alphanumeric.
    let undo_shift = |crc: u16, _| (crc >> 1) ^ ((crc & 1) * 0x8810);
    let wanted = (0..16).fold(slot, undo_shift);
    let found = (0..u64::MAX).find_map(|salt| {
        let salted = [&name, format!("{salt:x}").as_bytes()].concat();
        let end = (crc16(&salted) ^ wanted).to_be_bytes();
        end.iter().all(u8::is_ascii_alphanumeric).then(|| [&salted[..], &end].concat())
    });
    found.unwrap_or_else(|| unreachable!("the salts reach every CRC"))
}

/// Returns whether the TTL of the key, or of each of its fields, may have passed on the nodes.
pub(super) fn may_have_expired(entry: &ObjectEntry) -> bool {
    let latest = (UNIX_EPOCH.elapsed().unwrap_or_default() + CLOCK_SKEW_MAX).as_millis();
    let is_due = |deadline: Option<u64>| deadline.is_some_and(|at| u128::from(at) <= latest);
    is_due(entry.deadline)
        || matches!(&entry.object, Object::Hash(fields)
            if fields.iter().all(|field| is_due(field.deadline)))
}

/// Calls `add` with each command that replaces `key` with the value and the TTL of `entry`, for
/// chunks of `bytes_max`.
pub(super) fn for_each_command<E>(
    entry: &ObjectEntry,
    key: &[u8],
    bytes_max: usize,
    mut add: impl FnMut(&[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    if let Object::String(value) = &entry.object {
        let mut parts = value.chunks(STRING_PART_BYTES);
        add(&[b"SET", key, parts.next().unwrap_or_default()])?;
        parts.try_for_each(|part| add(&[b"APPEND", key, part]))?;
    } else {
        add(&[b"DEL", key])?;
        entry.object.for_each_command_within(bytes_max / 4, key, |name, args| {
            add(&[&[name.as_bytes()], args].concat())
        })?;
    }
    // The TTL comes last: if the key expired earlier, later chunks would create it again.
    entry.deadline.map_or(Ok(()), |at| add(&[b"PEXPIREAT", key, at.to_string().as_bytes()]))
}

/// A `FLARE.SESSION` with at most one unacknowledged write. It is left to expire: once it is
/// closed, a delayed copy of a chunk would be applied again.
pub(super) struct Session {
    id: String,
    writes: u64,
    opened: Instant,
}

impl Session {
    pub(super) fn new(id: i64) -> Self {
        Self { id: id.to_string(), writes: 0, opened: Instant::now() }
    }

    pub(super) fn is_old(&self) -> bool {
        self.opened.elapsed() > SESSION_AGE_MAX
    }
}

/// Commands that are applied atomically.
#[derive(Default)]
pub(super) struct Chunk {
    commands: Vec<Vec<Vec<u8>>>,
    words: usize,
    bytes: usize,
}

impl Chunk {
    /// Returns the chunk that restores a whole key, if one suffices.
    pub(super) fn whole(entry: &ObjectEntry, bytes_max: usize) -> Option<Self> {
        let mut chunk = Self::default();
        let add = |words: &[&[u8]]| {
            chunk.has_room_for(words, bytes_max).then(|| chunk.add(words)).ok_or(())
        };
        for_each_command(entry, &entry.key, bytes_max, add).ok().map(|()| chunk)
    }

    /// An empty chunk has room for any command.
    pub(super) fn has_room_for(&self, words: &[&[u8]], bytes_max: usize) -> bool {
        self.commands.is_empty()
            || self.words + words.len() <= WORDS_MAX && self.bytes + size(words) <= bytes_max
    }

    pub(super) fn add(&mut self, words: &[&[u8]]) {
        self.words += words.len();
        self.bytes += size(words);
        self.commands.push(words.iter().map(|word| word.to_vec()).collect());
    }

    /// Returns the encoded commands and their number. With a session, they are its next write.
    pub(super) fn finish(mut self, session: Option<&mut Session>) -> (Vec<u8>, usize) {
        // A single command may exceed the size limit of a transaction.
        if self.commands.len() > 1 {
            self.commands.insert(0, vec![b"MULTI".to_vec()]);
            self.commands.push(vec![b"EXEC".to_vec()]);
        }
        if let (Some(session), Some(last)) = (session, self.commands.last_mut()) {
            session.writes += 1;
            let write = session.writes.to_string();
            last.splice(..0, ["FLARE.ONCE", &session.id, &write, &write].map(Vec::from));
        }
        let mut encoded = Vec::with_capacity(self.bytes);
        for command in &self.commands {
            put_command(&mut encoded, &Vec::from_iter(command.iter().map(Vec::as_slice)));
        }
        (encoded, self.commands.len())
    }
}

fn size(words: &[&[u8]]) -> usize {
    words.iter().map(|word| word.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_name_has_the_slot_of_its_key() {
        for length in 0..2 * KEPT_KEY_BYTES {
            for end in ["", "{", "}", "{}", "{tag}", "{}{tag}"] {
                let key = "k".repeat(length) + end;
                assert_eq!(
                    slot_of(&temporary_name(key.as_bytes())),
                    slot_of(key.as_bytes()),
                    "{key}"
                );
            }
        }
    }
}
