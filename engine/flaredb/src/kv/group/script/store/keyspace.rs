//! Applies a request's own writes to the key listings and counts that were fetched for it.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use super::{Scope, Store};
use crate::database::Database;
use crate::kv::format::entry::{Step, delete};
use crate::kv::format::glob::TOO_HARD;
use crate::kv::format::query::Only;
use crate::kv::group::distributed::KEYS_MAX;
use crate::kv::partition::keys::Keys;
use crate::kv::partition::read::passes;
use crate::kv::partition::request::Envelope;
use crate::kv::partition::search::Search;
use crate::kv::partition::transaction::{ABSENT, is_same_version, is_write};
use crate::kv::partition::work::{self, TOO_MUCH_WORK, TRANSACTION_WORK_MAX};
use crate::slots::{SlotSet, slot_of};

const LARGE_FLUSH: &str = "ERR the flush exceeds the limits of a transaction; nothing was changed. \
                           Send it outside MULTI";

/// What the keyspace commands of a request have done so far.
#[derive(Debug, Default)]
pub(super) struct Keyspace {
    /// The number of recorded steps that they have accounted for.
    seen_steps: usize,
    flushed: BTreeMap<Database, SlotSet>,
    work: u64,
}

impl Keyspace {
    fn flushed_slots(&self, database: Database) -> SlotSet {
        SlotSet::union_of([database, Database::ALL].iter().filter_map(|it| self.flushed.get(it)))
    }
}

/// The keys of the request that a listing gains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Additions {
    None,
    /// The keys that it has created. The others are on their own pages of the scan.
    Created,
    /// All that it has used. One may have been absent at the listing, or of another type.
    Used,
}

impl Store<'_> {
    /// Returns whether the request has deleted all keys that a listing of `slots` would have.
    pub(crate) fn has_flushed(&self, database: Database, slots: &SlotSet) -> bool {
        slots.difference(&self.keyspace.flushed_slots(database)).is_empty()
    }

    /// Brings the names that match a pattern in `slots` up to date with the request's writes.
    pub(crate) fn update_listing(
        &mut self,
        names: &mut Vec<Vec<u8>>,
        (only, pattern): (Only, &[u8]),
        slots: &SlotSet,
        additions: Additions,
    ) {
        self.use_written_keys();
        let (database, pattern) = Database::split(pattern);
        let (flushed, mut work) = (self.keyspace.flushed_slots(database), work_of(names.iter()));
        let is_wanted =
            |key: &[u8]| self.partition.live_record(key).is_some_and(|it| passes(it, only));
        names.retain(|name| match database.qualify(name) {
            key if self.used.contains_key(&*key) => is_wanted(&key),
            key => !flushed.contains(slot_of(&key)),
        });
        let (mut added, mut search) = (BTreeSet::new(), Search::new(pattern));
        for (key, version) in self.used.iter().take_while(|_| additions != Additions::None) {
            work += work_of(once(key));
            if (additions == Additions::Used || is_same_version(&ABSENT, *version))
                && slots.contains(slot_of(key))
                && is_wanted(key)
                && search.work() <= TRANSACTION_WORK_MAX.into()
            {
                added.extend(database.name_of(key).filter(|name| search.finds(name)));
            }
        }
        names.iter().for_each(|name| _ = added.remove(&name[..]));
        names.extend(added.into_iter().map(<[u8]>::to_vec));
        if search.end().is_none() {
            self.failure.get_or_insert(TOO_HARD);
        }
        self.charge(work + search.work());
    }

    /// Brings the number of a database's keys in `slots` up to date with the request's writes.
    pub(crate) fn update_size(&mut self, size: u64, database: Database, slots: &SlotSet) -> u64 {
        self.use_written_keys();
        self.charge(work_of(self.used.keys()));
        let (mut before, mut now) = (0, 0);
        for (key, version) in self.used.iter().filter(|(key, _)| is_in(key, database, slots)) {
            before += u64::from(!is_same_version(&ABSENT, *version));
            now += u64::from(self.partition.live_record(key).is_some());
            // The same answers to its commands would not show that the key has existed.
            self.checks.iter_mut().for_each(|checks| checks.exclude(Keys::One(key)));
        }
        size.saturating_sub(before) + now
    }

    /// Deletes the `listed` names, and all keys of the request in that database and `slots`.
    /// Aborts the request if the listing has failed, or has more than [`KEYS_MAX`] names.
    pub(crate) fn flush(
        &mut self,
        listed: Option<&[Vec<u8>]>,
        database: Database,
        slots: &SlotSet,
        request: Envelope<'_>,
    ) {
        let Scope::Copies(copies) = self.scope else { return self.mark_incomplete() };
        let Some(listed) = listed.filter(|names| names.len() <= KEYS_MAX) else {
            return self.failure = Some(LARGE_FLUSH);
        };
        self.use_written_keys();
        let mut own = request.keys();
        own.extend(copies.keys().map(Vec::as_slice));
        self.charge(work_of(own.iter()) + work::VISIT * request.steps().count() as u64);
        let own = own.into_iter().filter(|key| is_in(key, database, slots)).map(Into::into);
        let all = BTreeSet::from_iter(listed.iter().map(|name| database.qualify(name)).chain(own));
        let (copied, others): (Vec<_>, Vec<_>) =
            all.iter().map(|key| &key[..]).partition(|key| copies.contains_key(*key));
        for key in copied {
            self.execute(Step::Write(&delete(0, once(key))), &mut Vec::new());
        }
        // No reply depends on the others, so they need neither a copy nor a watch.
        if let (Some(first), None) = (others.first(), self.failure) {
            self.locate_at(first);
            self.record(Step::Write(&delete(0, others.iter().copied())));
            self.failure = self.failure.and(Some(LARGE_FLUSH));
        }
        self.keyspace.seen_steps = self.writes.len();
        let flushed = self.keyspace.flushed.entry(database).or_default();
        *flushed = flushed.union(slots);
    }

    /// Makes the next run have copies for the earlier writes that were left to the commit.
    fn use_written_keys(&mut self) {
        let steps = std::mem::take(&mut self.writes);
        for step in steps[self.keyspace.seen_steps..].iter().filter(|step| is_write(step)) {
            Keys::of_step(step).for_each(&mut |key| self.use_key(key));
        }
        (self.keyspace.seen_steps, self.writes) = (steps.len(), steps);
    }

    fn charge(&mut self, work: u64) {
        self.keyspace.work += work;
        if self.keyspace.work > TRANSACTION_WORK_MAX.into() {
            self.failure.get_or_insert(TOO_MUCH_WORK);
        }
    }
}

fn is_in(key: &[u8], database: Database, slots: &SlotSet) -> bool {
    database.name_of(key).is_some() && slots.contains(slot_of(key))
}

/// The work of looking up keys and computing their slots.
fn work_of(keys: impl Iterator<Item = impl AsRef<[u8]>>) -> u64 {
    keys.map(|key| work::VISIT + key.as_ref().len() as u64 / 8).sum()
}
