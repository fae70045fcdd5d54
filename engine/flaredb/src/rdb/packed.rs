//! Compact encodings of small hashes: zipmap (up to Redis 2.4), ziplist (up to 6) and listpack.
//! Each decodes to a flat list of items: name, value, ...

/// The most items that are read: only small hashes are packed. A compressed string of a few
/// megabytes can expand to hundreds of millions of items, each of which would take memory.
const ITEMS_MAX: usize = 1 << 20;

/// What is left of such a string.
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

    /// A number of so many bytes, as the text that it stands for.
    fn number(&mut self, bytes: usize) -> Option<Vec<u8>> {
        let mut wide = [0; 8];
        wide[8 - bytes..].copy_from_slice(self.take(bytes)?);
        // The bytes are the upper ones: moved down, the sign stays.
        text(i64::from_le_bytes(wide) >> (64 - 8 * bytes))
    }

    fn string(&mut self, length: usize) -> Option<Vec<u8>> {
        self.take(length).map(<[u8]>::to_vec)
    }
}

fn text(number: i64) -> Option<Vec<u8>> {
    Some(number.to_string().into_bytes())
}

/// A length of 12 to 14 bits: the lower bits of the first byte, and all of the second.
fn joined(first: u8, mask: u8, second: u8) -> usize {
    usize::from(first & mask) << 8 | usize::from(second)
}

/// Reads all items of a string that begins with its length and, at this place, the number of items,
/// and ends with 255; none if it is damaged.
fn items(
    data: &[u8],
    count_at: usize,
    next: impl Fn(&mut Rest<'_>) -> Option<Vec<u8>>,
) -> Option<Vec<Vec<u8>>> {
    let mut head = Rest(data);
    let whole = head.length(false)? == data.len();
    let count = u16::from_le_bytes(data.get(count_at..count_at + 2)?.try_into().ok()?);
    let (&end, inner) = data.get(count_at + 2..)?.split_last()?;
    let mut rest = Rest(inner);
    let mut items = Vec::new();
    while !rest.0.is_empty() && items.len() < ITEMS_MAX {
        items.push(next(&mut rest)?);
    }
    // The largest count means that there are too many to say.
    let counted = count == u16::MAX || usize::from(count) == items.len();
    (whole && end == 255 && counted && rest.0.is_empty()).then_some(items)
}

/// The items of a listpack. Each is followed by its own length, for reading backwards.
pub(super) fn listpack(data: &[u8]) -> Option<Vec<Vec<u8>>> {
    items(data, 4, |rest| {
        let before = rest.0.len();
        let item = match rest.byte()? {
            small @ ..=0x7f => text(small.into()),
            first @ 0x80..=0xbf => rest.string(usize::from(first & 0x3f)),
            first @ 0xc0..=0xdf => {
                let unsigned = joined(first, 0x1f, rest.byte()?) as i64;
                text(if unsigned < 1 << 12 { unsigned } else { unsigned - (1 << 13) })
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
        rest.take(match before - rest.0.len() {
            ..128 => 1,
            128..16_383 => 2,
            16_383..2_097_151 => 3,
            2_097_151..268_435_455 => 4,
            _ => 5,
        })?;
        Some(item)
    })
}

/// The items of a ziplist. Each begins with the length of the one before it.
pub(super) fn ziplist(data: &[u8]) -> Option<Vec<Vec<u8>>> {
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
            first @ 0xf1..=0xfd => text(i64::from(first) - 0xf1),
            _ => None,
        }
    })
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
                items.push(rest.string(name)?);
            }
        }
        let first = rest.byte().filter(|first| *first != 255)?;
        let value = length(&mut rest, first)?;
        let unused = rest.byte()?;
        items.push(rest.string(value)?);
        rest.take(unused.into())?;
    }
    // From 254 on, the count is not kept.
    let counted = count >= 254 || usize::from(count) * 2 == items.len();
    (rest.0.is_empty() && counted).then_some(items)
}
