//! Sets of intervals of byte strings.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// The keys from the first up to but excluding the second.
pub(crate) type Span = (Vec<u8>, Vec<u8>);

/// The direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Ascending,
    Descending,
}

impl Order {
    pub(crate) fn reversed(self) -> Self {
        match self {
            Self::Ascending => Self::Descending,
            Self::Descending => Self::Ascending,
        }
    }

    /// Returns ascending items in this order.
    pub(crate) fn arrange<I: DoubleEndedIterator>(
        self,
        mut items: I,
    ) -> impl Iterator<Item = I::Item> {
        std::iter::from_fn(move || match self {
            Self::Ascending => items.next(),
            Self::Descending => items.next_back(),
        })
    }
}

/// A union of spans.
#[derive(Clone, Debug, Default)]
pub(crate) struct Spans {
    /// The end of each span by its start. They neither overlap nor touch.
    ends: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Spans {
    pub(crate) const fn new() -> Self {
        Self { ends: BTreeMap::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub(crate) fn insert(&mut self, (mut start, mut end): Span) {
        if start >= end {
            return;
        }
        while let Some((first, _)) = self.last_from(&end).filter(|(_, last)| **last >= start) {
            let Some((first, last)) = self.ends.remove_entry(&first.clone()) else { break };
            (start, end) = (start.min(first), end.max(last));
        }
        self.ends.insert(start, end);
    }

    pub(crate) fn iter(&self) -> std::collections::btree_map::Iter<'_, Vec<u8>, Vec<u8>> {
        self.ends.iter()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.last_from(key).is_some_and(|(_, end)| *key < end[..])
    }

    /// Returns the parts of a span that lie outside this set, in ascending order.
    pub(crate) fn gaps(
        &self,
        (mut start, end): Span,
    ) -> impl DoubleEndedIterator<Item = Span> + use<> {
        let mut gaps = Vec::new();
        if let Some((_, last)) = self.last_from(&start).filter(|(_, last)| **last > start) {
            start.clone_from(last);
        }
        for (first, last) in self.ends.range::<[u8], _>((Excluded(&start[..]), Unbounded)) {
            if *first >= end {
                break;
            }
            gaps.push((std::mem::replace(&mut start, last.clone()), first.clone()));
        }
        gaps.into_iter().chain((start < end).then_some((start, end)))
    }

    /// Returns the last span that starts at or below `key`.
    fn last_from(&self, key: &[u8]) -> Option<(&Vec<u8>, &Vec<u8>)> {
        self.ends.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }
}

impl FromIterator<Span> for Spans {
    fn from_iter<I: IntoIterator<Item = Span>>(spans: I) -> Self {
        let mut union = Self::new();
        spans.into_iter().for_each(|span| union.insert(span));
        union
    }
}

impl IntoIterator for Spans {
    type Item = Span;
    type IntoIter = std::collections::btree_map::IntoIter<Vec<u8>, Vec<u8>>;

    fn into_iter(self) -> Self::IntoIter {
        self.ends.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_agrees_with_the_spans_that_form_it() {
        let all = Vec::from_iter((0..6).flat_map(|start| (0..6).map(move |end| start..end)));
        let span = |keys: &std::ops::Range<u8>| (vec![keys.start], vec![keys.end]);
        for (a, b) in all.iter().flat_map(|a| all.iter().map(move |b| (a, b))) {
            let set = Spans::from_iter([span(a), span(b), span(&(2..3))]);
            let is_in = |key: &u8| a.contains(key) || b.contains(key) || *key == 2;
            assert!((0..6).all(|key| set.contains(&[key]) == is_in(&key)), "{set:?}");
            for keys in &all {
                let gaps = Vec::from_iter(set.gaps(span(keys)));
                assert!(gaps.iter().all(|(start, end)| start < end), "{gaps:?}");
                let outside = gaps.iter().flat_map(|(start, end)| start[0]..end[0]);
                assert!(outside.eq(keys.clone().filter(|key| !is_in(key))), "{set:?} {keys:?}");
            }
        }
    }
}
