//! A key, its value and its deadline, packed into one allocation.
//!
//! Layout: a header byte (bit 0: has a deadline; bits 1..8: key length, or 127 if a 4-byte length
//! follows), the optional deadline, the key, the value. The top bit of the 4-byte length marks the
//! value as starting with a [`Head`]. A hash has that and perhaps its field order, and its
//! fields are stored separately. For a collection, see `types/pages.rs`.
//!
//! Large records are shared with replies without copying. Later writes do not affect those replies.

use std::ops::Range;

use bytes::Bytes;
use engine::Prefetcher;

use super::kind::Kind;
use super::shared_record::{DEADLINE_BYTES, SharedRecord};

/// The bytes between the header and page 0 of a collection.
pub(in crate::kv) const PREFIX_BYTES: usize = 5;

/// Precedes the order of a hash's fields. It is not the number of a type of collection.
pub(in crate::kv) const ORDER_MARKER: u8 = 0xff;

const LONG_KEY: usize = 127;
const HAS_HEAD: u32 = 1 << 31;

/// The size of a CPU cache line.
const CACHE_LINE_BYTES: usize = 64;
/// The cache lines of a record that are preloaded. The hardware prefetcher loads the rest.
const TOUCHED_LINES_MAX: usize = 8;

/// The minimum size of a shared record. Shorter ones are cheap to copy.
const SHARED_BYTES_MIN: usize = 16 << 10;

/// The shortest string that may have a summed fingerprint. A part of the format.
const LONG_STRING_BYTES: usize = 64 << 10;

/// A key, its value and its optional deadline.
#[derive(Clone, Debug)]
pub(crate) struct Record(Memory);

/// The allocation of a record.
#[derive(Clone, Debug)]
enum Memory {
    Own(Box<[u8]>),
    Shared(Box<SharedRecord>),
}

const _: () = assert!(
    size_of::<Record>() == size_of::<Box<[u8]>>(),
    "Record must stay small: there is one per key"
);

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.packed() == other.packed()
    }
}

impl Eq for Record {}

/// The header stored at the key of a hash or a collection. A collection's fields are its pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    /// The ID under which the fields are stored.
    pub(crate) hash: u64,
    /// The number of fields.
    pub(crate) fields: u64,
    /// The number of changes so far.
    pub(crate) version: u64,
    /// Whether any field has ever had a TTL.
    pub(crate) has_ttl: bool,
}

impl Head {
    pub(in crate::kv) const BYTES: usize = 24;
    /// The flag for `has_ttl`, stored in the top bit of the field count.
    const HAS_TTL: u64 = 1 << 63;

    fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let fields = self.fields | if self.has_ttl { Self::HAS_TTL } else { 0 };
        for (place, word) in [self.hash, fields, self.version].into_iter().enumerate() {
            bytes[place * 8..place * 8 + 8].copy_from_slice(&word.to_le_bytes());
        }
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut words = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let (hash, fields, version) = (words.next()?, words.next()?, words.next()?);
        let has_ttl = fields & Self::HAS_TTL != 0;
        Some(Self { hash, fields: fields & !Self::HAS_TTL, version, has_ttl })
    }
}

impl Record {
    /// Creates the record of a string whose value is `value` followed by `tail`.
    pub(crate) fn new(key: &[u8], value: &[u8], tail: &[u8], deadline: Option<u64>) -> Self {
        Self::pack(key, value, tail, deadline, false)
    }

    /// Creates the record of a hash.
    pub(crate) fn hash(key: &[u8], head: Head, deadline: Option<u64>) -> Self {
        Self::pack(key, &head.to_bytes(), b"", deadline, true)
    }

    /// Creates the record of a collection, or of a hash with its field order. `inline` follows the
    /// head.
    pub(crate) fn collection(key: &[u8], head: Head, inline: &[u8], deadline: Option<u64>) -> Self {
        Self::pack(key, &head.to_bytes(), inline, deadline, true)
    }

    /// Copies the value into a record with another key or deadline.
    pub(crate) fn moved(&self, key: &[u8], deadline: Option<u64>) -> Self {
        Self::pack(key, self.value(), b"", deadline, self.has_head())
    }

    /// Returns the bytes that precede a key of this length.
    #[inline]
    pub(in crate::kv) const fn header_bytes(
        key: usize,
        has_deadline: bool,
        has_head: bool,
    ) -> usize {
        1 + if has_head || key >= LONG_KEY { 4 } else { 0 } + if has_deadline { 8 } else { 0 }
    }

    fn pack(key: &[u8], value: &[u8], tail: &[u8], deadline: Option<u64>, hash: bool) -> Self {
        let long = hash || key.len() >= LONG_KEY;
        let header = Self::header_bytes(key.len(), deadline.is_some(), hash);
        let length = header + key.len() + value.len() + tail.len();
        let shared = is_shared(length, hash);
        let mut bytes = match shared {
            true => SharedRecord::buffer(length, deadline.is_some()),
            false => Vec::with_capacity(length),
        };
        let short = if long { LONG_KEY } else { key.len() };
        bytes.push(u8::from(deadline.is_some()) | (short as u8) << 1);
        if long {
            let kind = if hash { HAS_HEAD } else { 0 };
            bytes.extend_from_slice(&(key.len() as u32 | kind).to_le_bytes());
        }
        if let Some(deadline) = deadline {
            bytes.extend_from_slice(&deadline.to_le_bytes());
        }
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        bytes.extend_from_slice(tail);
        Self(if shared {
            Memory::Shared(Box::new(SharedRecord::new(bytes.into(), deadline.is_some())))
        } else {
            Memory::Own(bytes.into_boxed_slice())
        })
    }

    /// Decodes the output of [`Record::packed`]. Returns `None` if it is malformed.
    pub(crate) fn from_packed(packed: &[u8]) -> Option<Self> {
        let first = *packed.first()?;
        let header = if usize::from(first >> 1) == LONG_KEY { 5 } else { 1 };
        let fixed = header + usize::from(first & 1) * 8;
        if packed.len() < fixed {
            return None;
        }
        let (hash, (_, key, value)) = (has_head(packed), offsets(packed));
        let long = header == 5 && value - key < LONG_KEY && !hash;
        let is_valid = value <= packed.len() && !long;
        if !is_valid || hash && !is_hash_or_collection(&packed[value..]) {
            return None;
        }
        Some(Self(match is_shared(packed.len(), hash) {
            true => Memory::Shared(Box::new(SharedRecord::from_packed(packed))),
            false => Memory::Own(packed.into()),
        }))
    }

    /// Moves the bytes to a new allocation, unless a reply shares them.
    pub(crate) fn reallocate(&mut self) {
        match &mut self.0 {
            Memory::Own(bytes) => *bytes = Box::from(&bytes[..]),
            Memory::Shared(shared) => shared.reallocate(),
        }
    }

    /// Returns a hash of the whole record. Versions in log entries depend on its exact value.
    pub(in crate::kv) fn fingerprint(&self) -> u64 {
        let compute = |packed: &[u8]| super::hash(1, packed);
        match &self.0 {
            Memory::Own(_) => compute(self.packed()),
            Memory::Shared(shared) => shared.fingerprint(compute),
        }
    }

    #[inline]
    pub(in crate::kv) fn is_long_string(&self) -> bool {
        // The first test spares short records the parsing of their header.
        self.packed().len() > LONG_STRING_BYTES
            && !self.has_head()
            && self.value().len() >= LONG_STRING_BYTES
    }

    /// Like [`Record::fingerprint`], but a change of a long string need not hash all of it again.
    pub(in crate::kv) fn summed_fingerprint(&self) -> u64 {
        let start = offsets(self.packed()).2;
        let sum = match &self.0 {
            Memory::Own(_) => super::chunk_sum::of_value(self.value()),
            Memory::Shared(shared) => shared.sum(start),
        };
        super::hash(sum, &self.packed()[..start])
    }

    /// Sets or removes the deadline. A long string is copied only while it is shared.
    pub(in crate::kv) fn set_deadline(&mut self, deadline: Option<u64>) {
        let offset = offsets(self.packed()).0;
        let stays_shared = self.packed().len() >= SHARED_BYTES_MIN + DEADLINE_BYTES;
        match &mut self.0 {
            Memory::Shared(shared) if stays_shared => shared.set_deadline(offset, deadline),
            _ => *self = self.moved(self.key(), deadline),
        }
    }

    /// Returns the record as a reply that shares its allocation, if it is stored in that form.
    pub(crate) fn shared(&self) -> Option<Bytes> {
        match &self.0 {
            Memory::Own(_) => None,
            Memory::Shared(shared) => Some(shared.reply()),
        }
    }

    /// Returns the value in a reply from [`Record::shared`], given without its first byte.
    pub(super) fn value_in(packed: &[u8]) -> Option<&[u8]> {
        let long = packed.len() >= SHARED_BYTES_MIN;
        long.then(|| packed.get(offsets(packed).2..)).flatten()
    }

    /// Loads the record's first cache lines and its last, by reading one byte of each.
    #[inline(always)]
    pub(crate) fn touch(&self) -> u8 {
        let lines = self.packed().iter().step_by(CACHE_LINE_BYTES).take(TOUCHED_LINES_MAX);
        // The record is not aligned, so its end may be in a further line.
        lines.chain(self.packed().last()).fold(0, |sum, byte| sum ^ byte)
    }

    /// Starts loading the lines that [`Record::touch`] reads.
    pub(crate) fn prefetch(&self, cache: Prefetcher) {
        let packed = self.packed();
        cache.load(&packed[..packed.len().min(TOUCHED_LINES_MAX * CACHE_LINE_BYTES)]);
    }

    /// The key.
    #[inline(always)]
    pub(crate) fn key(&self) -> &[u8] {
        let packed = self.packed();
        let (_, key, value) = offsets(packed);
        &packed[key..value]
    }

    /// The value: a string, or the head of a hash.
    pub(crate) fn value(&self) -> &[u8] {
        let packed = self.packed();
        &packed[offsets(packed).2..]
    }

    /// The type of the collection, unless the value is a string or a hash.
    #[inline]
    pub(crate) fn kind(&self) -> Option<Kind> {
        self.has_head().then(|| Kind::from_number(*self.value().get(Head::BYTES)?)).flatten()
    }

    /// Resizes the value and returns it. The prefix is kept, and new bytes are zero.
    pub(crate) fn resize_value(&mut self, len: usize) -> &mut [u8] {
        if let Memory::Shared(_) = self.0 {
            self.0 = Memory::Own(self.packed().into());
        }
        let Memory::Own(bytes) = &mut self.0 else { unreachable!("just copied") };
        let start = offsets(bytes).2;
        if bytes.len() != start + len {
            let mut resized = std::mem::take(bytes).into_vec();
            resized.reserve_exact((start + len).saturating_sub(resized.len()));
            resized.resize(start + len, 0);
            *bytes = resized.into_boxed_slice();
        }
        &mut bytes[start..]
    }

    /// Like [`Record::resize_value`], for a string. A long one stays shareable, and is copied only
    /// if a reply shares it or its allocation is too small. `edit` may change only `ranges`.
    pub(crate) fn edit_string(
        &mut self,
        len: usize,
        ranges: impl Iterator<Item = Range<usize>>,
        edit: impl FnOnce(&mut [u8]),
    ) {
        let start = offsets(self.packed()).2;
        if !is_shared(start + len, false) {
            return edit(self.resize_value(len));
        }
        if let Memory::Own(bytes) = &self.0 {
            self.0 = Memory::Shared(Box::new(SharedRecord::from_packed(bytes)));
        }
        let Memory::Shared(shared) = &mut self.0 else { unreachable!("just copied") };
        shared.edit(start, len, ranges, edit);
    }

    /// Whether the value is a hash or a collection, not a string.
    #[inline(always)]
    pub(crate) fn has_head(&self) -> bool {
        has_head(self.packed())
    }

    /// The header of the hash or collection; none if the value is a string.
    #[inline]
    pub(crate) fn head(&self) -> Option<Head> {
        self.has_head().then(|| Head::from_bytes(self.value())).flatten()
    }

    /// Replaces the head of a hash or collection. Does nothing to a string.
    pub(crate) fn set_head(&mut self, head: Head) {
        if let (true, Memory::Own(bytes)) = (self.has_head(), &mut self.0) {
            let start = offsets(bytes).2;
            bytes[start..start + Head::BYTES].copy_from_slice(&head.to_bytes());
        }
    }

    /// Returns the time after which the key is expired, in Unix milliseconds, if it has a TTL.
    #[inline(always)]
    pub(crate) fn deadline(&self) -> Option<u64> {
        let packed = self.packed();
        if packed[0] & 1 == 0 {
            return None;
        }
        let start = offsets(packed).0;
        <[u8; 8]>::try_from(&packed[start..start + 8]).ok().map(u64::from_le_bytes)
    }

    /// Whether the key has not expired at this time.
    pub(crate) fn lives_at(&self, clock: u64) -> bool {
        self.deadline().is_none_or(|deadline| deadline >= clock)
    }

    /// Overwrites a string and its deadline in place. Returns false, and changes nothing, if the
    /// layout would change, the record is shareable, or it is not a string.
    #[inline(always)]
    pub(crate) fn overwrite(&mut self, value: &[u8], deadline: Option<u64>) -> bool {
        let Memory::Own(bytes) = &mut self.0 else { return false };
        let (at, _, start) = offsets(bytes);
        let fits = bytes.len() - start == value.len() && deadline.is_some() == (bytes[0] & 1 == 1);
        if !fits || has_head(bytes) {
            return false;
        }
        bytes[start..].copy_from_slice(value);
        if let Some(deadline) = deadline {
            bytes[at..at + 8].copy_from_slice(&deadline.to_le_bytes());
        }
        true
    }

    /// Returns the encoded record, which is also the input of the state digest.
    pub(crate) fn packed(&self) -> &[u8] {
        match &self.0 {
            Memory::Own(bytes) => bytes,
            Memory::Shared(shared) => shared.packed(),
        }
    }
}

/// Whether replies can share such a record. They cannot if it has a head, which changes in place.
const fn is_shared(length: usize, hash: bool) -> bool {
    length >= SHARED_BYTES_MIN && !hash
}

fn is_hash_or_collection(value: &[u8]) -> bool {
    match value.get(Head::BYTES..) {
        Some([ORDER_MARKER, order @ ..]) => order.len() % 4 == 0,
        Some(inline @ [kind, ..]) => {
            inline.len() >= PREFIX_BYTES && Kind::from_number(*kind).is_some()
        }
        rest => rest.is_some(),
    }
}

/// Returns the 4-byte key length, including its [`HAS_HEAD`] flag.
#[inline]
fn length_word(packed: &[u8]) -> u32 {
    u32::from_le_bytes([packed[1], packed[2], packed[3], packed[4]])
}

#[inline(always)]
fn has_head(packed: &[u8]) -> bool {
    usize::from(packed[0] >> 1) == LONG_KEY && length_word(packed) & HAS_HEAD != 0
}

/// Returns the offsets of the deadline, the key and the value.
#[inline]
fn offsets(packed: &[u8]) -> (usize, usize, usize) {
    let first = packed[0];
    let short = usize::from(first >> 1);
    let (length, deadline) = if short == LONG_KEY {
        ((length_word(packed) & !HAS_HEAD) as usize, 5)
    } else {
        (short, 1)
    };
    let key = deadline + usize::from(first & 1) * 8;
    (deadline, key, key + length)
}

#[cfg(test)]
mod tests;
