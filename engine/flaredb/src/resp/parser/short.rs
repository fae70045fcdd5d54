//! Parses a common command in one pass: it is complete, and all its lengths are below 1,000.

use super::Limits;

/// Appends the places of such a command's arguments, and returns its length. Returns `None` for any
/// other input, or near a limit; the places are then incomplete.
#[inline]
pub(super) fn array(input: &[u8], limits: &Limits, places: &mut Vec<(u32, u32)>) -> Option<usize> {
    let (count, mut rest) = length(input.strip_prefix(b"*")?)?;
    if count > limits.arguments_max {
        return None;
    }
    for _ in 0..count {
        let (bytes, word) = length(rest.strip_prefix(b"$")?)?;
        rest = word.get(bytes + 2..).filter(|_| bytes <= limits.bulk_bytes_max)?;
        let start = input.len() - word.len();
        places.push((start as u32, (start + bytes) as u32));
    }
    let end = input.len() - rest.len();
    (end <= limits.command_bytes_max).then_some(end)
}

/// Returns the number on a line of up to three digits, and the input after that line.
#[inline(always)]
pub(super) fn length(input: &[u8]) -> Option<(usize, &[u8])> {
    let digit = |byte: &u8| usize::from(byte - b'0');
    match input {
        [a @ b'0'..=b'9', b'\r', _, rest @ ..] => Some((digit(a), rest)),
        [a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', _, rest @ ..] => {
            Some((digit(a) * 10 + digit(b), rest))
        }
        [a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', _, rest @ ..] => {
            Some((digit(a) * 100 + digit(b) * 10 + digit(c), rest))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::Parser;
    use super::*;
    use crate::resp::{Version, Writer};

    #[test]
    fn one_pass_agrees_with_the_incremental_parser() {
        let wide = Limits::for_values(2000);
        let few = Limits { arguments_max: 1, ..wide };
        let small = Limits { command_bytes_max: 500, ..wide };
        for bytes in 0..1100 {
            let (word, mut input) = ("x".repeat(bytes), b"*2\r\n$1\r\na\r\n".to_vec());
            Writer::new(&mut input, Version::Two).bulk(word.as_bytes());
            assert!(input.ends_with(format!("${bytes}\r\n{word}\r\n").as_bytes()));
            let end = array(&input, &wide, &mut Vec::new());
            assert_eq!(end, (bytes < 1000).then_some(input.len()));
            for limits in [wide, few, small, Limits::for_values(100)] {
                let (mut whole, mut steps) = (Parser::default(), Parser::default());
                assert_eq!(whole.next(&input, &limits), steps.resume(&input, &limits));
                assert_eq!(whole.places, steps.places);
            }
        }
    }
}
