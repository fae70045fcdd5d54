//! Client sessions, which deduplicate retried writes.
//!
//! A client numbers its writes within a session. The state machine caches each reply until the
//! client acknowledges it, and returns the cached reply on a retry. A session expires after
//! [`IDLE_MS`] without use. Session IDs increase with time, so an unknown ID no higher than an
//! expired one is reported as lost instead of starting a new session.
//!
//! A [checked](super::checked) write records its slot, so that a handoff can leave out the replies
//! and sessions of other slots. A plain write may belong to any slot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;

use super::Partition;
use super::apply::UNKNOWN_ENTRY;
use super::checked::{ReplyLimit, checked, may_reply_long};
use super::request::Mutation;
use crate::kv::format::Write;
use crate::kv::format::answer::{error, failure};
use crate::kv::format::entry::Step;
use crate::kv::format::hash::hash;
use crate::kv::storage::session::{EncodedSession, OVERHEAD_BYTES, Session};
use crate::slots::{SlotSet, slot_of};

/// A session that was not used for this long, by the group's clock, is forgotten.
pub(crate) const IDLE_MS: u64 = 3_600_000;
/// The low bits of a session's number tell those of one millisecond apart.
const SESSION_BITS: u32 = 22;
/// The maximum total size of a group's cached replies. A snapshot copies them all at once.
const BYTES_MAX: usize = 16 << 20;
/// A checked write with a longer reply is refused, and that of a plain write is not kept. A session
/// with all its replies is one chunk of a snapshot.
pub(in crate::kv) const ANSWER_BYTES_MAX: usize = 4 << 20;
/// A busy session is moved in the order of use only this often.
const LISTED_LAG_MS: u64 = 10_000;
/// Forgotten sessions freed with each entry.
const FORGOTTEN_PER_ENTRY: usize = 8;

pub(in crate::kv) const LOST: &str = "SESSIONLOST session expired (too old, or idle for an hour); \
    this write may or may not have been applied earlier. Open a new session";
pub(in crate::kv) const ACKNOWLEDGED: &str =
    "ERR this write was already applied and its reply acknowledged";
/// Cached in the session, and therefore replicated state: this text must not change.
pub(in crate::kv) const NOT_KEPT: &str =
    "ERR this write took effect, and its answer was too long to be kept";
pub(in crate::kv) const FULL: &str = "ERR too many unacknowledged replies in this group (limit 16 \
    MiB); acknowledge replies or close sessions";

/// Builds a session ID from its creation time. `low` separates sessions of the same millisecond.
#[must_use]
pub const fn session_number(unix_ms: u64, low: u64) -> u64 {
    unix_ms << SESSION_BITS | low & ((1 << SESSION_BITS) - 1)
}

/// The numbers of a [`Write::Once`].
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct Numbered {
    pub(in crate::kv) session: u64,
    pub(in crate::kv) write: u64,
    pub(in crate::kv) first: u64,
    pub(in crate::kv) is_checked: bool,
}

impl Numbered {
    /// Encodes `entry` under these numbers.
    pub(in crate::kv) fn wrap(self, entry: &[u8], stamp: u64) -> Bytes {
        let Self { session, write, first, is_checked } = self;
        let once = Write::Once { session, write, first, entry }.encode(stamp);
        if is_checked { checked(once) } else { once }
    }
}

/// The sessions that a group knows.
#[derive(Debug, Default)]
pub(in crate::kv) struct Sessions {
    known: BTreeMap<u64, Session>,
    /// [`Session::listed`] and the ID of each.
    by_use: BTreeSet<(u64, u64)>,
    bytes: usize,
    /// The highest number of those that were forgotten.
    pub(in crate::kv) forgotten: u64,
}

impl Sessions {
    fn take(&mut self, number: u64) -> Option<Session> {
        let session = self.known.remove(&number)?;
        self.by_use.remove(&(session.listed, number));
        self.bytes -= session.bytes();
        Some(session)
    }

    fn put(&mut self, number: u64, mut session: Session) {
        session.listed = session.used;
        self.bytes += session.bytes();
        self.by_use.insert((session.used, number));
        self.known.insert(number, session);
    }

    /// Notes a use of the session at `now`. Returns whether the write is to be applied, and
    /// otherwise appends its reply.
    fn admit(&mut self, once: Numbered, slot: Option<u16>, now: u64, reply: &mut Vec<u8>) -> bool {
        let Numbered { session: number, write, first, .. } = once;
        let Some(session) = self.known.get_mut(&number) else {
            if number <= self.forgotten || first <= write && self.bytes > BYTES_MAX {
                error(reply, if number <= self.forgotten { LOST } else { FULL });
                return false;
            }
            self.put(number, Session::new(slot));
            return self.admit(once, slot, now, reply);
        };
        session.used = now;
        if now.wrapping_sub(session.listed) > LISTED_LAG_MS {
            self.by_use.remove(&(std::mem::replace(&mut session.listed, now), number));
            self.by_use.insert((now, number));
        }
        self.bytes -= session.bytes();
        session.note_slot(slot);
        session.acknowledge(first);
        self.bytes += session.bytes();
        if write < session.first() {
            error(reply, ACKNOWLEDGED);
        } else if let Some(answer) = session.answer(write) {
            reply.extend_from_slice(answer);
        } else if self.bytes - OVERHEAD_BYTES > BYTES_MAX {
            error(reply, FULL);
        } else {
            return true;
        }
        false
    }

    fn cache_reply(&mut self, once: Numbered, slot: Option<u16>, answer: &[u8]) {
        let Some(session) = self.known.get_mut(&once.session) else { return };
        let instead = (answer.len() > ANSWER_BYTES_MAX).then(|| failure(NOT_KEPT));
        self.bytes -= session.bytes();
        session.keep(once.write, slot, instead.as_deref().unwrap_or(answer));
        self.bytes += session.bytes();
    }

    /// Forgets some of those that were not used for long by the group's clock, which has come to an
    /// entry with this stamp.
    #[inline(always)]
    pub(super) fn forget_idle(&mut self, clock: u64, stamp: u64) {
        for _ in 0..FORGOTTEN_PER_ENTRY {
            let Some((number, mut session)) = self.take_idle(clock) else { return };
            if number >> SESSION_BITS <= stamp {
                self.forgotten = self.forgotten.max(number);
            } else {
                // The time came from a clock that was ahead. Keeping it would lose all new
                // sessions.
                session.used = clock;
                self.put(number, session);
            }
        }
    }

    /// Takes the least recently used session if it has expired. The result does not depend on
    /// [`Session::listed`], which differs between replicas.
    #[inline(always)]
    fn take_idle(&mut self, clock: u64) -> Option<(u64, Session)> {
        loop {
            let is_due = |(listed, _): &&(u64, u64)| listed.saturating_add(IDLE_MS) < clock;
            let (listed, number) = *self.by_use.first().filter(is_due)?;
            let session = self.take(number)?;
            if session.used == listed {
                return Some((number, session));
            }
            self.put(number, session);
        }
    }

    /// Whether a write will certainly be applied at this time, after earlier writes have cached
    /// replies of `bytes` bytes in total.
    pub(in crate::kv) fn will_apply(&self, once: Numbered, clock: u64, bytes: usize) -> bool {
        let is_new = match self.known.get(&once.session) {
            Some(known) => known.first() <= once.write && known.answer(once.write).is_none(),
            None => once.session > self.forgotten,
        };
        let none_expires = self.first_deadline().is_none_or(|deadline| deadline >= clock);
        is_new && once.first <= once.write && none_expires && self.bytes + bytes < BYTES_MAX / 2
    }

    /// Appends the reply to a write that would not be applied. Returns `false` for any other.
    pub(in crate::kv) fn replay(&self, session: u64, write: u64, reply: &mut Vec<u8>) -> bool {
        let known = self.known.get(&session);
        match (known, known.and_then(|known| known.answer(write))) {
            (_, Some(answer)) => reply.extend_from_slice(answer),
            (Some(known), None) if write < known.first() => error(reply, ACKNOWLEDGED),
            (None, _) if session <= self.forgotten => error(reply, LOST),
            _ => return false,
        }
        true
    }

    /// No session expires until after this group time. It may be [`LISTED_LAG_MS`] early.
    pub(super) fn first_deadline(&self) -> Option<u64> {
        self.by_use.first().map(|(used, _)| used.saturating_add(IDLE_MS))
    }

    /// An earlier version treated sessions that began `IDLE_MS` before `clock` as forgotten.
    pub(super) fn assume_forgotten(&mut self, clock: u64) {
        self.forgotten = session_number(clock.saturating_sub(IDLE_MS), 0);
    }

    /// Encodes each session separately for a snapshot.
    pub(in crate::kv) fn encoded(&self) -> impl Iterator<Item = EncodedSession> {
        self.known.iter().map(|(number, session)| session.encode(*number, ..))
    }

    /// Takes one up again; whether it is one, and new.
    pub(in crate::kv) fn restore(&mut self, bytes: &[u8], has_slots: bool) -> bool {
        let found = Session::decode(bytes, has_slots)
            .filter(|(number, _)| !self.known.contains_key(number));
        let new = found.is_some();
        if let Some((number, session)) = found {
            self.put(number, session);
        }
        new
    }

    /// The first session with this ID or a higher one. If the owner of `slots` needs it, also its
    /// writes whose replies that owner needs.
    pub(super) fn first_from(&self, from: u64, slots: &SlotSet) -> Option<(u64, Option<Vec<u64>>)> {
        let (number, session) = self.known.range(from..).next()?;
        let is_needed = is_needed(*number, session, self.forgotten, slots);
        Some((*number, is_needed.then(|| session.writes_in(slots).collect())))
    }

    /// Encodes a session with only the reply to `write`, if there is one, for [`Sessions::update`].
    pub(in crate::kv) fn excerpt(&self, number: u64, write: Option<u64>) -> Option<EncodedSession> {
        let writes = write.map_or((Included(0), Excluded(0)), |it| (Included(it), Included(it)));
        Some(self.known.get(&number)?.encode(number, writes))
    }

    /// Creates or updates a session from an excerpt. Returns `None` if that is malformed.
    pub(in crate::kv) fn update(&mut self, excerpt: &[u8], has_slots: bool) -> Option<()> {
        let (number, new) = Session::decode(excerpt, has_slots)?;
        let session = match self.take(number) {
            Some(known) => known.updated(new),
            None => new,
        };
        self.put(number, session);
        Some(())
    }

    /// Frees the replies and sessions that the owner of `slots` does not need.
    pub(in crate::kv) fn retain(&mut self, slots: &SlotSet) {
        let Self { known, by_use, bytes, forgotten } = self;
        known.retain(|number, session| {
            *bytes -= session.bytes();
            session.retain(slots);
            let is_needed = is_needed(*number, session, *forgotten, slots);
            if is_needed {
                *bytes += session.bytes();
            } else {
                by_use.remove(&(session.listed, *number));
            }
            is_needed
        });
    }

    /// Removes a session. Returns whether it existed.
    pub(in crate::kv) fn remove(&mut self, number: u64) -> bool {
        self.take(number).is_some()
    }

    /// The contribution of the sessions to the group's digest.
    pub(in crate::kv) fn sum(&self) -> u64 {
        self.encoded().fold(0, |sum, one| sum.wrapping_add(sum_of(&one.bytes)))
    }

    pub(in crate::kv) fn len(&self) -> usize {
        self.known.len()
    }

    pub(in crate::kv) fn memory(&self) -> usize {
        self.bytes
    }
}

/// The contribution of one encoded session to the group's digest.
pub(super) fn sum_of(session: &[u8]) -> u64 {
    hash(2, session)
}

/// Whether the owner of `slots` must know a session, even without any of its replies: to refuse
/// duplicates of acknowledged writes, or because it would take an unknown ID for an expired one.
fn is_needed(number: u64, session: &Session, forgotten: u64, slots: &SlotSet) -> bool {
    number <= forgotten || session.may_have_written(slots)
}

impl Partition {
    /// Does a write unless it was done before; answers as it was answered then.
    pub(in crate::kv) fn once(&mut self, once: Numbered, entry: &[u8], reply: &mut Vec<u8>) {
        let inner = match Mutation::decode(entry) {
            Some((
                _,
                Mutation::Write(Write::Once { .. } | Write::Forget(_))
                | Mutation::Checked(Write::Once { .. }, _),
            ))
            | None => return error(reply, UNKNOWN_ENTRY),
            Some((_, inner)) => inner,
        };
        let slot = once.is_checked.then(|| inner.keys().first().map_or(0, slot_of));
        if self.admit_write(once, slot, reply) {
            let start = reply.len();
            if once.is_checked && may_reply_long(Step::Write(entry)) {
                self.write_within(entry, ReplyLimit::SESSION, reply);
            } else {
                self.mutate(inner, reply);
            }
            if matches!(inner, Mutation::Collection(it) if it.blocks_on(&reply[start..]))
                || super::verdict::is_conflict(entry, &reply[start..])
            {
                return;
            }
            self.sessions.cache_reply(once, slot, &reply[start..]);
        }
    }

    /// Returns whether a transaction across slots is to be applied. If not, appends its reply.
    /// `slot` is that of its first key.
    pub(in crate::kv) fn is_new_write(
        &mut self,
        once: Numbered,
        slot: u16,
        reply: &mut Vec<u8>,
    ) -> bool {
        self.sessions.forget_idle(self.clock.now, self.clock.date_of(self.clock.now));
        self.admit_write(once, once.is_checked.then_some(slot), reply)
    }

    /// Caches the reply to a write that [`Partition::is_new_write`] has accepted.
    pub(in crate::kv) fn finish_write(&mut self, once: Numbered, slot: u16, answer: &[u8]) {
        // The client may have closed the session or acknowledged the write meanwhile.
        let Some(session) = self.sessions.known.get(&once.session) else { return };
        if once.write >= session.first() && session.answer(once.write).is_none() {
            self.track(|tracker| tracker.session_used(once.session, once.write));
            self.sessions.cache_reply(once, once.is_checked.then_some(slot), answer);
        }
    }

    fn admit_write(&mut self, once: Numbered, slot: Option<u16>, reply: &mut Vec<u8>) -> bool {
        self.track(|tracker| tracker.session_used(once.session, once.write));
        self.sessions.admit(once, slot, self.clock.now, reply)
    }

    /// A client ends a session: it will not send any of its writes again.
    pub(in crate::kv) fn forget(&mut self, number: u64) {
        if self.sessions.remove(number) {
            self.track(|tracker| tracker.session_closed(number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_expire_alike_on_a_replica_that_has_restored_them() {
        let (mut live, mut restored) = (Sessions::default(), Sessions::default());
        for (session, now) in (1..=30).chain((1..=30).rev()).zip(5000..) {
            let once = Numbered { session, write: now, first: now, is_checked: false };
            assert!(live.admit(once, None, now, &mut Vec::new()));
        }
        assert!(live.encoded().all(|it| restored.restore(&it.bytes, it.has_slots)));
        for (clock, left) in [(5030, 30), (5033, 27), (5050, 19), (5050, 11), (5050, 10)] {
            for sessions in [&mut live, &mut restored] {
                sessions.forget_idle(IDLE_MS + clock, IDLE_MS + clock);
                assert!(sessions.known.keys().copied().eq(1..=left));
            }
        }
    }

    #[test]
    fn replies_are_kept_up_to_4_mib_each_and_16_mib_in_all() {
        let once = |write| Numbered { session: 1, write, first: 0, is_checked: false };
        let with_replies = |lengths: &[usize]| {
            let mut sessions = Sessions::default();
            for (write, length) in (0..).zip(lengths) {
                assert!(sessions.admit(once(write), None, 1, &mut Vec::new()));
                sessions.cache_reply(once(write), None, &vec![0; *length]);
            }
            sessions
        };
        for excess in [0, 1] {
            let mut reply = Vec::new();
            assert!(with_replies(&[(4 << 20) + excess]).replay(1, 0, &mut reply));
            assert_eq!(reply.ends_with(NOT_KEPT.as_bytes()), excess == 1);
            let quarter = (4 << 20) - OVERHEAD_BYTES;
            let mut sessions = with_replies(&[quarter, quarter, quarter, quarter + excess]);
            assert_eq!(sessions.admit(once(4), None, 1, &mut reply), excess == 0);
        }
    }
}
