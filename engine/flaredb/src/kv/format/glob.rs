//! Glob patterns of KEYS, SCAN and CONFIG GET: `*`, `?`, `[a-c]`, `[^x]` and `\` before a literal.
//!
//! Matching is charged in steps, each of which takes constant time. The steps decide where a page
//! of a logged scan ends, so counting them differently needs a new command version.

/// The most steps for one name, or for all names of a command that has no pages: about 50 ms.
pub(crate) const STEPS_MAX: u64 = 16 << 20;

/// The error for a match that exceeds [`STEPS_MAX`].
pub(crate) const TOO_HARD: &str = "ERR the pattern takes too long to match a name; use fewer stars";

/// Returns whether the whole text matches the pattern, in O(pattern × text) time at worst.
#[cfg(test)]
pub(crate) fn matches(pattern: &[u8], text: &[u8]) -> bool {
    Pattern::new(pattern).matches_within(text, &mut { u64::MAX }).unwrap_or(false)
}

/// A pattern to match against many names. Each class is parsed once, when a name first reaches it.
pub(crate) struct Pattern<'a> {
    bytes: &'a [u8],
    classes: Vec<Class>,
}

/// The start of an element of a pattern.
#[derive(Clone, Copy, Default)]
struct Position {
    offset: usize,
    /// The number of classes before it.
    classes: usize,
}

impl<'a> Pattern<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, classes: Vec::new() }
    }

    /// Returns whether this is `*`.
    pub(crate) fn matches_everything(&self) -> bool {
        self.bytes == b"*"
    }

    /// Returns the length of the classes that have been parsed, which no step accounts for.
    pub(crate) fn parsed_bytes(&self) -> usize {
        self.classes.iter().map(|class| class.length).sum()
    }

    /// Returns whether the whole text matches, or `None` if `steps` runs out first.
    pub(crate) fn matches_within(&mut self, text: &[u8], steps: &mut u64) -> Option<bool> {
        let (mut at, mut matched) = (Position::default(), 0);
        // The element after the latest star, and the end of the text that the star has consumed.
        let mut star: Option<(Position, usize)> = None;
        loop {
            *steps = steps.checked_sub(1)?;
            if self.bytes.get(at.offset) == Some(&b'*') {
                at.offset += 1;
                star = Some((at, matched));
                continue;
            }
            let Some(byte) = text.get(matched) else { return Some(at.offset >= self.bytes.len()) };
            match (self.advance(at, *byte), &mut star) {
                (Some(next), _) => (at, matched) = (next, matched + 1),
                (None, Some((after, consumed))) => {
                    *consumed += 1;
                    (at, matched) = (*after, *consumed);
                }
                (None, None) => return Some(false),
            }
        }
    }

    /// Returns the next position if the element at `at` matches the byte.
    fn advance(&mut self, mut at: Position, byte: u8) -> Option<Position> {
        at.offset += match &self.bytes[at.offset..] {
            [] => None,
            [b'?', ..] => Some(1),
            [b'\\', literal, ..] => (*literal == byte).then_some(2),
            [b'[', rest @ ..] => {
                if at.classes == self.classes.len() {
                    self.classes.push(Class::parse(rest));
                }
                let class = &self.classes[at.classes];
                at.classes += 1;
                class.contains(byte).then_some(1 + class.length)
            }
            [literal, ..] => (*literal == byte).then_some(1),
        }?;
        Some(at)
    }
}

/// The bytes that a `[...]` element matches.
struct Class {
    /// One bit for each byte that it lists.
    listed: [u64; 4],
    is_negated: bool,
    /// Its length in the pattern, without the opening bracket.
    length: usize,
}

impl Class {
    /// Parses the text after an opening bracket. An unclosed class ends with the pattern.
    fn parse(text: &[u8]) -> Self {
        let is_negated = text.first() == Some(&b'^');
        let mut class = Self { listed: [0; 4], is_negated, length: usize::from(is_negated) };
        loop {
            let (from, to, length) = match text[class.length..] {
                [] => return class,
                [b'\\', literal, ..] => (literal, literal, 2),
                [b']', ..] => return Self { length: class.length + 1, ..class },
                [from, b'-', to, ..] => (from.min(to), from.max(to), 3),
                [literal, ..] => (literal, literal, 1),
            };
            class.insert(from, to);
            class.length += length;
        }
    }

    fn insert(&mut self, from: u8, to: u8) {
        for word in from / 64..=to / 64 {
            let (low, high) = (from.max(word * 64) % 64, to.min(word * 64 + 63) % 64);
            self.listed[usize::from(word)] |= (u64::MAX << low) & (u64::MAX >> (63 - high));
        }
    }

    fn contains(&self, byte: u8) -> bool {
        let is_listed = (self.listed[usize::from(byte / 64)] >> (byte % 64)) & 1 == 1;
        is_listed != self.is_negated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_as_redis_does() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hello", false),
            ("*a*b*c", "xxaxxbxxc", true),
            ("*a*b*c", "xxaxxbxx", false),
            ("a**b", "ab", true),
            ("[abc", "c", true),
            ("[^", "a", true),
            ("[]a", "a", false),
            ("[\\]]", "]", true),
            ("*[ab][cd]*[ef]", "acxbdbf", true),
            ("*[ab][cd]*[ef]", "abxdf", false),
            ("key:*", "key:1", true),
            ("*:1", "key:11", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn many_stars_do_not_take_for_ever() {
        let pattern = "*a".repeat(40);
        let text = "a".repeat(20_000) + "b";
        assert!(!matches(pattern.as_bytes(), text.as_bytes()));
        let mut steps = 1000;
        let mut pattern = Pattern::new(pattern.as_bytes());
        assert_eq!(pattern.matches_within(text.as_bytes(), &mut steps), None);
        assert_eq!(Pattern::new(b"*").matches_within(b"a", &mut 9), Some(true));
    }

    #[test]
    fn a_range_has_exactly_the_bytes_between_its_ends() {
        let ends = [0, 1, 63, 64, 65, 127, 128, 191, 192, 254, 255];
        for (from, to) in ends.into_iter().flat_map(|from| ends.map(|to| (from, to))) {
            for byte in 0..=255 {
                let is_inside = (from.min(to)..=from.max(to)).contains(&byte);
                assert_eq!(matches(&[b'[', from, b'-', to, b']'], &[byte]), is_inside);
                assert_eq!(matches(&[b'[', b'^', from, b'-', to, b']'], &[byte]), !is_inside);
            }
        }
    }

    #[test]
    fn a_class_is_parsed_once_and_takes_one_step() {
        let text = format!("*[{}]", "z".repeat(30_000));
        let mut pattern = Pattern::new(text.as_bytes());
        for (name, expected) in [(b"abcd", false), (b"abcz", true)] {
            let mut steps = 6;
            assert_eq!(pattern.matches_within(name, &mut steps), Some(expected));
            assert_eq!((steps, pattern.parsed_bytes()), (0, 30_001));
        }
    }
}
