//! Makes every write to a watched key change its version, even one that restores the old value.
//!
//! `WATCH` is a logged read that *registers* its keys. A registration has a token that the key has
//! never had before, and the key's version includes that token. A write ends the registration. So
//! does its age or the size of the table, which can only abort a transaction needlessly.
//!
//! Registrations are replicated state, and all clients that watch a key share one. They identify a
//! key by its place, so a write also ends that of a colliding key.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Partition;
use crate::kv::format::codec::{put_value, take_value};
use crate::kv::format::hash;
use crate::plant::Plant;
use crate::slots::{SlotSet, slot_of};

/// A registration ends this long after the last `WATCH` of its key, in milliseconds.
pub(in crate::kv) const LIFETIME_MS: u64 = 600_000;
/// The registrations of a partition. One client can watch fewer keys than this.
pub(in crate::kv) const REGISTRATIONS_MAX: usize = if cfg!(test) { 64 } else { 1 << 17 };
/// The registrations that move with one handoff. They must fit in its last batch.
pub(super) const HANDED_OFF_MAX: usize = 1 << 15;
/// An estimate of the memory of one registration.
const REGISTRATION_BYTES: usize = 96;

/// A part of the formats of snapshots and handoffs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::kv) struct Registration {
    place: u64,
    slot: u16,
    token: u64,
    /// On the partition's clock.
    deadline: u64,
}

impl Registration {
    /// Inverts the bits of the token that `bits_at` returns for the key's place.
    pub(super) fn flip_token(&mut self, bits_at: impl FnOnce(u64) -> u64) {
        self.token ^= bits_at(self.place);
    }
}

/// The registrations of a partition.
#[derive(Debug, Default)]
pub(in crate::kv) struct Watches {
    by_place: BTreeMap<u64, Registration>,
    /// The deadline and place of each.
    by_deadline: BTreeSet<(u64, u64)>,
    issued_tokens: u64,
    /// Set while writes are speculative: the registrations that they have ended.
    journal: Option<Vec<Registration>>,
}

impl Watches {
    /// `epoch` is the partition's. Every handoff of a slot raises it, so no token is repeated.
    fn register(&mut self, place: u64, slot: u16, epoch: u32, now: u64) {
        assert!(self.journal.is_none(), "a registration cannot be undone");
        let token = self.remove(place).map(|old| old.token).unwrap_or_else(|| {
            self.issued_tokens += 1;
            hash(self.issued_tokens, &epoch.to_le_bytes())
        });
        if self.by_place.len() >= REGISTRATIONS_MAX {
            self.expire(u64::MAX, 1);
        }
        self.extend([Registration {
            place,
            slot,
            token,
            deadline: now.saturating_add(LIFETIME_MS),
        }]);
    }

    /// Adds registrations of places that have none.
    pub(in crate::kv) fn extend(&mut self, registrations: impl IntoIterator<Item = Registration>) {
        for registration in registrations {
            self.by_deadline.insert((registration.deadline, registration.place));
            self.by_place.insert(registration.place, registration);
        }
    }

    fn remove(&mut self, place: u64) -> Option<Registration> {
        let removed = self.by_place.remove(&place)?;
        self.by_deadline.remove(&(removed.deadline, place));
        Some(removed)
    }

    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.by_place.is_empty()
    }

    pub(in crate::kv) fn token(&self, place: u64) -> Option<u64> {
        self.by_place.get(&place).map(|registration| registration.token)
    }

    /// Ends the registration of a key.
    #[inline]
    pub(in crate::kv) fn note_write(&mut self, place: u64) {
        if !self.is_empty() {
            self.end(place);
        }
    }

    #[inline(never)]
    fn end(&mut self, place: u64) {
        if !Plant::WatchComparesValues.is_enabled() {
            let ended = self.remove(place);
            self.journal.iter_mut().for_each(|journal| journal.extend(ended));
        }
    }

    pub(super) fn first_deadline(&self) -> Option<u64> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Ends up to `limit` registrations whose deadline is before `now`, the oldest first.
    #[inline]
    pub(in crate::kv) fn expire(&mut self, now: u64, limit: usize) {
        for _ in 0..limit.min(self.by_place.len()) {
            let Some(&(_, place)) = self.by_deadline.first().filter(|it| it.0 < now) else {
                return;
            };
            self.remove(place);
        }
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Registration> {
        self.by_place.values_mut()
    }

    /// Returns the registrations in `slots`, the newest first.
    pub(super) fn in_slots(&self, slots: &SlotSet) -> impl Iterator<Item = Registration> {
        let all = self.by_deadline.iter().rev().map(|(_, place)| self.by_place[place]);
        all.filter(|registration| slots.contains(registration.slot))
    }

    pub(in crate::kv) fn begin_journal(&mut self) {
        self.journal = Some(Vec::new());
    }

    /// Returns the registrations that have ended since [`Watches::begin_journal`].
    pub(in crate::kv) fn end_journal(&mut self) -> Vec<Registration> {
        self.journal.take().unwrap_or_default()
    }

    pub(in crate::kv) fn memory(&self) -> usize {
        self.by_place.len() * REGISTRATION_BYTES
    }

    /// Returns `None` for the initial state, so that earlier versions can read the snapshot.
    pub(in crate::kv) fn encode(&self) -> Option<Vec<u8>> {
        (self.issued_tokens > 0 || !self.is_empty()).then(|| {
            let mut out = Vec::new();
            put_value(&mut out, &(self.issued_tokens, Vec::from_iter(self.by_place.values())));
            out
        })
    }

    pub(in crate::kv) fn decode(bytes: &[u8]) -> Option<Self> {
        let ((issued_tokens, all), _) = take_value::<(u64, Vec<Registration>)>(bytes)?;
        let mut watches = Self { issued_tokens, ..Self::default() };
        watches.extend(all);
        Some(watches)
    }
}

impl Partition {
    /// Registers a key and returns its version.
    pub(in crate::kv) fn watch(&mut self, key: &[u8]) -> [u8; 8] {
        // This removes an expired key now, so that its removal does not count as a write.
        let place = self.lookup(key).place;
        self.watches.register(place, slot_of(key), self.descriptor.epoch, self.clock.now);
        self.version(key)
    }
}
