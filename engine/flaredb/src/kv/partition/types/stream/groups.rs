//! The page layout of a stream's consumer groups. It is replicated state and a disk format.
//!
//! Each page below is the root of a sorted tree. The columns of its entries before the colon are
//! their key.
//!
//! ```text
//! page 3   groups      name: group, last delivered ID, entries read (optional)
//! page 4   consumers   group, name: consumer, seen time, active time (optional)
//! page 5   names       consumer: its name, as it is
//! page 6   pending     group, ID: consumer, delivery time, number of deliveries
//! page 7   owned       consumer, ID
//!
//! name     its bytes, with `00 01` for a zero byte, and then `00 00`
//! number   as each part of an ID; an optional one is absent, or follows the others
//! ```
//!
//! Groups and consumers are identified by numbers from the stream's page counter.

use std::ops::{Range, RangeInclusive};

use super::store::{Encoded, Numbers, encode_id, encode_number};
use crate::kv::partition::types::tree::Tree;
use crate::kv::partition::types::{Pages, PagesMut};
use crate::rdb::StreamId;

const GROUPS: Tree = Tree::at(3);
const CONSUMERS: Tree = Tree::at(4);
const NAMES: Tree = Tree::at(5);
const PENDING: Tree = Tree::at(6);
const OWNED: Tree = Tree::at(7);

pub(super) const ALL_IDS: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

#[derive(Clone, Copy, Debug)]
pub(super) struct Group {
    number: u64,
    pub(super) last_id: StreamId,
    /// How many of all entries ever added it has passed, if that is known.
    pub(super) entries_read: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Consumer {
    number: u64,
    /// When it last tried to read or claim, in Unix milliseconds.
    pub(super) seen_ms: u64,
    /// When it last got a pending entry.
    pub(super) active_ms: Option<u64>,
}

/// An entry that was delivered and not acknowledged. It may have been deleted from the stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    pub(super) id: StreamId,
    owner: u64,
    pub(super) delivered_ms: u64,
    pub(super) deliveries: u64,
}

pub(super) fn count<'a>(pages: impl Pages<'a>) -> u64 {
    GROUPS.len(pages)
}

/// Returns the groups in the order of their names.
pub(super) fn all<'a>(pages: impl Pages<'a>) -> impl Iterator<Item = (Vec<u8>, Group)> {
    GROUPS.range(pages, 0..u64::MAX).map(|entry| {
        let (name, value) = split_name(entry);
        (name, Group::decode(value))
    })
}

impl Group {
    pub(super) fn get<'a>(pages: impl Pages<'a>, name: &[u8]) -> Option<Self> {
        find(GROUPS, pages, &encode_name(None, name)).map(Self::decode)
    }

    /// Returns a group that is not stored yet.
    pub(super) fn new(pages: &mut impl PagesMut) -> Self {
        Self { number: pages.allocate(), last_id: StreamId::MIN, entries_read: None }
    }

    fn decode(value: &[u8]) -> Self {
        let mut numbers = Numbers(value);
        Self { number: numbers.number(), last_id: numbers.id(), entries_read: numbers.next() }
    }

    pub(super) fn store(self, pages: &mut impl PagesMut, name: &[u8]) {
        let numbers = [self.number, self.last_id.ms(), self.last_id.sequence()];
        put(GROUPS, pages, encode_name(None, name), numbers.into_iter().chain(self.entries_read));
    }

    /// Removes the group with its consumers and pending entries. Returns the number of those.
    pub(super) fn remove(self, pages: &mut impl PagesMut, name: &[u8]) -> u64 {
        let consumers = Vec::from_iter(self.consumers(pages.view()).map(|(_, it)| it.number));
        for consumer in &consumers {
            [OWNED, NAMES].into_iter().for_each(|tree| _ = remove_all(tree, pages, *consumer));
        }
        take(GROUPS, pages, &encode_name(None, name));
        remove_all(CONSUMERS, pages, self.number) + remove_all(PENDING, pages, self.number)
    }

    pub(super) fn consumer_count<'a>(self, pages: impl Pages<'a>) -> u64 {
        len(all_ranks(CONSUMERS, pages, self.number))
    }

    /// Returns the consumers in the order of their names.
    pub(super) fn consumers<'a>(
        self,
        pages: impl Pages<'a>,
    ) -> impl Iterator<Item = (Vec<u8>, Consumer)> {
        let prefix = encode_number(self.number).len();
        CONSUMERS.range(pages, all_ranks(CONSUMERS, pages, self.number)).map(move |entry| {
            let (name, value) = split_name(&entry[prefix..]);
            (name, Consumer::decode(value))
        })
    }

    pub(super) fn consumer<'a>(self, pages: impl Pages<'a>, name: &[u8]) -> Option<Consumer> {
        find(CONSUMERS, pages, &encode_name(Some(self.number), name)).map(Consumer::decode)
    }

    /// Stores the times of a consumer, and creates it if necessary. `None` keeps its active time.
    pub(super) fn touch_consumer(
        self,
        pages: &mut impl PagesMut,
        name: &[u8],
        seen_ms: u64,
        active_ms: Option<u64>,
    ) -> Consumer {
        let consumer = match self.consumer(pages.view(), name) {
            Some(old) => Consumer { seen_ms, active_ms: active_ms.or(old.active_ms), ..old },
            None => {
                let number = pages.allocate();
                NAMES.insert(pages, &[&encode_number(number), name].concat());
                Consumer { number, seen_ms, active_ms }
            }
        };
        let numbers = [consumer.number, seen_ms].into_iter().chain(consumer.active_ms);
        put(CONSUMERS, pages, encode_name(Some(self.number), name), numbers);
        consumer
    }

    /// Removes a consumer with its pending entries, and returns their number.
    pub(super) fn remove_consumer(self, pages: &mut impl PagesMut, name: &[u8]) -> u64 {
        let Some(consumer) = self.consumer(pages.view(), name) else { return 0 };
        for id in Vec::from_iter(consumer.pending_ids(pages.view(), ALL_IDS)) {
            take(PENDING, pages, &id_key(self.number, id));
        }
        take(CONSUMERS, pages, &encode_name(Some(self.number), name));
        remove_all(NAMES, pages, consumer.number);
        remove_all(OWNED, pages, consumer.number)
    }

    pub(super) fn pending<'a>(self, pages: impl Pages<'a>, id: StreamId) -> Option<Pending> {
        find(PENDING, pages, &id_key(self.number, id)).map(|value| Pending::decode(id, value))
    }

    /// Returns the ranks of the pending entries with these IDs, for [`Pending::range`].
    pub(super) fn pending_ranks<'a>(
        self,
        pages: impl Pages<'a>,
        ids: RangeInclusive<StreamId>,
    ) -> Range<u64> {
        id_ranks(PENDING, pages, self.number, ids)
    }

    /// Makes an entry pending for `owner`, whoever had it before.
    pub(super) fn assign(self, pages: &mut impl PagesMut, owner: Consumer, pending: Pending) {
        let Pending { id, delivered_ms, deliveries, .. } = pending;
        let earlier = self.pending(pages.view(), id).map(|it| it.owner);
        if earlier != Some(owner.number) {
            earlier.inspect(|earlier| _ = OWNED.remove(pages, &id_key(*earlier, id)));
            OWNED.insert(pages, &id_key(owner.number, id));
        }
        let numbers = [owner.number, delivered_ms, deliveries];
        put(PENDING, pages, id_key(self.number, id), numbers.into_iter());
    }

    /// Removes a pending entry. Returns whether there was one.
    pub(super) fn acknowledge(self, pages: &mut impl PagesMut, id: StreamId) -> bool {
        let value = take(PENDING, pages, &id_key(self.number, id));
        value.is_some_and(|it| OWNED.remove(pages, &id_key(Pending::decode(id, &it).owner, id)))
    }
}

impl Consumer {
    fn decode(value: &[u8]) -> Self {
        let mut numbers = Numbers(value);
        Self { number: numbers.number(), seen_ms: numbers.number(), active_ms: numbers.next() }
    }

    pub(super) fn pending_count<'a>(self, pages: impl Pages<'a>) -> u64 {
        len(all_ranks(OWNED, pages, self.number))
    }

    /// Returns the ranks of its pending entries with these IDs, for [`Pending::owned`].
    pub(super) fn pending_ranks<'a>(
        self,
        pages: impl Pages<'a>,
        ids: RangeInclusive<StreamId>,
    ) -> Range<u64> {
        id_ranks(OWNED, pages, self.number, ids)
    }

    fn pending_ids<'a>(
        self,
        pages: impl Pages<'a>,
        ids: RangeInclusive<StreamId>,
    ) -> impl Iterator<Item = StreamId> {
        OWNED.range(pages, self.pending_ranks(pages, ids)).map(|entry| split_id_key(entry).0)
    }

    /// Returns all its pending entries in `group`, which must be its own.
    pub(super) fn pending<'a>(
        self,
        pages: impl Pages<'a>,
        group: Group,
    ) -> impl Iterator<Item = Pending> {
        Pending::owned(pages, group, self.pending_ranks(pages, ALL_IDS))
    }
}

impl Pending {
    /// Returns an entry for [`Group::assign`].
    pub(super) fn new(id: StreamId, delivered_ms: u64, deliveries: u64) -> Self {
        Self { id, owner: 0, delivered_ms, deliveries }
    }

    fn decode(id: StreamId, value: &[u8]) -> Self {
        let mut numbers = Numbers(value);
        let [owner, delivered_ms, deliveries] = [(); 3].map(|()| numbers.number());
        Self { id, owner, delivered_ms, deliveries }
    }

    /// Returns the entries with these ranks from [`Group::pending_ranks`].
    pub(super) fn range<'a>(
        pages: impl Pages<'a>,
        ranks: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = Self> {
        PENDING.range(pages, ranks).map(split_id_key).map(|(id, value)| Self::decode(id, value))
    }

    /// Returns the entries with these ranks from [`Consumer::pending_ranks`].
    pub(super) fn owned<'a>(
        pages: impl Pages<'a>,
        group: Group,
        ranks: Range<u64>,
    ) -> impl Iterator<Item = Self> {
        OWNED.range(pages, ranks).filter_map(move |it| group.pending(pages, split_id_key(it).0))
    }

    pub(super) fn owner_name<'a>(self, pages: impl Pages<'a>) -> &'a [u8] {
        find(NAMES, pages, &encode_number(self.owner)).unwrap_or_default()
    }

    pub(super) fn idle_ms(self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.delivered_ms)
    }
}

pub(super) fn len(ranks: Range<u64>) -> u64 {
    ranks.end.saturating_sub(ranks.start)
}

fn encode_name(group: Option<u64>, name: &[u8]) -> Encoded {
    let mut key = group.map(encode_number).unwrap_or_default();
    for part in name.split_inclusive(|byte| *byte == 0) {
        key.extend_from_slice_copy(part);
        key.extend(part.ends_with(&[0]).then_some(1));
    }
    key.extend([0, 0]);
    key
}

/// Returns the name that `bytes` start with, and the rest.
fn split_name(mut bytes: &[u8]) -> (Vec<u8>, &[u8]) {
    let mut name = Vec::new();
    while let Some(zero) = bytes.iter().position(|byte| *byte == 0) {
        let is_end = bytes[zero + 1] == 0;
        name.extend_from_slice(&bytes[..zero + usize::from(!is_end)]);
        bytes = &bytes[zero + 2..];
        if is_end {
            break;
        }
    }
    (name, bytes)
}

fn id_key(number: u64, id: StreamId) -> Encoded {
    let mut key = encode_number(number);
    key.extend_from_slice_copy(&encode_id(id));
    key
}

/// Returns the ID in the key of an entry, and its value.
fn split_id_key(entry: &[u8]) -> (StreamId, &[u8]) {
    let mut numbers = Numbers(entry);
    numbers.next();
    (numbers.id(), numbers.0)
}

/// Returns the ranks of the entries whose keys start with `number`.
fn all_ranks<'a>(tree: Tree, pages: impl Pages<'a>, number: u64) -> Range<u64> {
    let [start, end] = [number, number + 1].map(|it| tree.lower_bound(pages, &encode_number(it)).0);
    start..end
}

fn id_ranks<'a>(
    tree: Tree,
    pages: impl Pages<'a>,
    number: u64,
    ids: RangeInclusive<StreamId>,
) -> Range<u64> {
    let end = ids.end().next().map_or_else(|| encode_number(number + 1), |id| id_key(number, id));
    let [start, end] = [id_key(number, *ids.start()), end].map(|it| tree.lower_bound(pages, &it).0);
    start..end.max(start)
}

fn find<'a>(tree: Tree, pages: impl Pages<'a>, key: &[u8]) -> Option<&'a [u8]> {
    tree.seek(pages, key)?.strip_prefix(key)
}

fn put(tree: Tree, pages: &mut impl PagesMut, key: Encoded, value: impl Iterator<Item = u64>) {
    let old = tree.seek(pages.view(), &key).filter(|it| it.starts_with(&key)).map(Encoded::from);
    let mut new = key;
    value.for_each(|number| new.extend_from_slice_copy(&encode_number(number)));
    match old {
        Some(old) if old == new => {}
        Some(old) if old.len() == new.len() => tree.overwrite(pages, &old, &new),
        _ => {
            old.inspect(|old| _ = tree.remove(pages, old));
            tree.insert(pages, &new);
        }
    }
}

/// Removes the entry with this key, and returns its value.
fn take(tree: Tree, pages: &mut impl PagesMut, key: &[u8]) -> Option<Encoded> {
    let entry = Encoded::from(tree.seek(pages.view(), key).filter(|it| it.starts_with(key))?);
    tree.remove(pages, &entry);
    Some(entry[key.len()..].into())
}

/// Removes the entries whose keys start with `number`, and returns how many there were.
fn remove_all(tree: Tree, pages: &mut impl PagesMut, number: u64) -> u64 {
    let ranks = all_ranks(tree, pages.view(), number);
    tree.remove_range(pages, ranks.clone());
    len(ranks)
}
