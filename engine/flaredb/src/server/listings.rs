//! The results of the KEYS and SCAN calls of a request with scripts.
//!
//! A script cannot wait for other groups. So a call without a result is noted, the job fetches the
//! result, and the request is run again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::kv::Query;
use crate::kv::query::Only;

/// A page looks at no fewer keys, because each takes a round trip.
const COUNT_MIN: u64 = 100;

/// A KEYS call, or a SCAN call with its cursor.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Listing {
    /// A [`Query::Scan`] from the beginning, without a timestamp.
    query: Bytes,
    cursor: Option<u64>,
}

impl Listing {
    pub(super) fn keys(pattern: &[u8]) -> Self {
        let query = Query::Scan { from: 0, count: u64::MAX, only: Only::All, pattern }.encode(0);
        Self { query, cursor: None }
    }

    pub(super) fn page(cursor: u64, count: u64, only: Only, pattern: &[u8]) -> Self {
        let query = Query::Scan { from: 0, count: count.max(COUNT_MIN), only, pattern }.encode(0);
        Self { query, cursor: Some(cursor) }
    }

    pub(super) fn cursor(&self) -> Option<u64> {
        self.cursor
    }

    /// The count, the filter and the pattern.
    pub(super) fn options(&self) -> (u64, Only, &[u8]) {
        match Query::decode(&self.query) {
            Some((_, Query::Scan { count, only, pattern, .. })) => (count, only, pattern),
            _ => unreachable!("a listing has a scan"),
        }
    }

    /// The same scan at another cursor.
    pub(super) fn at(&self, cursor: u64) -> Self {
        Self { query: self.query.clone(), cursor: Some(cursor) }
    }
}

/// The result of a call.
#[derive(Clone, Debug, Default)]
pub(super) struct Listed {
    pub(super) keys: Vec<Vec<u8>>,
    /// 0 after the last page.
    pub(super) next_cursor: u64,
}

#[derive(Debug, Default)]
pub(super) struct Listings {
    /// Each with the error answer if it has failed.
    results: BTreeMap<Listing, Result<Listed, Bytes>>,
    missing: BTreeSet<Listing>,
    /// How many more pages may be fetched before the script asks for them.
    pages_ahead: usize,
    bytes: usize,
}

impl Listings {
    /// Returns the result of a call, or notes that it is missing.
    pub(super) fn get(&mut self, listing: &Listing) -> Option<Result<Listed, Bytes>> {
        let result = self.results.get(listing).cloned();
        if result.is_none() {
            self.missing.insert(listing.clone());
            // A script that follows the cursor to its end doubles its pages with each run.
            self.pages_ahead = self.results.len();
        }
        result
    }

    /// Returns the next result to fetch.
    pub(super) fn next_missing(&self) -> Option<Listing> {
        self.missing.first().cloned()
    }

    pub(super) fn insert(&mut self, listing: Listing, result: Result<Listed, Bytes>) {
        self.missing.remove(&listing);
        self.bytes += listing.query.len();
        if let Ok(Listed { keys, next_cursor }) = &result {
            self.bytes += keys.iter().map(|key| size_of_val(key) + key.len()).sum::<usize>();
            let next = listing.at(*next_cursor);
            if *next_cursor != 0 && self.pages_ahead > 0 && !self.results.contains_key(&next) {
                self.pages_ahead -= 1;
                self.missing.insert(next);
            }
        }
        self.results.insert(listing, result);
    }

    /// The approximate memory of the results.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}
