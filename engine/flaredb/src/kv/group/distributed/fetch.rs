//! The coordinator's copy of the keys that a transaction moves between slots.

use super::plan::Plan;
use crate::kv::format::codec::Reader;
use crate::kv::format::entry::{Step, Write};
use crate::kv::partition::Partition;
use crate::kv::partition::image::HashImage;
use crate::kv::partition::request::Mutation;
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
    /// The encoded fields of the only hash, if they pass through without being stored in `scratch`.
    omitted_fields: Vec<u8>,
}

/// Whether only one step uses the fetched keys, and its outcome does not depend on hash fields. The
/// plan then fetches only one value.
fn ignores_fields(plan: &Plan<'_>) -> bool {
    let mut steps = plan.steps.iter().filter(|step| plan.fetched.contains_key(step.key));
    let (Some(step), None) = (steps.next(), steps.next()) else { return false };
    let Some(Step::Write(entry)) = Step::decode(&step.encoded) else { return false };
    match Mutation::decode(entry) {
        Some((_, Mutation::Write(Write::Rename { .. }))) => true,
        // A hash that can be fetched is within the limit of this COPY, but a meter reads it.
        Some((_, Mutation::LargeCopy(_))) => plan.work_max.is_none(),
        _ => false,
    }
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
            fetched.push((*key, shift, image, HashImage::of(image)));
        }
        let hashes = fetched.iter().filter_map(|it| it.3);
        if hashes.map(|hash| hash.count).sum::<usize>() > plan.sizes.fetched_fields {
            return None;
        }
        let mut scratch = Partition::scratch(own.descriptor.seed, earliest);
        scratch.record_events_like(own);
        let may_omit = plan.options.is_large && ignores_fields(plan);
        let mut omitted_fields = Vec::new();
        let originals = fetched.into_iter().map(|(key, shift, image, hash)| {
            if let Some(hash) = hash.filter(|hash| may_omit && !hash.has_ttl) {
                debug_assert!(omitted_fields.is_empty(), "only one value is fetched");
                omitted_fields = hash.fields.to_vec();
                scratch.store_part(key, hash.header, shift, hash.count as u64);
            } else {
                scratch.store_image(key, image, shift);
            }
            let image = || scratch.image(key, earliest, -shift, usize::MAX);
            Original { key, shift, image: (!plan.options.is_large).then(image).flatten() }
        });
        let originals = originals.collect();
        if plan.flags.stores_equal() || plan.options.is_large {
            scratch.table.begin_journal();
        }
        Some(Self { originals, scratch, omitted_fields })
    }

    pub(super) fn partition(&mut self) -> &mut Partition {
        &mut self.scratch
    }

    /// Returns the keys to store, with the images for their owners.
    pub(super) fn changes(&mut self) -> impl Iterator<Item = (&'a [u8], Vec<u8>)> {
        let (written, scratch) = (self.scratch.table.end_journal(), &self.scratch);
        let omitted_fields = &self.omitted_fields;
        self.originals.iter().filter_map(move |Original { key, shift, image }| {
            if image.is_none() && !written.contains(key) {
                return None;
            }
            let mut new = scratch.image(key, scratch.clock.now, -shift, usize::MAX)?;
            if scratch.live_record(key).is_some_and(|record| record.has_head()) {
                new.extend_from_slice(omitted_fields);
            }
            (written.contains(key) || Some(&new) != image.as_ref()).then_some((*key, new))
        })
    }
}

#[cfg(test)]
mod tests {
    use engine::GroupId;

    use super::*;
    use crate::kv::format::codec::{put_bytes, put_varint};
    use crate::kv::format::entry::{HashSet, hash_set};
    use crate::kv::partition::rename::large_copy;
    use crate::slots::slot_of;

    #[test]
    fn the_coordinator_passes_on_the_fields_of_a_renamed_or_copied_hash() {
        let (key, to, mut owner) = (&b"a"[..], &b"b"[..], Partition::scratch(1, 1));
        let pairs = ["f", "1", "g", "2", "e", "3"].into_iter().map(str::as_bytes);
        owner.write_speculatively(&hash_set(1, key, pairs, HashSet::Status), &mut Vec::new());
        let (image, mut vote) = (owner.image(key, 1, 0, usize::MAX).unwrap(), Vec::new());
        for fetched in [&image[..], b""] {
            put_varint(&mut vote, 1);
            put_bytes(&mut vote, fetched);
        }
        let rename = Write::Rename { key, to, only_if_absent: false }.encode(1);
        let copy = large_copy(Write::Copy { key, to, replace: false }.encode(1));
        let (routes, changes) =
            ([key, to].map(|key| (slot_of(key), GroupId(1))), [(key, Vec::new()), (to, image)]);
        for (entry, expected) in [(rename, &changes[..]), (copy, &changes[1..])] {
            let mut plan = Plan::of(Step::Write(&entry), &routes).unwrap();
            plan.options.is_large = true;
            let mut fetched = Fetched::new(&plan, &mut [Reader(&vote)], &owner).unwrap();
            fetched.partition().step(&plan.steps[0].encoded, &mut Vec::new());
            assert_eq!(fetched.partition().fields.table.len(), 0);
            assert_eq!(Vec::from_iter(fetched.changes()), expected);
        }
    }
}
