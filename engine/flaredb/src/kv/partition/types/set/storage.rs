//! The three encodings of a set, and the conversions between them.
//!
//! A set starts as [integers](super::integers). It becomes [packed](super::packed) with its first
//! other member: an entry is a length byte and the member, in insertion order. When it outgrows
//! either encoding, its members move to the [index](super::index).

use std::ops::Range;

use super::batch::Batch;
use super::index::{Entry, Index};
use super::integers::{self, Integers};
use super::member::{Iter, Member, Members, Ranked, Scored};
use super::packed::{self, INDEXED, PACKED};
use crate::kv::partition::types::{Collection, CollectionMut, Meter, Pages, PagesMut};
use crate::resp::number::{Decimal, parse_i64};

type SetIndex = Index<0>;

/// A view of a set.
#[derive(Clone, Copy)]
pub(crate) enum Set<'a> {
    Integers(Integers<'a>),
    Packed(&'a [u8]),
    Indexed(Collection<'a>),
}

impl<'a> Set<'a> {
    pub(crate) fn new(pages: Collection<'a>) -> Self {
        let page = pages.page(0);
        match page.first() {
            Some(&PACKED) => Self::Packed(page),
            Some(&INDEXED) => Self::Indexed(pages),
            _ => Self::Integers(Integers::new(page)),
        }
    }

    pub(super) fn contains(self, member: &[u8]) -> bool {
        match self {
            Self::Integers(set) => parse_i64(member).is_some_and(|n| set.search(n).is_ok()),
            Self::Packed(page) => entries(page).any(|(_, other)| other == member),
            Self::Indexed(pages) => SetIndex::find(pages, member).is_some(),
        }
    }
}

impl<'a> Members<'a> for Set<'a> {
    fn len(self) -> u64 {
        match self {
            Self::Integers(set) => set.len() as u64,
            Self::Packed(page) => packed::len(page),
            Self::Indexed(pages) => SetIndex::len(pages),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        self.contains(member).then_some(1.0)
    }

    fn scores(self, members: &[Member<'_>]) -> Vec<Option<f64>> {
        match self {
            Self::Indexed(pages) => SetIndex::find_all(pages, members, |[]| 1.0),
            _ => members.iter().map(|member| self.score(member)).collect(),
        }
    }

    fn iter_from(self, rank: u64) -> Iter<'a, Scored<'a>> {
        match self {
            Self::Integers(set) => Box::new(set.iter().skip(rank as usize).map(integer)),
            Self::Packed(page) => Box::new(entries(page).skip(rank as usize).map(|it| bytes(it.1))),
            Self::Indexed(pages) => Box::new(SetIndex::members_from(pages, rank).map(bytes)),
        }
    }
}

impl<'a> Ranked<'a> for Set<'a> {
    fn get(self, rank: u64) -> Option<Scored<'a>> {
        match self {
            Self::Integers(set) => (rank < self.len()).then(|| integer(set.at(rank as usize))),
            Self::Packed(page) => entries(page).nth(rank as usize).map(|(_, member)| bytes(member)),
            Self::Indexed(pages) => SetIndex::get(pages, rank).map(bytes),
        }
    }

    fn scan(self, cursor: u64) -> Iter<'a, (u64, Scored<'a>)> {
        match self {
            Self::Indexed(pages) => {
                Box::new(SetIndex::scan(pages, cursor).map(|(at, member, _)| (at, bytes(member))))
            }
            _ => Box::new(self.iter().map(|scored| (0, scored))),
        }
    }
}

/// Adds a member and returns whether it is new.
pub(super) fn insert(pages: &mut CollectionMut<'_>, member: &[u8]) -> bool {
    let set = Set::new(pages.view());
    match set {
        Set::Indexed(_) => return SetIndex::insert(pages, member, []),
        Set::Integers(old) => match parse_i64(member).map(|value| (value, old.search(value))) {
            Some((_, Ok(_))) => return false,
            Some((value, Err(rank))) if set.len() < integers::MEMBERS_MAX => {
                integers::insert(pages, rank, value);
            }
            None if packed::has_room(set.len(), member) => {
                let old: Vec<i64> = old.iter().collect();
                packed::reset(pages, &[PACKED, 0]);
                old.into_iter().for_each(|value| append(pages, Decimal::new(value).as_bytes()));
                append(pages, member);
            }
            _ => convert_to_index(pages, member),
        },
        Set::Packed(_) if set.contains(member) => return false,
        Set::Packed(_) if packed::has_room(set.len(), member) => append(pages, member),
        Set::Packed(_) => convert_to_index(pages, member),
    }
    true
}

/// Fills a new set with distinct members.
pub(super) fn fill(pages: &mut CollectionMut<'_>, batch: &Batch, meter: &Meter) {
    if meter.is_bulk(batch.len()) {
        packed::reset(pages, &[INDEXED]);
        return SetIndex::load(pages, batch, |_| []);
    }
    for (member, _) in batch.iter() {
        insert(pages, member);
    }
}

/// Removes a member and returns whether it existed.
pub(super) fn remove(pages: &mut CollectionMut<'_>, member: &[u8]) -> bool {
    match Set::new(pages.view()) {
        Set::Integers(set) => {
            let rank = parse_i64(member).and_then(|value| set.search(value).ok());
            rank.map(|rank| integers::remove(pages, rank)).is_some()
        }
        Set::Packed(page) => {
            let offsets = entries(page).find(|entry| entry.1 == member).map(|entry| entry.0);
            offsets.map(|offsets| packed::remove(pages, offsets, 1)).is_some()
        }
        Set::Indexed(_) => SetIndex::remove(pages, member, []),
    }
}

/// Removes the member with this rank, which must exist.
pub(super) fn remove_at(pages: &mut CollectionMut<'_>, rank: u64) {
    match Set::new(pages.view()) {
        Set::Integers(_) => integers::remove(pages, rank as usize),
        Set::Packed(page) => {
            let offsets = entries(page).nth(rank as usize).map(|entry| entry.0);
            offsets.into_iter().for_each(|offsets| packed::remove(pages, offsets, 1));
        }
        Set::Indexed(_) => SetIndex::remove_range(pages, rank..rank + 1),
    }
}

fn append(pages: &mut CollectionMut<'_>, member: &[u8]) {
    let end = packed::entries(pages.view().page(0)).len();
    let mut entry = Entry::from(&[member.len() as u8]);
    entry.extend_from_slice_copy(member);
    packed::insert(pages, end, &entry);
}

/// Moves the members of a small set to the index, and adds `added`.
fn convert_to_index(pages: &mut CollectionMut<'_>, added: &[u8]) {
    let old: Vec<_> = Set::new(pages.view()).iter().map(|(member, _)| member.to_vec()).collect();
    packed::reset(pages, &[INDEXED]);
    for member in old.iter().map(Vec::as_slice).chain([added]) {
        SetIndex::insert(pages, member, []);
    }
}

/// Returns the offsets and the member of each entry of a packed page.
fn entries(page: &[u8]) -> impl Iterator<Item = (Range<usize>, &[u8])> {
    let (entries, mut end) = (packed::entries(page), 0);
    std::iter::from_fn(move || {
        let start = end;
        end += 1 + usize::from(*entries.get(start)?);
        Some((start..end, &entries[start + 1..end]))
    })
}

fn integer<'a>(value: i64) -> Scored<'a> {
    (Member::Integer(Decimal::new(value)), 1.0)
}

const fn bytes(member: &[u8]) -> Scored<'_> {
    (Member::Bytes(member), 1.0)
}
