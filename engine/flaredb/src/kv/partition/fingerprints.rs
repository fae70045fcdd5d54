//! Chooses the fingerprint from which the version of a long string is made.
//!
//! A partition starts with *sequential* fingerprints, which hash the whole record after each
//! change. Entries of earlier releases contain them. An entry of command version 15 switches it to
//! *summed* ones, for which a change hashes only the chunks that it touches.
//!
//! The switch adjusts the tokens of [registered](super::watches) keys, so that their versions stay.
//! A script whose version is outdated by the switch runs again.

use super::Partition;
use super::watches::Registration;
use crate::kv::format::record::Record;
use crate::kv::storage::table::Table;
use crate::slots::SlotSet;

#[derive(Debug, Default)]
pub(in crate::kv) struct Fingerprints {
    is_summed: bool,
    /// This replica has stored a long string before the switch. Not replicated.
    wants_sums: bool,
    /// The partition is a temporary copy, which never switches.
    is_scratch: bool,
}

impl Fingerprints {
    pub(super) fn summed() -> Self {
        Self { is_summed: true, ..Self::default() }
    }

    pub(super) fn scratch() -> Self {
        Self { is_scratch: true, ..Self::default() }
    }

    pub(super) fn is_summed(&self) -> bool {
        self.is_summed
    }

    #[inline]
    pub(in crate::kv) fn wants_sums(&self) -> bool {
        self.wants_sums
    }

    /// Must see each new or resized string, so that no reader has to compute its sum.
    #[inline(always)]
    pub(super) fn note_stored(&mut self, record: &Record) {
        if record.is_long_string() {
            self.prepare_sum(record);
        }
    }

    #[cold]
    fn prepare_sum(&mut self, record: &Record) {
        if !self.is_scratch {
            // The record keeps the sum.
            record.summed_fingerprint();
            self.wants_sums = !self.is_summed;
        }
    }

    pub(super) fn of(&self, record: &Record) -> u64 {
        match self.is_summed && record.is_long_string() {
            true => record.summed_fingerprint(),
            false => record.fingerprint(),
        }
    }
}

/// Returns the bits in which the two fingerprints of the key at `place` differ.
fn difference(table: &Table, place: u64) -> u64 {
    let long = table.at(place).filter(|record| record.is_long_string());
    long.fold(0, |bits, record| bits ^ record.fingerprint() ^ record.summed_fingerprint())
}

impl Partition {
    /// Switches to summed fingerprints.
    pub(in crate::kv) fn sum_fingerprints(&mut self) {
        if !self.fingerprints.is_summed {
            self.fingerprints = Fingerprints::summed();
            for registration in self.watches.iter_mut() {
                registration.flip_token(|place| difference(&self.table, place));
            }
        }
    }

    /// Returns up to `count` registrations in `slots`, the newest first. Their tokens suit a new
    /// partition, which has sequential fingerprints.
    pub(super) fn watches_to_hand_off(&self, slots: &SlotSet, count: usize) -> Vec<Registration> {
        let mut all = Vec::from_iter(self.watches.in_slots(slots).take(count));
        if self.fingerprints.is_summed {
            for registration in &mut all {
                registration.flip_token(|place| difference(&self.table, place));
            }
        }
        all
    }
}
