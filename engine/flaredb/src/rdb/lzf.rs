//! Decompression of LZF, which Redis uses for long strings. The `lzf` crate is deprecated.
//!
//! The input is a sequence of runs. A control byte `n` below 32 is followed by `n + 1` literal
//! bytes. Any other is a back-reference: its top three bits are the length minus 2 (if 7, add the
//! next byte), and its low five bits with the following byte are the distance minus 1.

/// Expands to exactly this many bytes; none if the data is not such.
pub(super) fn expand(mut data: &[u8], length: usize) -> Option<Vec<u8>> {
    // The length is only a promise: room for a usual ratio, more when there is need.
    let mut out = Vec::with_capacity(length.min(data.len().saturating_mul(4)));
    while let Some((&first, rest)) = data.split_first() {
        let first = usize::from(first);
        if first < 32 {
            let (plain, rest) = rest.split_at_checked(first + 1)?;
            out.extend_from_slice(plain);
            data = rest;
        } else {
            let (more, rest) = if first >> 5 == 7 { rest.split_first()? } else { (&0, rest) };
            let (&low, rest) = rest.split_first()?;
            let count = (first >> 5) + usize::from(*more) + 2;
            let back = ((first & 31) << 8) + usize::from(low) + 1;
            repeat(&mut out, back, count)?;
            data = rest;
        }
        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}

/// Appends `count` bytes, copied from `back` bytes before the end. The ranges may overlap.
fn repeat(out: &mut Vec<u8>, back: usize, count: usize) -> Option<()> {
    let from = out.len().checked_sub(back)?;
    let mut left = count;
    while left > 0 {
        let part = left.min(out.len() - from);
        out.extend_from_within(from..from + part);
        left -= part;
    }
    Some(())
}
