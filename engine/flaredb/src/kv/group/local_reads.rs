//! Decides which queries a replica with a read lease may answer, and which entries they wait for.
//!
//! An entry conflicts with a query if it writes or locks one of its keys, or advances the group
//! clock past the deadline of one. Flushes, handoffs and unknown entries conflict with every query,
//! and a query of the keyspace conflicts with every write.
//!
//! The reader's wall clock cannot make a key disappear. If it is past a deadline that the group
//! clock has not reached, the reply is not final, and the leader decides.

use engine::Footprint;

use super::Kv;
use super::distributed::{KeysQuery, is_distributed};
use super::read_only::READ_ONLY;
use crate::kv::format::codec::header;
use crate::kv::format::entry::{self, Step};
use crate::kv::format::{Write, query};
use crate::kv::partition::keys::Keys;
use crate::kv::partition::request::{Decoded, Envelope};
use crate::kv::storage::time::{GroupClock, STEP_MS};
use crate::slots::slot_of;

/// Timestamps within this distance of the group clock cannot look wrong to each other, so each
/// advances the clock at most to itself.
const STEADY_MS: u64 = STEP_MS / 2;

/// Whether a query depends only on replicated data, so that any replica can evaluate it.
#[inline]
pub(crate) fn is_data_query(data: &[u8]) -> bool {
    data.get(1).is_some_and(|&it| is_plain_query(it) || is_versioned_query(it))
}

#[inline]
fn is_plain_query(operation: u8) -> bool {
    // `RECENT` follows an entry that its sender has proposed, or has a staleness bound.
    operation <= query::DUMP && operation != query::RECENT
        || matches!(operation, query::COLLECTION | query::READ_SLOTS | query::IN_DATABASE)
}

/// Whether it is a round of a read across slots that respects locks.
fn is_versioned_query(operation: u8) -> bool {
    matches!(operation, query::READ_KEYS | query::READ_KEYS_WITHIN | query::READ_KEYS_UNCONFIRMED)
}

/// Visits the keys of each command in a query. Those of an unknown one are [`Keys::None`].
fn for_each_command<'a>(data: &'a [u8], mut visit: impl FnMut(Keys<'a>)) {
    if let Some(queries) = KeysQuery::decode(data).and_then(|it| it.queries()) {
        queries.iter().map(Keys::of_read).for_each(visit);
    } else if let Some((READ_ONLY, _, block)) = header(data) {
        let request = Envelope::of_entry(block);
        request.watched().for_each(|(key, _)| visit(Keys::One(key)));
        request.steps().filter(|it| !matches!(it, Step::Known(_))).map(Keys::of).for_each(visit);
    } else {
        visit(Keys::of_read(data));
    }
}

/// Adds the keys that a command may write. Returns `None` if it does not name them all.
fn add_step(step: Step<'_>, footprint: &mut Footprint) -> Option<()> {
    if !matches!(step, Step::Write(_)) {
        return Some(());
    }
    match Decoded::of(step)? {
        Decoded::Write(Write::Clear | Write::Once { .. } | Write::Transaction { .. }) => None,
        command => {
            command.keys().for_each(&mut |key| footprint.add_key(key));
            Some(())
        }
    }
}

impl Kv {
    #[inline]
    pub(super) fn may_read_locally(&self, data: &[u8]) -> bool {
        let is_possible = match data.get(1) {
            Some(&operation) if is_plain_query(operation) => true,
            // The reply needs a log index, which the replica learns from its first entry.
            Some(&operation) if is_versioned_query(operation) => self.applied.0 > 0,
            other => other == Some(&READ_ONLY),
        };
        is_possible && (self.busy_transactions().is_none() || !self.meets_lock(data))
    }

    #[inline(never)]
    fn meets_lock(&self, data: &[u8]) -> bool {
        let mut found = false;
        for_each_command(data, |keys| found = found || self.depends_on_locks(keys));
        found
    }

    /// Adds the footprint of an entry. Returns `None` if that is unknown.
    pub(super) fn add_entry(&self, data: &[u8], footprint: &mut Footprint) -> Option<()> {
        if is_distributed(data) {
            return self.add_distributed_entry(data, footprint);
        }
        match header(data)? {
            (entry::MAIL, ..) => self.add_packet(data, footprint),
            (entry::REGISTER | entry::USERS, ..) => Some(()),
            (_, stamp, _) => {
                self.add_stamp(stamp, footprint);
                let request = Envelope::of_entry(data);
                let Some((_, steps)) = request.transaction() else {
                    return add_step(request.inner(), footprint);
                };
                steps.iter().try_for_each(|step| add_step(Step::decode(step)?, footprint))
            }
        }
    }

    /// Adds the time to which an entry's timestamp may advance the group clock.
    pub(super) fn add_stamp(&self, stamp: u64, footprint: &mut Footprint) {
        let is_steady = self.steady_clock().is_some_and(|it| it.now.abs_diff(stamp) <= STEADY_MS);
        footprint.advance_clock(if is_steady { stamp } else { u64::MAX });
    }

    /// The clock of the first partition, unless it runs at an offset from the timestamps.
    fn steady_clock(&self) -> Option<GroupClock> {
        let (_, first) = self.owners.first()?;
        Some(self.partitions[*first].clock).filter(|clock| clock.ahead == 0)
    }

    pub(super) fn add_query(&self, data: &[u8], footprint: &mut Footprint) {
        for_each_command(data, |keys| match keys {
            Keys::None | Keys::ReadsAll | Keys::WritesAll => footprint.add_everything(),
            keys => keys.for_each(&mut |key| {
                footprint.add_key(key);
                if let Some(stamp) = self.expiring_stamp(key) {
                    footprint.expire_at(stamp);
                }
            }),
        });
    }

    /// The lowest timestamp that may expire a key, or one of its fields.
    fn expiring_stamp(&self, key: &[u8]) -> Option<u64> {
        let partition = &self.partitions[self.owner(slot_of(key))?];
        let deadline = partition.next_deadline_of(key)?;
        let is_steady = self.steady_clock() == Some(partition.clock);
        Some(if is_steady { deadline.saturating_add(1) } else { 0 })
    }
}
