//! Entries that build and change collections of any type.

use std::ops::Range;

use super::*;
use crate::kv::partition::types::{CommandId, Operation};

pub(super) const ELEMENT_BYTES: usize = 100;

/// Encodes a collection command as an entry or a query.
pub(super) fn command(words: &[&[u8]], resp3: bool, seed: u64, stamp: u64) -> Bytes {
    let id = CommandId::named(std::str::from_utf8(words[0]).unwrap()).unwrap();
    Operation::encode(id, resp3, || seed, stamp, words[1..].iter().copied())
}

/// Applies a collection entry, or answers a query.
pub(super) fn run(kv: &mut Kv, request: &Bytes) -> Vec<u8> {
    if Operation::of_entry(request).is_some() {
        return one(kv, request.clone());
    }
    let mut reply = Vec::new();
    kv.read(request, &mut reply);
    reply
}

fn element(id: u64, bytes: usize) -> Vec<u8> {
    let mut element = format!("{id}:").into_bytes();
    element.extend(vec![b'x'; bytes - element.len()]);
    element
}

fn add_sized(kind: Kind, key: &[u8], ids: Range<u64>, bytes: usize, stamp: u64) -> Bytes {
    let name = ["rpush", "sadd", "zadd", "xadd"][kind as usize];
    let mut words = vec![name.as_bytes().to_vec(), key.to_vec()];
    if kind == Kind::Stream {
        words.push(format!("{}-1", ids.start).into_bytes());
    }
    for id in ids {
        if matches!(kind, Kind::SortedSet | Kind::Stream) {
            words.push((id % 17).to_string().into_bytes());
        }
        words.push(element(id, bytes));
    }
    command(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), false, 1, stamp)
}

/// Adds elements. A stream gets them as the fields of one entry, named after the first.
pub(super) fn add(kind: Kind, key: &[u8], ids: Range<u64>, stamp: u64) -> Bytes {
    add_sized(kind, key, ids, ELEMENT_BYTES, stamp)
}

/// Adds one element per entry.
pub(super) fn fill(
    kind: Kind,
    key: &[u8],
    ids: Range<u64>,
    stamp: u64,
) -> impl Iterator<Item = Bytes> {
    ids.map(move |id| add(kind, key, id..id + 1, stamp))
}

/// Builds a collection of over 1,000 pages.
pub(in crate::kv) fn large(kind: Kind, key: &[u8]) -> impl Iterator<Item = Bytes> {
    (0..1100).map(move |id| add_sized(kind, key, id..id + 1, 1800, 1))
}

pub(super) fn remove(kind: Kind, key: &[u8], id: u64, stamp: u64) -> Bytes {
    let (element, entry_id) = (element(id, ELEMENT_BYTES), format!("{id}-1"));
    let words: &[&[u8]] = match kind {
        Kind::List => &[b"lrem", key, b"1", &element],
        Kind::Set => &[b"srem", key, &element],
        Kind::SortedSet => &[b"zrem", key, &element],
        Kind::Stream => &[b"xdel", key, entry_id.as_bytes()],
    };
    command(words, false, 1, stamp)
}

/// The replies to reading all of a key as each type, at this time.
pub(in crate::kv) fn contents(kv: &mut Kv, key: &[u8], stamp: u64) -> Vec<String> {
    one(kv, Write::AdvanceClock.encode(stamp));
    let reads: [&[&[u8]]; 4] = [
        &[b"lrange", key, b"0", b"-1"],
        &[b"smembers", key],
        &[b"zrange", key, b"0", b"-1", b"withscores"],
        &[b"xrange", key, b"-", b"+"],
    ];
    let text = |words| String::from_utf8(run(kv, &command(words, false, 1, stamp))).unwrap();
    reads.map(text).into()
}

/// Random writes to collections, including deletion, expiry, RENAME and COPY.
pub(in crate::kv) struct Workload {
    random: u64,
    next_id: u64,
    pub(in crate::kv) now: u64,
}

impl Workload {
    pub(in crate::kv) fn new(seed: u64) -> Self {
        Self { random: seed << 32, next_id: 0, now: 1 }
    }

    pub(in crate::kv) fn below(&mut self, bound: u64) -> u64 {
        self.random += 1;
        hash(0, &self.random.to_le_bytes()) % bound
    }

    /// The keys with this hash tag: three for each type.
    pub(in crate::kv) fn keys(tag: u64) -> impl Iterator<Item = Vec<u8>> {
        (0..12).map(move |number| format!("{{{tag}}}{number}").into_bytes())
    }

    fn key(&mut self, tag: u64, kind: Kind) -> Vec<u8> {
        Self::keys(tag).nth(3 * kind as usize + self.below(3) as usize).unwrap()
    }

    /// A write to keys with this hash tag.
    pub(in crate::kv) fn write(&mut self, tag: u64) -> Bytes {
        self.now += self.below(2);
        let kind = Kind::ALL[self.below(4) as usize];
        let (key, to, now) = (self.key(tag, kind), self.key(tag, kind), self.now);
        let (key, to) = (&key[..], &to[..]);
        let (seed, life) = (self.below(u64::MAX), Life::In(1 + self.below(40) as i64));
        let count = self.below(50).to_string();
        let count = count.as_bytes();
        let of_kind = |all: [&[&[u8]]; 4]| command(all[kind as usize], false, seed, now);
        match self.below(32) {
            0 => delete(now, [key].into_iter()),
            1 => Write::Expire { key, life, when: ExpireIf(0) }.encode(now),
            2 | 3 => Write::Rename { key, to, only_if_absent: seed % 2 == 0 }.encode(now),
            4 | 5 => Write::Copy { key, to, replace: true }.encode(now),
            6..10 => of_kind([
                &[b"lpop", key, count],
                &[b"spop", key, count],
                &[b"zpopmin", key, count],
                &[b"xtrim", key, b"maxlen", &count[..1]],
            ]),
            10..13 => of_kind([
                &[b"lmove", key, to, b"right", b"left"],
                &[b"sunionstore", key, key, to],
                &[b"zrangestore", key, to, count, b"-1"],
                &[b"xadd", key, b"maxlen", count, b"*", b"field", b"value"],
            ]),
            16..26 if kind == Kind::Stream => match self.below(4) {
                0 => command(&[b"xgroup", b"create", key, b"g", b"0", b"mkstream"], false, 0, now),
                1 => command(&[b"xautoclaim", key, b"g", count, b"5", b"0"], false, 0, now),
                _ => {
                    let words: [&[u8]; 7] =
                        [b"xreadgroup", b"group", b"g", count, b"streams", key, b">"];
                    command(&words, false, 0, now)
                }
            },
            13..16 => remove(kind, key, self.next_id.saturating_sub(self.below(500)), now),
            _ => {
                let first = self.next_id;
                self.next_id += 1 + self.below(30);
                add(kind, key, first..self.next_id, now)
            }
        }
    }
}
