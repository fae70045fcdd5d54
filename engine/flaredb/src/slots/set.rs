//! Sets of slots.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{SLOTS, SlotRange};

/// A set of slots, stored as ascending ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<SlotRange>")]
pub struct SlotSet(Vec<SlotRange>);

impl SlotSet {
    /// The set of all slots.
    pub(crate) fn all() -> Self {
        SlotRange::ALL.into()
    }

    /// Returns the ranges in ascending order.
    #[must_use]
    pub fn ranges(&self) -> &[SlotRange] {
        &self.0
    }

    /// Returns whether the set has no slots.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of slots.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(|range| range.len()).sum()
    }

    /// Returns the lowest slot.
    #[must_use]
    pub fn first(&self) -> Option<u16> {
        self.0.first().map(|range| range.first)
    }

    /// Returns whether the set contains `slot`.
    #[must_use]
    pub fn contains(&self, slot: u16) -> bool {
        self.range_from(slot).is_some_and(|range| range.first == slot)
    }

    /// Returns the slots that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let overlaps = self.0.iter().flat_map(|a| {
            let rest = &other.0[other.0.partition_point(|b| b.last < a.first)..];
            rest.iter().map_while(|b| a.overlap(*b))
        });
        Self(overlaps.collect())
    }

    /// Returns the slots that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        let starts = [0].into_iter().chain(other.0.iter().map(|range| range.last + 1));
        let ends = other.0.iter().map(|range| range.first).chain([SLOTS]);
        let gaps = starts.zip(ends).filter(|(start, end)| start < end);
        self.intersection(&gaps.map(|(first, end)| SlotRange { first, last: end - 1 }).collect())
    }

    /// Returns the slots that are in either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.0.iter().chain(&other.0).copied().collect()
    }

    /// The first run of consecutive slots at or after `slot`.
    pub(crate) fn range_from(&self, slot: u16) -> Option<SlotRange> {
        let range = self.0.get(self.0.partition_point(|range| range.last < slot))?;
        Some(SlotRange { first: range.first.max(slot), last: range.last })
    }

    /// The smallest range that contains the set.
    pub(crate) fn bounds(&self) -> Option<SlotRange> {
        Some(SlotRange { first: self.first()?, last: self.0.last()?.last })
    }

    pub(crate) fn union_of<'a>(sets: impl Iterator<Item = &'a Self>) -> Self {
        sets.flat_map(Self::ranges).copied().collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u16> {
        self.0.iter().flat_map(|range| range.first..=range.last)
    }
}

impl From<SlotRange> for SlotSet {
    fn from(range: SlotRange) -> Self {
        Self::from_iter([range])
    }
}

/// Collects ranges in any order. Invalid ranges are left out.
impl FromIterator<SlotRange> for SlotSet {
    fn from_iter<I: IntoIterator<Item = SlotRange>>(ranges: I) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().filter(|range| range.is_valid()).collect();
        ranges.sort_unstable_by_key(|range| range.first);
        ranges.dedup_by(|next, kept| {
            let joins = next.first <= kept.last + 1;
            if joins {
                kept.last = kept.last.max(next.last);
            }
            joins
        });
        Self(ranges)
    }
}

impl TryFrom<Vec<SlotRange>> for SlotSet {
    type Error = &'static str;

    fn try_from(ranges: Vec<SlotRange>) -> Result<Self, Self::Error> {
        let is_valid = ranges.iter().all(|range| range.is_valid());
        is_valid.then(|| ranges.into_iter().collect()).ok_or("invalid slot range")
    }
}

/// Formats the set like `0-99,200`.
impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |range: &SlotRange| match range.len() {
            1 => range.first.to_string(),
            _ => format!("{}-{}", range.first, range.last),
        };
        f.pad(&self.0.iter().map(text).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Sets near both ends of the slot space.
    fn sets() -> impl Strategy<Value = SlotSet> {
        let range = (prop_oneof![0..30u16, SLOTS - 30..SLOTS], 0..8u16)
            .prop_map(|(first, more)| SlotRange { first, last: (first + more).min(SLOTS - 1) });
        prop::collection::vec(range, 0..6).prop_map(SlotSet::from_iter)
    }

    proptest! {
        #[test]
        fn operations_agree_with_a_set_of_numbers(a in sets(), b in sets()) {
            let [x, y] = [&a, &b].map(|set| set.iter().collect::<BTreeSet<_>>());
            let set = |slots: BTreeSet<u16>| {
                SlotSet::from_iter(slots.into_iter().map(|s| SlotRange { first: s, last: s }))
            };
            prop_assert_eq!(a.intersection(&b), set(&x & &y));
            prop_assert_eq!(a.difference(&b), set(&x - &y));
            prop_assert_eq!(a.union(&b), set(&x | &y));
            prop_assert_eq!(a.len(), x.len());
            prop_assert!((0..40).all(|slot| a.contains(slot) == x.contains(&slot)));
        }
    }

    #[test]
    fn json_is_validated() {
        let parse = |text| serde_json::from_str::<SlotSet>(text).map(|set| set.to_string()).ok();
        let unsorted = r#"[{"first":7,"last":7},{"first":0,"last":3}]"#;
        assert_eq!(parse(unsorted).as_deref(), Some("0-3,7"));
        assert_eq!(parse(r#"[{"first":3,"last":2}]"#), None);
        assert_eq!(parse(r#"[{"first":3,"last":16384}]"#), None);
    }
}
