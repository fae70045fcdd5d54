//! Reads the items of one replica, including changes that are not in the database yet.

use std::collections::BTreeMap;
use std::io;

use crate::keys::{Layout, PREFIX_BYTES, Space};
use crate::storage::{Pair, Snapshot};

/// New values by key. `None` is a deletion.
pub(crate) type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

static NO_CHANGES: Changes = Changes::new();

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
        match self.staged.get(&key) {
            Some(value) => Ok(value.clone()),
            None => self.snapshot.get(&key),
        }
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
        let pairs = intervals.flat_map(move |(start, end)| {
            overlay(self.snapshot.range(&start, &end), self.staged.range(start..end))
        });
        pairs.map(|pair| {
            let (mut key, value) = pair?;
            key.drain(..PREFIX_BYTES);
            Ok((key, value))
        })
    }
}

/// Returns the `stored` pairs as they are after `changes`. Both are in ascending order.
pub(crate) fn overlay<'a>(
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
