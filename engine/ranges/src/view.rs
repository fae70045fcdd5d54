//! Reads the items of one replica, including changes that are not in the database yet.

use std::collections::BTreeMap;
use std::io;

use crate::keys::{Layout, PREFIX_BYTES, Space};
use crate::spans::{Span, Spans};
use crate::storage::{Change, Pair, Snapshot};

/// The deletion of some spans of keys, followed by changes of single keys.
#[derive(Default)]
pub(crate) struct Changes {
    cleared: Spans,
    /// `None` is a deletion.
    values: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

static NO_CHANGES: Changes = Changes { cleared: Spans::new(), values: BTreeMap::new() };

impl Changes {
    pub(crate) fn is_empty(&self) -> bool {
        self.cleared.is_empty() && self.values.is_empty()
    }

    pub(crate) fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.values.insert(key, value);
    }

    pub(crate) fn clear(&mut self, (start, end): Span) {
        while let Some((key, _)) =
            self.values.range(start.clone()..).next().filter(|it| *it.0 < end)
        {
            self.values.remove(&key.clone());
        }
        self.cleared.insert((start, end));
    }

    /// Returns the new value of a key, if it has changed.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Vec<u8>>> {
        self.values.get(key).cloned().or_else(|| self.cleared.contains(key).then_some(None))
    }

    /// Returns the pairs of a span as they are after the changes. `read` returns the older ones.
    pub(crate) fn range<I: Iterator<Item = io::Result<Pair>>, F: FnMut(Span) -> I>(
        &self,
        (start, end): Span,
        read: F,
    ) -> impl Iterator<Item = io::Result<Pair>> + use<'_, I, F> {
        let changes = self.values.range::<Vec<u8>, _>(&start..&end);
        overlay(self.cleared.gaps((start, end)).flat_map(read), changes)
    }

    pub(crate) fn into_parts(self) -> (impl Iterator<Item = Span>, impl Iterator<Item = Change>) {
        (self.cleared.into_iter(), self.values.into_iter())
    }
}

#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    snapshot: &'a dyn Snapshot,
    layout: &'a Layout,
    /// By database key.
    staged: &'a Changes,
}

impl<'a> View<'a> {
    pub(crate) fn new(snapshot: &'a dyn Snapshot, layout: &'a Layout) -> Self {
        Self { snapshot, layout, staged: &NO_CHANGES }
    }

    pub(crate) fn with_changes(self, staged: &'a Changes) -> Self {
        Self { staged, ..self }
    }

    pub(crate) fn get(self, space: Space, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let key = self.layout.database_key(space, path);
        self.staged.get(&key).map_or_else(|| self.snapshot.get(&key), Ok)
    }

    /// Returns the paths and values of the replica's items from `start` to `end`. The database is
    /// first used for the first item.
    pub(crate) fn range(
        self,
        space: Space,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = io::Result<Pair>> + use<'a> {
        let intervals = self.layout.intervals(space, start, end).into_iter();
        let read = move |(start, end): Span| self.snapshot.range(&start, &end);
        intervals.flat_map(move |span| self.staged.range(span, read)).map(|pair| {
            let (mut key, value) = pair?;
            key.drain(..PREFIX_BYTES.min(key.len()));
            Ok((key, value))
        })
    }
}

/// Returns the `stored` pairs as they are after `changes`. Both are in ascending order.
fn overlay<'a>(
    stored: impl Iterator<Item = io::Result<Pair>>,
    changes: impl Iterator<Item = (&'a Vec<u8>, &'a Option<Vec<u8>>)>,
) -> impl Iterator<Item = io::Result<Pair>> {
    let (mut stored, mut changes) = (stored.peekable(), changes.peekable());
    std::iter::from_fn(move || {
        loop {
            let change = changes.next_if(|(key, _)| match stored.peek() {
                Some(Ok((next, _))) => *key <= next,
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
