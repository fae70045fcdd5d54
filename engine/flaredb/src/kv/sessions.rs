//! Client sessions, which deduplicate retried writes.
//!
//! A client numbers its writes within a session. The state machine caches each reply until the
//! client acknowledges it, and returns the cached reply on a retry. A session expires after
//! [`IDLE_MS`] without use. Session IDs increase with time, so an unknown ID no higher than an
//! expired one is reported as lost instead of starting a new session.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use super::answer::error;
use super::apply::UNKNOWN_ENTRY;
use super::codec::{Reader, put_bytes, put_varint};
use super::hash::hash;
use super::mutation::Mutation;
use super::{Partition, Write};

/// A session that was not used for so long, by the group's clock, is forgotten.
pub(crate) const IDLE_MS: u64 = 3_600_000;
/// The low bits of a session's number tell those of one millisecond apart.
const SESSION_BITS: u32 = 22;
/// All answers kept by a group may have so many bytes: a snapshot copies them at once.
const BYTES_MAX: usize = 16 << 20;
/// A longer answer is not kept: only those of transactions can be longer. A session with all its
/// answers is one piece of a snapshot.
pub(super) const ANSWER_BYTES_MAX: usize = 4 << 20;
/// What a session and an answer take beyond the answer's own bytes, about.
const OVERHEAD_BYTES: usize = 64;
/// Forgotten sessions freed with each entry.
const FORGOTTEN_PER_ENTRY: usize = 8;

const LOST: &str = "SESSIONLOST session expired (too old, or idle for an hour); this write may or \
    may not have been applied earlier. Open a new session";
const ACKNOWLEDGED: &str = "ERR this write was already applied and its reply acknowledged";
/// Cached in the session, and therefore replicated state: this text must not change.
const NOT_KEPT: &str = "ERR this write took effect, and its answer was too long to be kept";
const FULL: &str = "ERR too many unacknowledged replies in this group (limit 16 MiB); acknowledge \
    replies or close sessions";

/// Builds a session ID from its creation time. `low` separates sessions of the same millisecond.
#[must_use]
pub const fn session_number(unix_ms: u64, low: u64) -> u64 {
    unix_ms << SESSION_BITS | low & ((1 << SESSION_BITS) - 1)
}

/// The numbers of a [`Write::Once`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Numbered {
    pub(super) session: u64,
    pub(super) write: u64,
    pub(super) first: u64,
}

/// A client's numbered writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Session {
    /// When it was used last.
    used: u64,
    /// The client has the answers to all writes before this one.
    first: u64,
    answers: BTreeMap<u64, Box<[u8]>>,
    /// What the answers take, in bytes.
    bytes: usize,
}

/// The sessions that a group knows.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    known: BTreeMap<u64, Session>,
    by_use: BTreeSet<(u64, u64)>,
    bytes: usize,
    /// The highest number of those that were forgotten.
    pub(super) forgotten: u64,
}

impl Session {
    fn keep(&mut self, write: u64, answer: &[u8]) {
        self.bytes += OVERHEAD_BYTES + answer.len();
        self.answers.insert(write, answer.into());
    }

    /// The client has the answers to all writes before this one.
    fn acknowledge(&mut self, first: u64) {
        while let Some(oldest) = self.answers.first_entry().filter(|oldest| *oldest.key() < first) {
            self.bytes -= OVERHEAD_BYTES + oldest.remove().len();
        }
        self.first = self.first.max(first);
    }

    /// Encodes the session with the replies to a range of writes.
    fn encode(&self, number: u64, writes: impl RangeBounds<u64>) -> Vec<u8> {
        let mut out = Vec::new();
        for word in [number, self.used, self.first] {
            put_varint(&mut out, word);
        }
        for (write, answer) in self.answers.range(writes) {
            put_varint(&mut out, *write);
            put_bytes(&mut out, answer);
        }
        out
    }

    fn decode(bytes: &[u8]) -> Option<(u64, Self)> {
        let mut reader = Reader(bytes);
        let number = reader.varint()?;
        let (used, first) = (reader.varint()?, reader.varint()?);
        let mut session = Self { used, first, ..Self::default() };
        while !reader.is_empty() {
            let write = reader.varint()?;
            let answer = reader.bytes().filter(|_| !session.answers.contains_key(&write))?;
            session.keep(write, answer);
        }
        Some((number, session))
    }
}

impl Sessions {
    fn take(&mut self, number: u64) -> Option<Session> {
        let session = self.known.remove(&number)?;
        self.by_use.remove(&(session.used, number));
        self.bytes -= OVERHEAD_BYTES + session.bytes;
        Some(session)
    }

    fn put(&mut self, number: u64, session: Session) {
        self.bytes += OVERHEAD_BYTES + session.bytes;
        self.by_use.insert((session.used, number));
        self.known.insert(number, session);
    }

    /// Forgets some of those that were not used for long by the group's clock, which has come to an
    /// entry with this stamp.
    pub(super) fn forget_idle(&mut self, clock: u64, stamp: u64) {
        for _ in 0..FORGOTTEN_PER_ENTRY {
            let oldest = self.by_use.first().copied();
            let idle = oldest.filter(|(used, _)| used.saturating_add(IDLE_MS) < clock);
            let Some((session, number)) = idle.and_then(|(_, n)| Some((self.take(n)?, n))) else {
                return;
            };
            if number >> SESSION_BITS <= stamp {
                self.forgotten = self.forgotten.max(number);
            } else {
                // Of a clock that was ahead: with it all would be lost that begin from now on.
                self.put(number, Session { used: clock, ..session });
            }
        }
    }

    /// Whether a write will certainly be applied at this time, after earlier writes have cached
    /// replies of `bytes` bytes in total.
    pub(super) fn will_apply(&self, once: Numbered, clock: u64, bytes: usize) -> bool {
        let is_new = match self.known.get(&once.session) {
            Some(known) => known.first <= once.write && !known.answers.contains_key(&once.write),
            None => once.session > self.forgotten,
        };
        let none_expires = self.first_deadline().is_none_or(|deadline| deadline >= clock);
        is_new && once.first <= once.write && none_expires && self.bytes + bytes < BYTES_MAX / 2
    }

    /// Appends the reply to a write that would not be applied. Returns `false` for any other.
    pub(super) fn replay(&self, session: u64, write: u64, reply: &mut Vec<u8>) -> bool {
        let known = self.known.get(&session);
        match (known, known.and_then(|known| known.answers.get(&write))) {
            (_, Some(answer)) => reply.extend_from_slice(answer),
            (Some(known), None) if write < known.first => error(reply, ACKNOWLEDGED),
            (None, _) if session <= self.forgotten => error(reply, LOST),
            _ => return false,
        }
        true
    }

    /// The group time after which the least recently used session expires.
    pub(super) fn first_deadline(&self) -> Option<u64> {
        self.by_use.first().map(|(used, _)| used.saturating_add(IDLE_MS))
    }

    /// An earlier version took for forgotten whatever began so long before this time.
    pub(super) fn assume_forgotten(&mut self, clock: u64) {
        self.forgotten = session_number(clock.saturating_sub(IDLE_MS), 0);
    }

    /// What a snapshot keeps of them: each by itself.
    pub(super) fn encoded(&self) -> impl Iterator<Item = Vec<u8>> {
        self.known.iter().map(|(number, session)| session.encode(*number, ..))
    }

    /// Takes one up again; whether it is one, and new.
    pub(super) fn restore(&mut self, bytes: &[u8]) -> bool {
        let found = Session::decode(bytes).filter(|(number, _)| !self.known.contains_key(number));
        let new = found.is_some();
        if let Some((number, session)) = found {
            self.put(number, session);
        }
        new
    }

    /// The first session with this ID or a higher one, and its writes that have a cached reply.
    pub(super) fn first_from(&self, from: u64) -> Option<(u64, impl Iterator<Item = u64>)> {
        let (number, session) = self.known.range(from..).next()?;
        Some((*number, session.answers.keys().copied()))
    }

    /// Encodes a session with only the reply to `write`, if it has one, for [`Sessions::update`].
    pub(super) fn excerpt(&self, number: u64, write: u64) -> Option<Vec<u8>> {
        Some(self.known.get(&number)?.encode(number, write..=write))
    }

    /// Creates or updates a session from an excerpt. Returns `None` if that is malformed.
    pub(super) fn update(&mut self, excerpt: &[u8]) -> Option<()> {
        let (number, new) = Session::decode(excerpt)?;
        let mut session = self.take(number).unwrap_or_default();
        session.used = new.used;
        session.acknowledge(new.first);
        for (write, answer) in new.answers {
            if !session.answers.contains_key(&write) {
                session.keep(write, &answer);
            }
        }
        self.put(number, session);
        Some(())
    }

    /// Removes a session. Returns whether it existed.
    pub(super) fn remove(&mut self, number: u64) -> bool {
        self.take(number).is_some()
    }

    /// What the digest of a group takes of them.
    pub(super) fn sum(&self) -> u64 {
        self.encoded().fold(0, |sum, bytes| sum.wrapping_add(sum_of(&bytes)))
    }

    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes
    }
}

/// What one of them adds to that sum.
pub(super) fn sum_of(session: &[u8]) -> u64 {
    hash(2, session)
}

impl Partition {
    /// Does a write unless it was done before; answers as it was answered then.
    pub(super) fn once(
        &mut self,
        number: u64,
        write: u64,
        first: u64,
        entry: &[u8],
        reply: &mut Vec<u8>,
    ) {
        let inner = match Mutation::decode(entry) {
            Some((_, Mutation::Write(Write::Once { .. } | Write::Forget(_)))) | None => {
                return error(reply, UNKNOWN_ENTRY);
            }
            Some((_, inner)) => inner,
        };
        if let Some(session) = self.open_session(number, write, first, reply) {
            let start = reply.len();
            self.mutate(inner, reply);
            if matches!(inner, Mutation::Collection(it) if it.blocks_on(&reply[start..]))
                || super::script::is_conflict(entry, &reply[start..])
            {
                return self.sessions.put(number, session);
            }
            self.cache_reply(number, session, write, &reply[start..]);
        }
    }

    /// Returns whether a transaction across slots is to be applied. If not, appends its reply.
    pub(super) fn is_new_write(&mut self, once: Numbered, reply: &mut Vec<u8>) -> bool {
        self.sessions.forget_idle(self.clock.now, self.clock.date_of(self.clock.now));
        let session = self.open_session(once.session, once.write, once.first, reply);
        session.map(|session| self.sessions.put(once.session, session)).is_some()
    }

    /// Caches the reply to a write that [`Partition::is_new_write`] has accepted.
    pub(super) fn finish_write(&mut self, once: Numbered, answer: &[u8]) {
        // The client may have closed the session or acknowledged the write meanwhile.
        let Some(session) = self.sessions.take(once.session) else { return };
        if once.write < session.first || session.answers.contains_key(&once.write) {
            return self.sessions.put(once.session, session);
        }
        self.track(|tracker| tracker.session_used(once.session, once.write));
        self.cache_reply(once.session, session, once.write, answer);
    }

    /// Takes out the session if the write is to be applied. Otherwise appends the reply.
    fn open_session(
        &mut self,
        number: u64,
        write: u64,
        first: u64,
        reply: &mut Vec<u8>,
    ) -> Option<Session> {
        self.track(|tracker| tracker.session_used(number, write));
        let known = self.sessions.take(number);
        let is_new = known.is_none();
        if is_new && number <= self.sessions.forgotten {
            error(reply, LOST);
            return None;
        }
        let mut session = known.unwrap_or_default();
        session.used = self.clock.now;
        session.acknowledge(first);
        if write < session.first {
            error(reply, ACKNOWLEDGED);
        } else if let Some(answer) = session.answers.get(&write) {
            reply.extend_from_slice(answer);
        } else if self.sessions.bytes + session.bytes > BYTES_MAX {
            error(reply, FULL);
            if is_new {
                return None;
            }
        } else {
            return Some(session);
        }
        self.sessions.put(number, session);
        None
    }

    fn cache_reply(&mut self, number: u64, mut session: Session, write: u64, answer: &[u8]) {
        if answer.len() > ANSWER_BYTES_MAX {
            let mut instead = Vec::new();
            error(&mut instead, NOT_KEPT);
            session.keep(write, &instead);
        } else {
            session.keep(write, answer);
        }
        self.sessions.put(number, session);
    }

    /// A client ends a session: it will not send any of its writes again.
    pub(super) fn forget(&mut self, number: u64) {
        if self.sessions.remove(number) {
            self.track(|tracker| tracker.session_closed(number));
        }
    }
}
