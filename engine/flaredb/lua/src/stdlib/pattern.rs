//! Matches Lua 5.1 patterns by backtracking, with bounded recursion and metered work.

use std::ops::Range;

const MAX_CAPTURES: usize = 32;
/// The most captures and repetitions that can be waiting to backtrack. Lua 5.2 has the same limit.
const MAX_DEPTH: usize = 200;
/// The work that is reported at once.
const BATCH: usize = 1024;

/// The text of the Lua error.
pub(super) type Error = &'static str;

/// The value of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capture<'a> {
    Text(&'a [u8]),
    /// The offset at which `()` matched.
    Position(usize),
}

#[derive(Clone, Copy)]
enum Slot {
    Open(usize),
    Closed(usize, usize),
    Position(usize),
}

/// Matches one pattern against one subject.
pub(super) struct Matcher<'a> {
    subject: &'a [u8],
    pattern: &'a [u8],
    slots: [Slot; MAX_CAPTURES],
    captures: usize,
    work: usize,
    /// Receives the number of bytes examined. It need not return.
    charge: &'a dyn Fn(usize),
}

impl<'a> Matcher<'a> {
    /// Creates a matcher. A leading `^` is an ordinary character here.
    pub(super) fn new(subject: &'a [u8], pattern: &'a [u8], charge: &'a dyn Fn(usize)) -> Self {
        let slots = [Slot::Position(0); MAX_CAPTURES];
        Self { subject, pattern, slots, captures: 0, work: 0, charge }
    }

    /// Returns the end of the match that starts at `start`.
    pub(super) fn match_at(&mut self, start: usize) -> Result<Option<usize>, Error> {
        self.captures = 0;
        self.match_rest(start, 0, 0)
    }

    /// Returns the first match that starts in `starts`.
    pub(super) fn find(&mut self, starts: Range<usize>) -> Result<Option<Range<usize>>, Error> {
        for start in starts {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// Returns the number of captures of the last match.
    pub(super) fn captures(&self) -> usize {
        self.captures
    }

    /// Returns a capture of the last match, which spans `whole`. Without captures, the first one
    /// is the whole match.
    pub(super) fn capture(&self, index: usize, whole: &Range<usize>) -> Result<Capture<'a>, Error> {
        match self.slots[..self.captures].get(index) {
            None if index == 0 => Ok(Capture::Text(&self.subject[whole.clone()])),
            None => Err("invalid capture index"),
            Some(Slot::Open(_)) => Err("unfinished capture"),
            Some(&Slot::Closed(start, end)) => Ok(Capture::Text(&self.subject[start..end])),
            Some(&Slot::Position(offset)) => Ok(Capture::Position(offset)),
        }
    }

    fn spend(&mut self, bytes: usize) {
        self.work += bytes + 1;
        if self.work >= BATCH {
            (self.charge)(std::mem::take(&mut self.work));
        }
    }

    /// Matches the pattern from offset `item` against the subject from offset `at`.
    fn match_rest(
        &mut self,
        mut at: usize,
        mut item: usize,
        depth: usize,
    ) -> Result<Option<usize>, Error> {
        if depth > MAX_DEPTH {
            return Err("pattern too complex");
        }
        loop {
            self.spend(0);
            let step = match self.pattern[item..] {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', ..] => return self.open(Slot::Position(at), at, item + 2, depth),
                [b'(', ..] => return self.open(Slot::Open(at), at, item + 1, depth),
                [b')', ..] => return self.close(at, item + 1, depth),
                [b'%', b'b', open, close, ..] => self.balanced(at, open, close).zip(Some(item + 4)),
                [b'%', b'b', ..] => return Err("unbalanced pattern"),
                [b'%', b'f', b'[', ..] => self.frontier(at, item + 2)?.map(|next| (at, next)),
                [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern"),
                [b'%', digit @ b'0'..=b'9', ..] => self.repeated(at, digit)?.zip(Some(item + 2)),
                _ => {
                    let class = self.class_at(item)?;
                    let next = item + class.len();
                    match self.pattern.get(next) {
                        Some(&suffix @ (b'?' | b'*' | b'+' | b'-')) => {
                            return self.repeat(class, suffix, at, next + 1, depth);
                        }
                        _ => self.accepts(class, at).then_some((at + 1, next)),
                    }
                }
            };
            let Some(step) = step else { return Ok(None) };
            (at, item) = step;
        }
    }

    /// Matches a repetition of `class`, and then the pattern from `next`.
    fn repeat(
        &mut self,
        class: &[u8],
        suffix: u8,
        start: usize,
        next: usize,
        depth: usize,
    ) -> Result<Option<usize>, Error> {
        let mut at = start;
        if suffix == b'-' {
            loop {
                let end = self.match_rest(at, next, depth + 1)?;
                if end.is_some() || !self.accepts(class, at) {
                    return Ok(end);
                }
                at += 1;
            }
        }
        while (suffix != b'?' || at == start) && self.accepts(class, at) {
            at += 1;
        }
        for at in (start + usize::from(suffix == b'+')..=at).rev() {
            if let Some(end) = self.match_rest(at, next, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn open(
        &mut self,
        slot: Slot,
        at: usize,
        next: usize,
        depth: usize,
    ) -> Result<Option<usize>, Error> {
        *self.slots.get_mut(self.captures).ok_or("too many captures")? = slot;
        self.captures += 1;
        let end = self.match_rest(at, next, depth + 1)?;
        if end.is_none() {
            self.captures -= 1;
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, next: usize, depth: usize) -> Result<Option<usize>, Error> {
        for index in (0..self.captures).rev() {
            let Slot::Open(start) = self.slots[index] else { continue };
            self.slots[index] = Slot::Closed(start, at);
            let end = self.match_rest(at, next, depth + 1)?;
            if end.is_none() {
                self.slots[index] = Slot::Open(start);
            }
            return Ok(end);
        }
        Err("invalid pattern capture")
    }

    /// Matches `%b`, and returns its end in the subject.
    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Option<usize> {
        if self.subject.get(at) != Some(&open) {
            return None;
        }
        let mut level = 1;
        for offset in at + 1..self.subject.len() {
            self.spend(0);
            if self.subject[offset] == close {
                level -= 1;
                if level == 0 {
                    return Some(offset + 1);
                }
            } else if self.subject[offset] == open {
                level += 1;
            }
        }
        None
    }

    /// Matches the set of a `%f`, and returns its end in the pattern.
    fn frontier(&mut self, at: usize, item: usize) -> Result<Option<usize>, Error> {
        let set = self.class_at(item)?;
        let before = at.checked_sub(1).map_or(0, |offset| self.subject[offset]);
        let after = self.subject.get(at).copied().unwrap_or(0);
        Ok((!contains(set, before) && contains(set, after)).then_some(item + set.len()))
    }

    /// Matches a back reference, and returns its end in the subject.
    fn repeated(&mut self, at: usize, digit: u8) -> Result<Option<usize>, Error> {
        match self.slots[..self.captures].get(usize::from(digit.wrapping_sub(b'1'))) {
            None | Some(Slot::Open(_)) => Err("invalid capture index"),
            Some(Slot::Position(_)) => Ok(None),
            Some(&Slot::Closed(start, end)) => {
                self.spend(end - start);
                let text = &self.subject[start..end];
                Ok(self.subject[at..].starts_with(text).then_some(at + text.len()))
            }
        }
    }

    /// Returns the single-character class that starts at `item`.
    fn class_at(&mut self, item: usize) -> Result<&'a [u8], Error> {
        let rest = &self.pattern[item..];
        let len = match rest {
            [b'%'] => return Err("malformed pattern (ends with '%')"),
            [b'%', ..] => 2,
            [b'[', ..] => {
                // The first member may be a `]`.
                let mut end = if rest.get(1) == Some(&b'^') { 2 } else { 1 };
                loop {
                    self.spend(0);
                    let member = rest.get(end).ok_or("malformed pattern (missing ']')")?;
                    end += if *member == b'%' { 2 } else { 1 };
                    if rest.get(end) == Some(&b']') {
                        break end + 1;
                    }
                }
            }
            _ => 1,
        };
        Ok(&rest[..len])
    }

    fn accepts(&mut self, class: &[u8], at: usize) -> bool {
        self.spend(class.len());
        at < self.subject.len() && contains(class, self.subject[at])
    }
}

fn contains(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => in_named_class(*letter, byte),
        [b'[', b'^', members @ .., b']'] => !in_set(members, byte),
        [b'[', members @ .., b']'] => in_set(members, byte),
        _ => class[0] == byte,
    }
}

fn in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (found, rest) = match members {
            [] => return false,
            [b'%', letter, rest @ ..] => (in_named_class(*letter, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if found {
            return true;
        }
        members = rest;
    }
}

fn in_named_class(letter: u8, byte: u8) -> bool {
    let found = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b'\t'..=b'\r' | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    found != letter.is_ascii_uppercase()
}
