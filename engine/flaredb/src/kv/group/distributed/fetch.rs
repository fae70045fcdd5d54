//! The coordinator's copy of the keys that a transaction moves between slots.

use super::plan::Plan;
use crate::kv::format::codec::Reader;
use crate::kv::partition::Partition;
use crate::kv::partition::image::image_fields;
use crate::kv::storage::time::STEP_MS;

/// One fetched key.
#[derive(Debug)]
struct Original<'a> {
    key: &'a [u8],
    /// Converts the dates of its owner to those of the coordinator.
    shift: i64,
    /// `None` in a large transaction, which stores exactly the keys that it has written.
    image: Option<Vec<u8>>,
}

#[derive(Debug)]
pub(super) struct Fetched<'a> {
    scratch: Partition,
    originals: Vec<Original<'a>>,
}

impl<'a> Fetched<'a> {
    /// `votes` list the date and image of each fetched key of their groups. `own` is a partition of
    /// the coordinator.
    ///
    /// Deadlines keep their dates, unless two clocks are so far apart that one is wrong. They then
    /// keep their remaining time.
    pub(super) fn new(plan: &Plan<'a>, votes: &mut [Reader<'_>], own: &Partition) -> Option<Self> {
        let (now, mut fetched) = (own.date_now(), Vec::new());
        let mut earliest = now;
        for key in plan.fetched.keys() {
            let vote = &mut votes[plan.part_of(key)];
            let (date, image) = (vote.varint()?, vote.bytes()?);
            let shift =
                if date.abs_diff(now) > STEP_MS { now.wrapping_sub(date) as i64 } else { 0 };
            // Every key must be as alive here as it was in its vote.
            earliest = earliest.min(date.saturating_add_signed(shift));
            fetched.push((*key, shift, image));
        }
        if fetched.iter().map(|it| image_fields(it.2)).sum::<usize>() > plan.sizes.fetched_fields {
            return None;
        }
        let mut scratch = Partition::scratch(own.descriptor.seed, earliest);
        scratch.record_events_like(own);
        let originals = fetched.into_iter().map(|(key, shift, image)| {
            scratch.store_image(key, image, shift);
            let image = || scratch.image(key, earliest, -shift, usize::MAX);
            Original { key, shift, image: (!plan.options.is_large).then(image).flatten() }
        });
        let originals = originals.collect();
        if plan.flags.stores_equal() || plan.options.is_large {
            scratch.table.begin_journal();
        }
        Some(Self { originals, scratch })
    }

    pub(super) fn partition(&mut self) -> &mut Partition {
        &mut self.scratch
    }

    /// Returns the keys to store, with the images for their owners.
    pub(super) fn changes(&mut self) -> impl Iterator<Item = (&'a [u8], Vec<u8>)> {
        let (written, scratch) = (self.scratch.table.end_journal(), &self.scratch);
        self.originals.iter().filter_map(move |Original { key, shift, image }| {
            if image.is_none() && !written.contains(key) {
                return None;
            }
            let new = scratch.image(key, scratch.clock.now, -shift, usize::MAX);
            Some((*key, new.filter(|new| written.contains(key) || Some(new) != image.as_ref())?))
        })
    }
}
