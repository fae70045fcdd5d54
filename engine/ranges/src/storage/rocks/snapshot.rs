//! Reads from a snapshot of RocksDB.

use std::sync::Arc;
use std::{io, iter};

use rocksdb::{ReadOptions, Snapshot as RocksSnapshot};
use self_cell::self_cell;

use super::database::Database;
use crate::spans::Order;
use crate::storage::{Pairs, Snapshot};

self_cell!(
    /// A snapshot together with the database that it borrows.
    pub(super) struct Pinned {
        owner: Arc<Database>,
        #[covariant]
        dependent: RocksSnapshot,
    }
);

impl Snapshot for Pinned {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let value = self.borrow_dependent().get_opt(key, read_options());
        value.map_err(|error| self.borrow_owner().read_error(error))
    }

    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        self.pairs(Order::Ascending, start, end)
    }

    fn range_reverse(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        self.pairs(Order::Descending, start, end)
    }
}

impl Pinned {
    fn pairs(&self, order: Order, start: &[u8], end: &[u8]) -> Pairs<'_> {
        let mut options = read_options();
        options.set_iterate_lower_bound(start);
        options.set_iterate_upper_bound(end);
        let mut cursor = Some(self.borrow_dependent().raw_iterator_opt(options));
        let mut has_begun = false;
        // The cursor moves only when a pair is asked for, because it may pass many tombstones.
        Box::new(iter::from_fn(move || {
            let open = cursor.as_mut()?;
            match (order, std::mem::replace(&mut has_begun, true)) {
                (Order::Ascending, false) => open.seek_to_first(),
                (Order::Ascending, true) => open.next(),
                (Order::Descending, false) => open.seek_to_last(),
                (Order::Descending, true) => open.prev(),
            }
            if let Some((key, value)) = open.item() {
                return Some(Ok((key.to_vec(), value.to_vec())));
            }
            let error = cursor.take()?.status().err()?;
            Some(Err(self.borrow_owner().read_error(error)))
        }))
    }
}

fn read_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_verify_checksums(true);
    options
}
