//! Reads the items of one replica, including changes that are not in the database yet.

use std::io;

use crate::changes::Changes;
use crate::keys::{Layout, PREFIX_BYTES, Space};
use crate::spans::{Order, Span};
use crate::storage::{Pair, Snapshot};

static NO_CHANGES: Changes = Changes::None;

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

    #[inline]
    pub(crate) fn get(self, space: Space, path: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
        let key = self.layout.to_database_key(space, path);
        match self.staged.get(&key) {
            Some(value) => Ok(value.map(<[u8]>::to_vec)),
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
        self.range_in(Order::Ascending, space, start, end)
    }

    pub(crate) fn range_in(
        self,
        order: Order,
        space: Space,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = io::Result<Pair>> + use<'a> {
        let intervals = order.arrange(self.layout.intervals(space, start, end).into_iter());
        let read = move |(start, end): Span| match order {
            Order::Ascending => self.snapshot.range(&start, &end),
            Order::Descending => self.snapshot.range_reverse(&start, &end),
        };
        intervals.flat_map(move |span| self.staged.range(order, span, read)).map(|pair| {
            let (mut key, value) = pair?;
            key.drain(..PREFIX_BYTES.min(key.len()));
            Ok((key, value))
        })
    }
}
