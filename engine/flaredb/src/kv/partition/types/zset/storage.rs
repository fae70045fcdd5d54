//! The two encodings of a sorted set, and the conversion between them.
//!
//! A small sorted set is [`packed`], with its [entries](small) in the order of (score, member).
//!
//! A large one has two trees. The [index](Index) maps each member to its ordered score. The order
//! tree has its root in page 2, and its entries are the ordered score followed by the member.

use std::ops::Range;

use super::score;
use super::small::{self, entries};
use crate::kv::partition::types::set::batch::Batch;
use crate::kv::partition::types::set::index::{Entry, Index};
use crate::kv::partition::types::set::member::{Iter, Member, Members, Ranked, Scored};
use crate::kv::partition::types::set::packed::{self, INDEXED};
use crate::kv::partition::types::tree::Tree;
use crate::kv::partition::types::{Collection, CollectionMut, Meter, Pages, PagesMut};

const SCORE_BYTES: usize = 8;
pub(super) const ORDER: Tree = Tree::at(2);

pub(super) type ScoreIndex = Index<SCORE_BYTES>;

/// A view of a sorted set.
#[derive(Clone, Copy)]
pub(super) enum SortedSet<'a> {
    Packed(&'a [u8]),
    Indexed(Collection<'a>),
}

impl<'a> SortedSet<'a> {
    pub(super) fn new(pages: Collection<'a>) -> Self {
        match pages.page(0) {
            [INDEXED] => Self::Indexed(pages),
            page => Self::Packed(page),
        }
    }

    /// Returns the rank and score of `member`.
    pub(super) fn rank(self, member: &[u8]) -> Option<(u64, f64)> {
        match self {
            Self::Packed(page) => {
                let (rank, entry) = small::find(page, member)?;
                Some((rank, entry.score()))
            }
            Self::Indexed(pages) => {
                let score = self.score(member)?;
                Some((ORDER.lower_bound(pages, &order_entry(member, score)).0, score))
            }
        }
    }

    /// Returns the number of members with a score below `limit`, or also equal to it.
    pub(super) fn count_below_score(self, limit: f64, or_equal: bool) -> u64 {
        let limit = score::to_ordered(limit) + u64::from(or_equal);
        match self {
            Self::Packed(page) => {
                entries(page).take_while(|e| score::to_ordered(e.score()) < limit).count() as u64
            }
            Self::Indexed(pages) => ORDER.lower_bound(pages, &limit.to_be_bytes()).0,
        }
    }

    /// Returns the number of members that sort before `limit`, or also equal to it.
    ///
    /// As in Redis, the result is unspecified if the scores put members out of byte order.
    pub(super) fn count_below_member(self, limit: &[u8], or_equal: bool) -> u64 {
        let is_below = |member: &[u8]| member < limit || (or_equal && member == limit);
        match self {
            Self::Packed(page) => {
                entries(page).take_while(|e| is_below(&e.member())).count() as u64
            }
            Self::Indexed(pages) => {
                let (mut low, mut high) = (0, self.len());
                let score_at = |rank| self.get(rank).map(|(_, score)| score);
                let common = score_at(0).filter(|&first| score_at(high - 1) == Some(first));
                if let Some(score) = common {
                    let key = order_entry(limit, score);
                    let (rank, found) = ORDER.lower_bound(pages, &key);
                    return rank + u64::from(or_equal && found == Some(&key[..]));
                }
                while low < high {
                    let middle = low.midpoint(high);
                    if self.get(middle).is_some_and(|(member, _)| is_below(&member)) {
                        low = middle + 1;
                    } else {
                        high = middle;
                    }
                }
                low
            }
        }
    }

    /// Returns the members with these ranks, the last one first if `reverse`.
    pub(super) fn range(self, ranks: Range<u64>, reverse: bool) -> Iter<'a, Scored<'a>> {
        match self {
            Self::Packed(page) => {
                let range = entries(page).take(ranks.end as usize).skip(ranks.start as usize);
                let range = range.map(|entry| entry.scored());
                match reverse {
                    true => Box::new(range.collect::<Vec<_>>().into_iter().rev()),
                    false => Box::new(range),
                }
            }
            Self::Indexed(pages) if reverse => Box::new(ORDER.range_rev(pages, ranks).map(split)),
            Self::Indexed(pages) => Box::new(ORDER.range(pages, ranks).map(split)),
        }
    }
}

impl<'a> Members<'a> for SortedSet<'a> {
    fn len(self) -> u64 {
        match self {
            Self::Packed(page) => packed::len(page),
            Self::Indexed(pages) => ORDER.len(pages),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Packed(page) => small::find(page, member).map(|(_, entry)| entry.score()),
            Self::Indexed(pages) => ScoreIndex::find(pages, member).map(decode),
        }
    }

    fn scores(self, members: &[Member<'_>]) -> Vec<Option<f64>> {
        match self {
            Self::Packed(_) => members.iter().map(|member| self.score(member)).collect(),
            Self::Indexed(pages) => ScoreIndex::find_all(pages, members, decode),
        }
    }

    fn iter_from(self, rank: u64) -> Iter<'a, Scored<'a>> {
        self.range(rank..self.len(), false)
    }
}

impl<'a> Ranked<'a> for SortedSet<'a> {
    fn get(self, rank: u64) -> Option<Scored<'a>> {
        match self {
            Self::Packed(page) => entries(page).nth(rank as usize).map(|entry| entry.scored()),
            Self::Indexed(pages) => ORDER.get(pages, rank).map(split),
        }
    }

    fn scan(self, cursor: u64) -> Iter<'a, (u64, Scored<'a>)> {
        match self {
            Self::Packed(page) => Box::new(entries(page).map(|entry| (0, entry.scored()))),
            Self::Indexed(pages) => Box::new(
                ScoreIndex::scan(pages, cursor)
                    .map(|(at, member, score)| (at, (Member::Bytes(member), decode(score)))),
            ),
        }
    }
}

/// Adds a member that the sorted set does not have.
pub(super) fn insert(pages: &mut CollectionMut<'_>, member: &[u8], score: f64) {
    debug_assert!(!score.is_nan());
    match SortedSet::new(pages.view()) {
        SortedSet::Packed(page) if packed::has_room(packed::len(page), member) => {
            let before = entries(page).take_while(|entry| entry.is_before(member, score));
            let offset = before.last().map_or(0, |entry| entry.offsets.end);
            packed::insert(pages, offset, &small::encode(member, score));
        }
        SortedSet::Packed(page) => {
            let old = page.to_vec();
            packed::reset(pages, &[INDEXED]);
            entries(&old).for_each(|entry| insert_indexed(pages, &entry.member(), entry.score()));
            insert_indexed(pages, member, score);
        }
        SortedSet::Indexed(_) => insert_indexed(pages, member, score),
    }
}

fn insert_indexed(pages: &mut CollectionMut<'_>, member: &[u8], score: f64) {
    let indexed = ScoreIndex::insert(pages, member, encode(score));
    let ordered = ORDER.insert(pages, &order_entry(member, score));
    debug_assert!(indexed && ordered);
}

/// Fills a new sorted set with distinct members, which are in its order.
pub(super) fn fill(pages: &mut CollectionMut<'_>, batch: &Batch, meter: &Meter) {
    if !meter.is_bulk(batch.len()) {
        return batch.iter().for_each(|(member, score)| insert(pages, member, score));
    }
    packed::reset(pages, &[INDEXED]);
    ScoreIndex::load(pages, batch, encode);
    ORDER.load(pages, batch.iter().map(|(member, score)| order_entry(member, score)));
}

/// Removes a member that the sorted set has with this score.
pub(super) fn remove(pages: &mut CollectionMut<'_>, member: &[u8], score: f64) {
    match SortedSet::new(pages.view()) {
        SortedSet::Packed(page) => {
            let offsets = small::find(page, member).map(|(_, entry)| entry.offsets);
            offsets.into_iter().for_each(|offsets| packed::remove(pages, offsets, 1));
        }
        SortedSet::Indexed(_) => {
            let indexed = ScoreIndex::remove(pages, member, encode(score));
            let ordered = ORDER.remove(pages, &order_entry(member, score));
            debug_assert!(indexed && ordered);
        }
    }
}

pub(super) fn encode(score: f64) -> [u8; SCORE_BYTES] {
    score::to_ordered(score).to_be_bytes()
}

const fn decode(bytes: [u8; SCORE_BYTES]) -> f64 {
    score::from_ordered(u64::from_be_bytes(bytes))
}

fn order_entry(member: &[u8], score: f64) -> Entry {
    let mut entry = Entry::from(&encode(score));
    entry.extend_from_slice_copy(member);
    entry
}

/// Splits an entry of the order tree.
pub(super) fn split(entry: &[u8]) -> Scored<'_> {
    let (score, member) = entry.split_at(SCORE_BYTES);
    (Member::Bytes(member), decode(std::array::from_fn(|at| score[at])))
}
