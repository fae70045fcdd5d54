//! The results of the keyspace commands of a request that this node evaluates.
//!
//! A script cannot wait for other groups. So a call without a result is noted, the job fetches the
//! result, and the request is run again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::database::Database;
use crate::kv::Query;
use crate::kv::query::Only;
use crate::slots::{SlotRange, SlotSet};

/// A page looks at no fewer keys, because each takes a round trip.
const COUNT_MIN: u64 = 100;
/// How many listed keys are copied before a script uses them, by the runs that have lacked one.
const PREFETCHED_KEYS: [usize; 4] = [0, 0, 1024, usize::MAX];

/// A call that reads the keyspace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Listing {
    kind: Kind,
    /// The first and the last slot of each range.
    slots: Vec<(u16, u16)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Keys {
        pattern: Vec<u8>,
        limit: usize,
    },
    /// `query` is a [`Query::Scan`] from the beginning, without a timestamp.
    Page {
        query: Bytes,
        cursor: u64,
    },
    Size(Database),
    /// One key of each group, from this place on.
    Random(Database, u64),
}

impl Listing {
    pub(super) fn new(kind: Kind, slots: &SlotSet) -> Self {
        Self { kind, slots: slots.ranges().iter().map(|it| (it.first, it.last)).collect() }
    }

    pub(super) fn keys(pattern: &[u8], limit: usize, slots: &SlotSet) -> Self {
        Self::new(Kind::Keys { pattern: pattern.to_vec(), limit }, slots)
    }

    pub(super) fn page(cursor: u64, count: u64, only: Only, pattern: &[u8], of: &SlotSet) -> Self {
        let query = Query::Scan { from: 0, count: count.max(COUNT_MIN), only, pattern }.encode(0);
        Self::new(Kind::Page { query, cursor }, of)
    }

    pub(super) fn kind(&self) -> &Kind {
        &self.kind
    }

    pub(super) fn slots(&self) -> SlotSet {
        self.slots.iter().map(|&(first, last)| SlotRange { first, last }).collect()
    }

    /// The same scan at another cursor.
    fn at(&self, next: u64) -> Self {
        let mut listing = self.clone();
        if let Kind::Page { cursor, .. } = &mut listing.kind {
            *cursor = next;
        }
        listing
    }

    /// The database of the names in its result, if it is a KEYS or a SCAN.
    fn database(&self) -> Option<Database> {
        match &self.kind {
            Kind::Keys { pattern, .. } => Some(Database::split(pattern).0),
            Kind::Page { query, .. } => match Query::decode(query)? {
                (_, Query::Scan { pattern, .. }) => Some(Database::split(pattern).0),
                _ => None,
            },
            Kind::Size(_) | Kind::Random(..) => None,
        }
    }

    fn bytes(&self) -> usize {
        let own = match &self.kind {
            Kind::Keys { pattern, .. } => pattern.len(),
            Kind::Page { query, .. } => query.len(),
            Kind::Size(_) | Kind::Random(..) => 0,
        };
        size_of::<Self>() + size_of_val(&self.slots[..]) + own
    }
}

/// The result of a call.
#[derive(Clone, Debug, Default)]
pub(super) struct Listed {
    pub(super) keys: Vec<Vec<u8>>,
    /// 0 after the last page.
    pub(super) next_cursor: u64,
    pub(super) size: u64,
}

#[derive(Debug, Default)]
pub(super) struct Listings {
    /// Each with the error answer if it has failed.
    results: BTreeMap<Listing, Result<Listed, Bytes>>,
    missing: BTreeSet<Listing>,
    /// How many more pages may be fetched before the script asks for them.
    pages_ahead: usize,
    /// The index into [`PREFETCHED_KEYS`].
    misses: usize,
    has_stopped_prefetching: bool,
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
        self.bytes += listing.bytes();
        if let Ok(Listed { keys, next_cursor, .. }) = &result {
            self.bytes += keys.iter().map(|key| size_of_val(key) + key.len()).sum::<usize>();
            let next = listing.at(*next_cursor);
            if *next_cursor != 0 && self.pages_ahead > 0 && !self.results.contains_key(&next) {
                self.pages_ahead -= 1;
                self.missing.insert(next);
            }
        }
        self.results.insert(listing, result);
    }

    /// Adds listed keys to the `used` ones of a run that had the `copied` ones, up to `limit` in
    /// all. A script that fails at each missing key would otherwise find only one with each run.
    pub(super) fn prefetch(&mut self, used: &mut Vec<Vec<u8>>, copied: &[Vec<u8>], limit: usize) {
        if self.results.is_empty() || self.has_stopped_prefetching {
            return;
        }
        let results = self
            .results
            .iter()
            .filter_map(|(call, result)| call.database().zip(result.as_ref().ok()));
        let listed = Vec::from_iter(results.flat_map(|(database, listed)| {
            listed.keys.iter().map(move |name| database.qualify(name))
        }));
        let [mut known, copied] =
            [&used[..], copied].map(|keys| BTreeSet::from_iter(keys.iter().map(Vec::as_slice)));
        if listed.iter().any(|key| known.contains(&key[..]) && !copied.contains(&key[..])) {
            self.misses = (self.misses + 1).min(PREFETCHED_KEYS.len() - 1);
        }
        let count = PREFETCHED_KEYS[self.misses].min(limit.saturating_sub(used.len()));
        let unused = listed.iter().filter(|key| known.insert(&key[..])).take(count);
        used.append(&mut unused.map(|key| key.to_vec()).collect());
    }

    /// Call it if a read was too large. Returns whether prefetched keys may be the cause.
    pub(super) fn stop_prefetching(&mut self) -> bool {
        let is_active = PREFETCHED_KEYS[std::mem::take(&mut self.misses)] > 0;
        self.has_stopped_prefetching |= is_active;
        is_active
    }

    /// The approximate memory of the results.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}
