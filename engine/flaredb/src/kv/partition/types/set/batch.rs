//! Members that are copied out of their pages, so that a command can change those or resume later.

use std::cmp::Ordering;
use std::ops::Range;

use super::member::{Member, Scored};
use crate::kv::partition::types::{Meter, Result};

/// The position of a member's bytes, and its score.
#[derive(Clone, Copy, Debug)]
struct Slot {
    start: u32,
    len: u32,
    score: f64,
}

/// A list of members with scores. The limits keep it far below 4 GiB.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    slots: Vec<Slot>,
}

impl Slot {
    fn of<'a>(&self, bytes: &'a [u8]) -> (&'a [u8], f64) {
        (&bytes[self.start as usize..][..self.len as usize], self.score)
    }
}

impl Batch {
    pub(crate) fn with_capacity(members: usize) -> Self {
        Self { bytes: Vec::new(), slots: Vec::with_capacity(members) }
    }

    /// Copies `count` members that will be stored or removed, or fails if they are over the limits.
    pub(crate) fn copy<'a>(
        count: u64,
        members: impl IntoIterator<Item = Scored<'a>>,
        meter: &Meter,
    ) -> Result<Self> {
        meter.check_changes(count, 0)?;
        let mut batch = Self::with_capacity(count as usize);
        for (member, score) in members {
            meter.check_changes(count, batch.bytes.len() + member.len())?;
            batch.push(&member, score);
        }
        batch.charge(meter)?;
        Ok(batch)
    }

    /// Counts the members as changes, or fails if they are over the limits.
    pub(crate) fn charge(&self, meter: &Meter) -> Result<()> {
        meter.charge_changes(self.len() as u64, self.bytes.len())
    }

    pub(crate) fn push(&mut self, member: &[u8], score: f64) {
        self.slots.push(Slot { start: self.bytes.len() as u32, len: member.len() as u32, score });
        self.bytes.extend_from_slice(member);
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// The total length of the members.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn get(&self, index: usize) -> (&[u8], f64) {
        self.slots[index].of(&self.bytes)
    }

    pub(crate) fn scored(&self, index: usize) -> Scored<'_> {
        let (member, score) = self.get(index);
        (Member::Bytes(member), score)
    }

    pub(crate) fn score_mut(&mut self, index: usize) -> &mut f64 {
        &mut self.slots[index].score
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.slots.iter().map(|slot| slot.of(&self.bytes))
    }

    /// Sorts the members with these indexes.
    pub(crate) fn sort(
        &mut self,
        indexes: Range<usize>,
        compare: impl Fn((&[u8], f64), (&[u8], f64)) -> Ordering,
    ) {
        let Self { bytes, slots } = self;
        slots[indexes].sort_unstable_by(|a, b| compare(a.of(bytes), b.of(bytes)));
    }
}
