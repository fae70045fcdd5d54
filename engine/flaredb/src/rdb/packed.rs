//! Compact encodings, each stored as one string: zipmap (up to Redis 2.4), ziplist (up to 6),
//! listpack and intset. Each decodes to a flat sequence of items.

/// The most items that are read of a hash: only small hashes are packed. A compressed string of a
/// few megabytes can expand to hundreds of millions of items, each of which would be an allocation.
const ITEMS_MAX: usize = 1 << 20;

/// A string, which is stored as an integer if it is the decimal form of one.
#[derive(Clone, Copy)]
pub(super) enum Item<'a> {
    Integer(i64),
    String(&'a [u8]),
}

impl Item<'_> {
    pub(super) fn integer(self) -> Option<i64> {
        match self {
            Self::Integer(number) => Some(number),
            Self::String(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        }
    }

    fn to_vec(self) -> Vec<u8> {
        match self {
            Self::Integer(number) => number.to_string().into_bytes(),
            Self::String(text) => text.to_vec(),
        }
    }
}

/// Decodes the next item. Returns `None` if it is malformed or missing.
type Decode = for<'a> fn(&mut Rest<'a>) -> Option<Item<'a>>;

/// The items of a string that has been validated.
#[derive(Clone)]
pub(super) struct Items<'a> {
    rest: Rest<'a>,
    decode: Decode,
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        (self.decode)(&mut self.rest)
    }
}

impl Items<'_> {
    /// Copies the items. Returns `None` if there are more than [`ITEMS_MAX`].
    pub(super) fn into_strings(mut self) -> Option<Vec<Vec<u8>>> {
        let strings = self.by_ref().take(ITEMS_MAX).map(Item::to_vec).collect();
        self.next().is_none().then_some(strings)
    }
}

/// The unread part of a packed string.
#[derive(Clone)]
struct Rest<'a>(&'a [u8]);

impl<'a> Rest<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1).map(|taken| taken[0])
    }

    /// The items' usual length, in four bytes; large numbers first if so.
    fn length(&mut self, big_endian: bool) -> Option<usize> {
        let bytes = self.take(4)?.try_into().ok()?;
        let length = if big_endian { u32::from_be_bytes(bytes) } else { u32::from_le_bytes(bytes) };
        usize::try_from(length).ok()
    }

    /// A little-endian signed integer of `bytes` bytes.
    fn number(&mut self, bytes: usize) -> Option<Item<'a>> {
        let mut wide = [0; 8];
        wide[8 - bytes..].copy_from_slice(self.take(bytes)?);
        // The bytes are the upper ones: moved down, the sign stays.
        integer(i64::from_le_bytes(wide) >> (64 - 8 * bytes))
    }

    fn string(&mut self, length: usize) -> Option<Item<'a>> {
        self.take(length).map(Item::String)
    }
}

fn integer<'a>(number: i64) -> Option<Item<'a>> {
    Some(Item::Integer(number))
}

/// A length of 12 to 14 bits: the lower bits of the first byte, and all of the second.
fn joined(first: u8, mask: u8, second: u8) -> usize {
    usize::from(first & mask) << 8 | usize::from(second)
}

/// Validates a string that begins with its length, has its item count at `count_at`, and ends with
/// 255. Returns `None` if it is malformed.
fn items(data: &[u8], count_at: usize, decode: Decode) -> Option<Items<'_>> {
    let mut head = Rest(data);
    let whole = head.length(false)? == data.len();
    let count = u16::from_le_bytes(data.get(count_at..count_at + 2)?.try_into().ok()?);
    let (&end, inner) = data.get(count_at + 2..)?.split_last()?;
    let (mut rest, mut found) = (Rest(inner), 0);
    while !rest.0.is_empty() {
        decode(&mut rest)?;
        found += 1;
    }
    // The largest count means that there are too many to say.
    let counted = count == u16::MAX || usize::from(count) == found;
    (whole && end == 255 && counted).then_some(Items { rest: Rest(inner), decode })
}

/// Returns the size of the back length that follows a listpack item of `length` bytes.
pub(super) const fn back_length_bytes(length: usize) -> usize {
    (length | 1).ilog2() as usize / 7 + 1
}

/// The items of a listpack. Each is followed by its own length, for reading backwards.
pub(super) fn listpack(data: &[u8]) -> Option<Items<'_>> {
    items(data, 4, |rest| {
        let before = rest.0.len();
        let item = match rest.byte()? {
            small @ ..=0x7f => integer(small.into()),
            first @ 0x80..=0xbf => rest.string(usize::from(first & 0x3f)),
            first @ 0xc0..=0xdf => {
                let unsigned = joined(first, 0x1f, rest.byte()?) as i64;
                integer(if unsigned < 1 << 12 { unsigned } else { unsigned - (1 << 13) })
            }
            first @ 0xe0..=0xef => {
                let length = joined(first, 0x0f, rest.byte()?);
                rest.string(length)
            }
            0xf0 => {
                let length = rest.length(false)?;
                rest.string(length)
            }
            0xf1 => rest.number(2),
            0xf2 => rest.number(3),
            0xf3 => rest.number(4),
            0xf4 => rest.number(8),
            _ => None,
        }?;
        let length = before - rest.0.len();
        // Redis 7.0 writes a leading zero for exactly these lengths. Later servers do not.
        if matches!(length, 0x3fff | 0x1f_ffff | 0xfff_ffff) && rest.0.first() == Some(&0) {
            rest.byte()?;
        }
        rest.take(back_length_bytes(length))?;
        Some(item)
    })
}

/// The items of a ziplist. Each begins with the length of the one before it.
pub(super) fn ziplist(data: &[u8]) -> Option<Items<'_>> {
    items(data, 8, |rest| {
        if rest.byte()? == 254 {
            rest.take(4)?;
        }
        match rest.byte()? {
            first @ ..=0x3f => rest.string(first.into()),
            first @ 0x40..=0x7f => {
                let length = joined(first, 0x3f, rest.byte()?);
                rest.string(length)
            }
            0x80..=0xbf => {
                let length = rest.length(true)?;
                rest.string(length)
            }
            0xc0 => rest.number(2),
            0xd0 => rest.number(4),
            0xe0 => rest.number(8),
            0xf0 => rest.number(3),
            0xfe => rest.number(1),
            first @ 0xf1..=0xfd => integer(i64::from(first) - 0xf1),
            _ => None,
        }
    })
}

/// The items of an intset: the width of an integer, the count, and the integers.
pub(super) fn intset(data: &[u8]) -> Option<Items<'_>> {
    let mut rest = Rest(data);
    let (width, count) = (rest.length(false)?, rest.length(false)?);
    let decode: Decode = match width {
        2 => |rest| rest.number(2),
        4 => |rest| rest.number(4),
        8 => |rest| rest.number(8),
        _ => return None,
    };
    (count.checked_mul(width)? == rest.0.len()).then_some(Items { rest, decode })
}

/// The items of a zipmap. After the length of a value stands how many unused bytes follow it.
pub(super) fn zipmap(data: &[u8]) -> Option<Vec<Vec<u8>>> {
    fn length(rest: &mut Rest<'_>, first: u8) -> Option<usize> {
        if first == 254 { rest.length(false) } else { Some(first.into()) }
    }
    let mut rest = Rest(data);
    let count = rest.byte()?;
    let mut items = Vec::new();
    while items.len() < ITEMS_MAX {
        match rest.byte()? {
            255 => break,
            first => {
                let name = length(&mut rest, first)?;
                items.push(rest.take(name)?.to_vec());
            }
        }
        let first = rest.byte().filter(|first| *first != 255)?;
        let value = length(&mut rest, first)?;
        let unused = rest.byte()?;
        items.push(rest.take(value)?.to_vec());
        rest.take(unused.into())?;
    }
    // From 254 on, the count is not kept.
    let counted = count >= 254 || usize::from(count) * 2 == items.len();
    (rest.0.is_empty() && counted).then_some(items)
}
