//! Changes that are not in the database yet.

use std::collections::BTreeSet;
use std::io;
use std::sync::OnceLock;

use foldhash::fast::RandomState;
use indexmap::IndexMap;

use crate::spans::{Order, Span, Spans};
use crate::storage::{Change, Pair, Pairs, Snapshot};

/// A second change is usually one of many.
const FIRST_CAPACITY: usize = 28;

/// The deletion of some spans of keys, followed by changes of single keys.
#[derive(Clone, Default)]
pub(crate) enum Changes {
    #[default]
    None,
    /// The usual result of a command, which needs no allocation.
    One(Change),
    Many(Box<Many>),
}

#[derive(Clone, Default)]
pub(crate) struct Many {
    cleared: Spans,
    /// `None` is a deletion. Their order does not depend on the hashes.
    values: IndexMap<Vec<u8>, Option<Vec<u8>>, RandomState>,
    /// The keys of `values`, once something has needed them in order.
    sorted: OnceLock<BTreeSet<Vec<u8>>>,
}

static NO_SPANS: Spans = Spans::new();

impl Changes {
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::None => true,
            Self::One(_) => false,
            Self::Many(many) => many.cleared.is_empty() && many.values.is_empty(),
        }
    }

    #[inline]
    pub(crate) fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        match self {
            Self::None => *self = Self::One((key, value)),
            Self::One((only, old)) if *only == key => *old = value,
            Self::One(_) | Self::Many(_) => self.many().set(key, value),
        }
    }

    pub(crate) fn clear(&mut self, (start, end): Span) {
        let many = self.many();
        many.sorted();
        let Some(sorted) = many.sorted.get_mut() else { unreachable!("it has just been built") };
        while let Some(key) = sorted.range::<Vec<u8>, _>(&start..).next().filter(|it| **it < end) {
            let Some((key, _)) = many.values.swap_remove_entry(key) else {
                unreachable!("both have the same keys");
            };
            sorted.remove(&key);
        }
        many.cleared.insert((start, end));
    }

    /// Adds the changes that follow these.
    pub(crate) fn extend(&mut self, later: Self) {
        if self.is_empty() {
            *self = later;
            return;
        }
        let (cleared, values) = later.into_parts();
        cleared.into_iter().for_each(|span| self.clear(span));
        values.into_iter().for_each(|(key, value)| self.set(key, value));
    }

    /// Returns the cleared spans, in ascending order.
    pub(crate) fn cleared(&self) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
        match self {
            Self::Many(many) => many.cleared.iter(),
            Self::None | Self::One(_) => NO_SPANS.iter(),
        }
    }

    /// Returns the changes of single keys.
    pub(crate) fn values(&self) -> impl Iterator<Item = (&Vec<u8>, &Option<Vec<u8>>)> {
        let (one, many) = match self {
            Self::None => (None, None),
            Self::One((key, value)) => (Some((key, value)), None),
            Self::Many(many) => (None, Some(&many.values)),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// Returns `snapshot` as it is after the changes.
    pub(crate) fn over<'a>(&'a self, snapshot: &'a dyn Snapshot) -> impl Snapshot + 'a {
        Overlaid { changes: self, snapshot }
    }

    /// Returns the new value of a key, if it has changed.
    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        match self {
            Self::None => None,
            Self::One((only, value)) => (only == key).then_some(value.as_deref()),
            Self::Many(many) => match many.values.get(key) {
                Some(value) => Some(value.as_deref()),
                None => (!many.cleared.is_empty() && many.cleared.contains(key)).then_some(None),
            },
        }
    }

    /// Returns the pairs of a span as they are after the changes. `read` returns the older ones,
    /// in the same order.
    pub(crate) fn range<I: Iterator<Item = io::Result<Pair>>, F: FnMut(Span) -> I>(
        &self,
        order: Order,
        (start, end): Span,
        read: F,
    ) -> impl Iterator<Item = io::Result<Pair>> + use<'_, I, F> {
        let (one, many) = match self {
            Self::One((key, value)) if (&start..&end).contains(&key) => (Some((key, value)), None),
            Self::None | Self::One(_) => (None, None),
            Self::Many(many) => (None, Some(&**many)),
        };
        let of_many = many.map(|many| {
            many.sorted().range::<Vec<u8>, _>(&start..&end).map(|key| (key, &many.values[key]))
        });
        let changes = one.into_iter().chain(of_many.into_iter().flatten());
        let cleared = many.map_or(&NO_SPANS, |many| &many.cleared);
        let stored = order.arrange(cleared.gaps((start, end))).flat_map(read);
        overlay(order, stored, order.arrange(changes))
    }

    /// Returns the cleared spans in ascending order, and the other changes in any order.
    pub(crate) fn into_parts(self) -> (Vec<Span>, Vec<Change>) {
        match self {
            Self::None => (Vec::new(), Vec::new()),
            Self::One(change) => (Vec::new(), vec![change]),
            Self::Many(many) => {
                (many.cleared.into_iter().collect(), many.values.into_iter().collect())
            }
        }
    }

    #[inline]
    fn many(&mut self) -> &mut Many {
        if !matches!(self, Self::Many(_)) {
            self.grow();
        }
        let Self::Many(many) = self else { unreachable!("it has grown") };
        many
    }

    fn grow(&mut self) {
        let mut many = Box::<Many>::default();
        many.values.reserve(FIRST_CAPACITY);
        if let Self::One((key, value)) = std::mem::take(self) {
            many.set(key, value);
        }
        *self = Self::Many(many);
    }
}

impl Many {
    fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        if let Some(sorted) = self.sorted.get_mut() {
            sorted.insert(key.clone());
        }
        self.values.insert(key, value);
    }

    fn sorted(&self) -> &BTreeSet<Vec<u8>> {
        self.sorted.get_or_init(|| self.values.keys().cloned().collect())
    }
}

struct Overlaid<'a> {
    changes: &'a Changes,
    snapshot: &'a dyn Snapshot,
}

impl Snapshot for Overlaid<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match self.changes.get(key) {
            Some(value) => Ok(value.map(<[u8]>::to_vec)),
            None => self.snapshot.get(key),
        }
    }

    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        let read = |(start, end): Span| self.snapshot.range(&start, &end);
        Box::new(self.changes.range(Order::Ascending, (start.to_vec(), end.to_vec()), read))
    }

    fn range_reverse(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        let read = |(start, end): Span| self.snapshot.range_reverse(&start, &end);
        Box::new(self.changes.range(Order::Descending, (start.to_vec(), end.to_vec()), read))
    }
}

/// Returns the `stored` pairs as they are after `changes`. Both are in `order`.
fn overlay<'a>(
    order: Order,
    stored: impl Iterator<Item = io::Result<Pair>>,
    changes: impl Iterator<Item = (&'a Vec<u8>, &'a Option<Vec<u8>>)>,
) -> impl Iterator<Item = io::Result<Pair>> {
    let (mut stored, mut changes) = (stored.peekable(), changes.peekable());
    std::iter::from_fn(move || {
        loop {
            let change = changes.next_if(|(key, _)| match stored.peek() {
                Some(Ok((next, _))) if order == Order::Ascending => *key <= next,
                Some(Ok((next, _))) => *key >= next,
                Some(Err(_)) => false,
                None => true,
            });
            let Some((key, value)) = change else { return stored.next() };
            stored.next_if(|pair| pair.as_ref().is_ok_and(|(replaced, _)| replaced == key));
            if let Some(value) = value {
                return Some(Ok((key.clone(), value.clone())));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use test_support::settings::{Rng, seeds};

    use super::*;

    #[test]
    fn changes_agree_with_an_ordered_map() {
        for seed in seeds(300) {
            let stored = BTreeMap::from_iter((0..16).step_by(2).map(|it| (vec![it], vec![])));
            let (mut rng, mut changes, mut model) = (Rng::new(seed), Changes::None, stored.clone());
            for step in 0..rng.below(20) as u8 {
                let (start, value) = (vec![rng.below(16) as u8], vec![step]);
                let end = vec![start[0] + 1 + rng.below(8) as u8];
                match rng.below(6) {
                    0 => {
                        model.retain(|key, _| !(&start..&end).contains(&key));
                        changes.clear((start, end));
                    }
                    1 => {
                        let order = [Order::Ascending, Order::Descending][rng.below(2) as usize];
                        let read =
                            |(start, end)| order.arrange(stored.range::<Vec<u8>, _>(start..end));
                        let read = |span| read(span).map(|(k, v)| Ok((k.clone(), v.clone())));
                        let found = changes.range(order, (start.clone(), end.clone()), read);
                        let expected = model.range(start..end).map(|(k, v)| (k.clone(), v.clone()));
                        assert!(
                            found.map(Result::unwrap).eq(order.arrange(expected)),
                            "seed {seed}"
                        );
                    }
                    2 => _ = (model.remove(&start), changes.set(start, None)),
                    _ => {
                        _ = (
                            model.insert(start.clone(), value.clone()),
                            changes.set(start, Some(value)),
                        )
                    }
                }
            }
            for key in (0..16).map(|it| vec![it]) {
                let found = changes.get(&key).unwrap_or(stored.get(&key).map(Vec::as_slice));
                assert_eq!(found, model.get(&key).map(Vec::as_slice), "seed {seed}");
            }
        }
    }
}
