//! The coordinator's copy of the keys that a transaction moves between slots.

use std::collections::BTreeMap;

use super::plan::Plan;
use crate::kv::format::Query;
use crate::kv::format::codec::Reader;
use crate::kv::format::entry::{Step, Write};
use crate::kv::partition::Partition;
use crate::kv::partition::image::SplitImage;
use crate::kv::partition::request::{Decoded, Mutation};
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
pub(super) struct Fetched<'a, 'v> {
    scratch: Partition,
    originals: Vec<Original<'a>>,
    /// The encoded fields or pages of all values, by their ID in `scratch`. Empty if they are
    /// stored there instead.
    omitted_fields: BTreeMap<u64, &'v [u8]>,
}

/// Whether the outcome of the steps on the fetched keys depends on no field or page.
fn ignores_fields(plan: &Plan<'_>) -> bool {
    let steps = plan.steps.iter().filter(|step| plan.fetched.contains_key(step.key));
    let steps = Vec::from_iter(steps.map(|step| Step::decode(&step.encoded)));
    if let [Some(Step::Write(entry))] = steps[..] {
        // A value that can be fetched is within the limit of this COPY, but a meter reads it.
        if matches!(Mutation::decode(entry), Some((_, Mutation::LargeCopy(_)))) {
            return plan.work_max.is_none();
        }
    }
    steps.into_iter().all(|step| match step.and_then(Decoded::of) {
        Some(Decoded::Write(write)) => matches!(
            write,
            Write::Rename { .. } | Write::Delete(_) | Write::Expire { .. } | Write::Persist(_)
        ),
        Some(Decoded::Query(query)) => {
            matches!(query, Query::Count(_) | Query::Life { .. } | Query::Kind(_))
        }
        _ => false,
    })
}

impl<'a, 'v> Fetched<'a, 'v> {
    /// `votes` list the date and image of each fetched key of their groups. `own` is a partition of
    /// the coordinator.
    ///
    /// Deadlines keep their dates, unless two clocks are so far apart that one is wrong. They then
    /// keep their remaining time.
    pub(super) fn new(plan: &Plan<'a>, votes: &mut [Reader<'v>], own: &Partition) -> Option<Self> {
        let (now, mut fetched) = (own.date_now(), Vec::new());
        let mut earliest = now;
        for key in plan.fetched.keys() {
            let vote = &mut votes[plan.part_of(key)];
            let (date, image) = (vote.varint()?, vote.bytes()?);
            let shift =
                if date.abs_diff(now) > STEP_MS { now.wrapping_sub(date) as i64 } else { 0 };
            // Every key must be as alive here as it was in its vote.
            earliest = earliest.min(date.saturating_add_signed(shift));
            fetched.push((*key, shift, image, SplitImage::of(image)));
        }
        let mut values = fetched.iter().filter_map(|it| it.3);
        let hashes = values.clone().filter(|it| it.is_hash);
        if hashes.map(|hash| hash.count).sum::<usize>() > plan.sizes.fetched_fields {
            return None;
        }
        let mut scratch = Partition::scratch(own.descriptor.seed, earliest);
        scratch.record_events_like(own);
        // A shift changes the deadlines of fields.
        let has_shift = fetched.iter().any(|it| it.1 != 0);
        let must_store = values.any(|it| {
            it.first_expiry.is_some() && has_shift || it.count > plan.sizes.fetched_fields
        });
        let may_omit = plan.options.is_large && !must_store && ignores_fields(plan);
        let mut omitted_fields = BTreeMap::new();
        let originals = fetched.into_iter().map(|(key, shift, image, split)| {
            if let Some(split) = split.filter(|_| may_omit) {
                scratch.store_part(key, split.header, shift, split.count as u64);
                let head = scratch.live_record(key).and_then(|record| record.head());
                omitted_fields.extend(head.map(|head| (head.hash, split.fields)));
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

    /// Returns the keys to store, with the images for their owners. An image is in two parts, of
    /// which the second is borrowed from a vote.
    pub(super) fn changes(&mut self) -> impl Iterator<Item = (&'a [u8], Vec<u8>, &'v [u8])> {
        let (written, scratch) = (self.scratch.table.end_journal(), &self.scratch);
        let omitted_fields = &self.omitted_fields;
        self.originals.iter().filter_map(move |Original { key, shift, image }| {
            if image.is_none() && !written.contains(key) {
                return None;
            }
            let new = scratch.image(key, scratch.clock.now, -shift, usize::MAX)?;
            let head = scratch.live_record(key).and_then(|record| record.head());
            // A new ID is that of a copy, whose source is the only value.
            let fields =
                head.and_then(|it| omitted_fields.get(&it.hash).or(omitted_fields.values().next()));
            let is_changed = written.contains(key) || Some(&new) != image.as_ref();
            is_changed.then_some((*key, new, fields.copied().unwrap_or_default()))
        })
    }
}

#[cfg(test)]
mod tests {
    use engine::GroupId;

    use super::*;
    use crate::kv::format::codec::{put_bytes, put_varint};
    use crate::kv::format::entry::{HashSet, Life, hash_set, hash_set_for};
    use crate::kv::partition::rename::large_copy;
    use crate::kv::partition::types::Operation;
    use crate::slots::slot_of;

    #[test]
    fn the_coordinator_passes_on_the_fields_of_a_renamed_or_copied_hash() {
        let pairs = ["f", "1", "g", "2", "e", "3"].into_iter().map(str::as_bytes);
        assert_passed_on(&hash_set(1, b"a", pairs.clone(), HashSet::Status));
        assert_passed_on(&hash_set_for(1, b"a", pairs, Life::In(100), None));
    }

    #[test]
    fn the_coordinator_passes_on_the_pages_of_a_collection() {
        // The first word is the key.
        let words = vec![&b"a"[..]; 10_000];
        assert_passed_on(&Operation::encode_named("rpush", &words));
    }

    /// `write` creates the key `a`.
    fn assert_passed_on(write: &[u8]) {
        let (key, to, mut owner) = (&b"a"[..], &b"b"[..], Partition::scratch(1, 1));
        owner.write_speculatively(write, &mut Vec::new());
        assert_ne!(owner.fields.table.len(), 0);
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
            let images = fetched.changes().map(|(key, start, fields)| {
                assert_eq!(vote.as_ptr_range().contains(&fields.as_ptr()), key == to);
                (key, [&start[..], fields].concat())
            });
            assert_eq!(Vec::from_iter(images), expected);
        }
    }
}
