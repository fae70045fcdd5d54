//! Groups the commands that restore a collection into log entries of bounded size.

use std::time::{Duration, Instant};

use crate::resp::reply::put_command;

/// Limits of a chunk with several commands, which bound the time that it takes to apply.
const BYTES_MAX: usize = 256 << 10;
const WORDS_MAX: usize = 1100;

/// Groups drop a session after an hour without use, so one is used for much less than that.
const SESSION_AGE_MAX: Duration = Duration::from_secs(600);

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
    /// An empty chunk has room for any command.
    pub(super) fn has_room_for(&self, words: &[&[u8]]) -> bool {
        self.commands.is_empty()
            || self.words + words.len() <= WORDS_MAX && self.bytes + size(words) <= BYTES_MAX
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
