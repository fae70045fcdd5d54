//! Parses requests: arrays of bulk strings, or inline commands.
//!
//! The parser records argument offsets instead of copying; the caller consumes the input after
//! executing the command. Parsing resumes where an incomplete command ended, so the work stays
//! linear even if a command arrives byte by byte.

use super::number::parse_i64;

mod discard;
mod short;
#[cfg(test)]
mod tests;

pub(crate) use discard::Discard;

/// The longest line of an inline command.
const INLINE_BYTES_MAX: usize = 64 * 1024;
/// The longest line that gives a length; a length has at most 20 characters.
const LENGTH_LINE_BYTES_MAX: usize = 32;
/// The size of a command, of the commands of a transaction, and of the effects of a script. The
/// engine's limit leaves room for what a node adds to them.
pub(crate) const COMMAND_BYTES_MAX: usize = 96 << 20;
/// Places of arguments kept allocated between commands.
const PLACES_KEPT: usize = 1024;

/// Size limits for client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Maximum size of one argument, in bytes.
    pub(crate) bulk_bytes_max: usize,
    /// Maximum number of arguments per command.
    pub(crate) arguments_max: usize,
    /// Maximum size of one command, in bytes.
    pub(crate) command_bytes_max: usize,
}

impl Limits {
    /// Limits for unauthenticated clients.
    pub(crate) const STRANGER: Self =
        Self { bulk_bytes_max: 16 * 1024, arguments_max: 10, command_bytes_max: 64 * 1024 };

    /// Limits for values of up to this many bytes.
    #[must_use]
    pub(crate) fn for_values(value_bytes_max: usize) -> Self {
        Self {
            bulk_bytes_max: value_bytes_max,
            arguments_max: 1024 * 1024,
            command_bytes_max: COMMAND_BYTES_MAX.max(value_bytes_max.saturating_add(1 << 20)),
        }
    }

    /// Whether these words are few and short enough to be sent as one command.
    pub(crate) fn allows_command(&self, words: &[&[u8]]) -> bool {
        let digits = |length: usize| length.max(1).ilog10() as usize + 1;
        let bytes = words.iter().map(|word| "$\r\n\r\n".len() + digits(word.len()) + word.len());
        words.len() <= self.arguments_max && bytes.sum::<usize>() <= self.command_bytes_max
    }
}

/// Malformed RESP or an exceeded [`Limits`] value. The parser cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    /// The argument count is invalid or too large. State unchanged.
    #[error("invalid multibulk length")]
    ArrayLength,
    /// Too many arguments before authentication. State unchanged.
    #[error("unauthenticated multibulk length")]
    StrangerArrayLength,
    /// An argument length is invalid. State unchanged.
    #[error("invalid bulk length")]
    BulkLength,
    /// An argument exceeds this size limit. State unchanged.
    #[error("invalid bulk length: value_bytes_max is {0}")]
    ValueLength(usize),
    /// An argument is too long before authentication. State unchanged.
    #[error("unauthenticated bulk length")]
    StrangerBulkLength,
    /// An argument starts with this byte instead of `$`. State unchanged.
    #[error("expected '$', got '{}'", printable(*.0))]
    NotBulk(u8),
    /// An inline command is too long. State unchanged.
    #[error("too big inline request")]
    InlineLength,
    /// An inline command has an unclosed quote. State unchanged.
    #[error("unbalanced quotes in request")]
    Quotes,
    /// The command as a whole is too long. State unchanged.
    #[error("too big command")]
    CommandLength,
}

fn printable(byte: u8) -> char {
    match byte {
        b'\r' | b'\n' => ' ',
        b' '..=b'~' => char::from(byte),
        _ => '?',
    }
}

/// The arguments of a command, the name first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Args<'a> {
    bytes: &'a [u8],
    places: &'a [(u32, u32)],
}

impl<'a> Args<'a> {
    /// Returns an upper bound on the size of all arguments.
    #[inline]
    pub(crate) fn span(&self) -> usize {
        self.places.last().map_or(0, |(_, end)| *end as usize)
    }

    /// Returns the number of arguments, including the command name.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.places.len()
    }

    /// Returns whether there are no arguments.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Returns the argument at this index, or an empty slice if it is out of range.
    #[must_use]
    #[inline]
    pub(crate) fn at(&self, number: usize) -> &'a [u8] {
        match self.places.get(number) {
            Some(&(start, end)) => &self.bytes[start as usize..end as usize],
            None => b"",
        }
    }

    /// Returns the arguments without the first `number`.
    #[must_use]
    pub(crate) fn after(&self, number: usize) -> Self {
        Self { places: self.places.get(number..).unwrap_or_default(), ..*self }
    }

    /// Iterates over the arguments from this index.
    pub(crate) fn from(&self, number: usize) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        let bytes = self.bytes;
        let places = self.places.get(number..).unwrap_or_default();
        places.iter().map(move |&(start, end)| &bytes[start as usize..end as usize])
    }

    /// A quick test that is true if an argument after the name starts with this byte.
    #[inline]
    pub(crate) fn may_start_with(&self, byte: u8) -> bool {
        let places = self.places.get(1..).unwrap_or_default();
        places.iter().any(|(start, _)| self.bytes.get(*start as usize) == Some(&byte))
    }

    /// Copies the arguments so that they outlive the input buffer.
    #[must_use]
    pub(crate) fn keep(&self) -> KeptArgs {
        KeptArgs::from_words(self.from(0))
    }
}

/// Owned arguments, for a command that is executed later.
#[derive(Clone, Debug)]
pub(crate) struct KeptArgs {
    bytes: Vec<u8>,
    places: Vec<(u32, u32)>,
}

impl KeptArgs {
    /// Copies words whose total size is below 4 GiB.
    pub(crate) fn from_words(words: impl Iterator<Item: AsRef<[u8]>>) -> Self {
        let (mut bytes, mut places) = (Vec::new(), Vec::with_capacity(words.size_hint().0));
        for word in words {
            let start = bytes.len() as u32;
            bytes.extend_from_slice(word.as_ref());
            places.push((start, bytes.len() as u32));
        }
        Self { bytes, places }
    }

    /// Borrows the arguments.
    #[must_use]
    pub(crate) fn args(&self) -> Args<'_> {
        Args { bytes: &self.bytes, places: &self.places }
    }

    /// Returns the memory usage, in bytes.
    #[must_use]
    pub(crate) fn size(&self) -> usize {
        self.bytes.len() + size_of_val(&self.places[..])
    }
}

/// An incremental parser of RESP requests.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    places: Vec<(u32, u32)>,
    /// How far the input has been understood.
    at: usize,
    /// Arguments still to come, once the array's length is known.
    left: Option<usize>,
    /// Length of the argument that is coming, once it is known.
    bulk: Option<usize>,
    /// The length of the last command, if it is to be parsed again. Otherwise zero.
    postponed: u32,
    /// The unquoted words of an inline command.
    words: Vec<u8>,
    inline: bool,
}

impl Parser {
    /// Parses the command at the start of `input`. Returns its length in bytes, or `None` if it is
    /// incomplete; the next call must then pass the same bytes with more appended.
    ///
    /// # Errors
    /// The input is malformed or exceeds a limit. The parser cannot continue.
    #[inline]
    pub(crate) fn next(
        &mut self,
        input: &[u8],
        limits: &Limits,
    ) -> Result<Option<usize>, ProtocolError> {
        if self.at == 0 {
            self.start();
            if let Some(length) = short::array(input, limits, &mut self.places) {
                return Ok(Some(length));
            }
            self.places.clear();
            match input.first() {
                None => return Ok(None),
                Some(b'*') => {}
                Some(_) => self.inline = true,
            }
        }
        self.resume(input, limits)
    }

    /// Frees the memory that a command with many arguments has needed, unless it is incomplete.
    #[inline]
    pub(crate) fn trim(&mut self) {
        if self.at == 0 && self.places.capacity() > PLACES_KEPT {
            self.places.clear();
            self.places.shrink_to(PLACES_KEPT);
        }
    }

    #[inline(never)]
    fn resume(&mut self, input: &[u8], limits: &Limits) -> Result<Option<usize>, ProtocolError> {
        let done = if self.inline { self.line(input)? } else { self.array(input, limits)? };
        if !done {
            let unfinished = input.len() > limits.command_bytes_max;
            return if unfinished { Err(ProtocolError::CommandLength) } else { Ok(None) };
        }
        Ok(Some(std::mem::take(&mut self.at)))
    }

    /// Returns the arguments of the command last parsed by [`Parser::next`], given the same
    /// `input`.
    #[must_use]
    pub(crate) fn args<'a>(&'a self, input: &'a [u8]) -> Args<'a> {
        let bytes = if self.inline { &self.words } else { input };
        Args { bytes, places: &self.places }
    }

    /// Returns the size that the next command is known to have.
    pub(crate) fn expected_bytes(&self) -> usize {
        self.at + self.bulk.unwrap_or(0) + self.postponed as usize
    }

    /// Records that the last command, of this length, stays in the input to be parsed again.
    pub(crate) fn postpone(&mut self, length: usize) {
        self.postponed = length as u32;
    }

    /// Whether the next argument is the payload of a RESTORE, which may hold many values.
    #[cold]
    fn is_at_payload(&self, input: &[u8]) -> bool {
        let args = self.args(input);
        let is = |at, name: &str| args.at(at).eq_ignore_ascii_case(name.as_bytes());
        args.len() == 3 && is(0, "restore")
            || args.len() == 7 && is(0, "flare.once") && is(4, "restore")
    }

    fn start(&mut self) {
        self.trim();
        self.places.clear();
        self.left = None;
        self.bulk = None;
        self.postponed = 0;
        self.inline = false;
    }

    fn array(&mut self, input: &[u8], limits: &Limits) -> Result<bool, ProtocolError> {
        let stranger = *limits == Limits::STRANGER;
        let mut left = match self.left {
            Some(left) => left,
            None => {
                let Some((length, end)) =
                    length_line(&input[1..]).map_err(|()| ProtocolError::ArrayLength)?
                else {
                    return Ok(false);
                };
                if stranger && length > limits.arguments_max as i64 {
                    return Err(ProtocolError::StrangerArrayLength);
                }
                if length > limits.arguments_max as i64 {
                    return Err(ProtocolError::ArrayLength);
                }
                self.at = 1 + end;
                usize::try_from(length).unwrap_or(0)
            }
        };
        while left > 0 {
            let length = match self.bulk.take() {
                Some(length) => length,
                None => match self.bulk_header(input, limits, stranger)? {
                    Some(length) => length,
                    None => break,
                },
            };
            if input.len() < self.at + length + 2 {
                self.bulk = Some(length);
                break;
            }
            self.places.push((self.at as u32, (self.at + length) as u32));
            self.at += length + 2;
            left -= 1;
        }
        self.left = Some(left);
        Ok(left == 0)
    }

    fn bulk_header(
        &mut self,
        input: &[u8],
        limits: &Limits,
        stranger: bool,
    ) -> Result<Option<usize>, ProtocolError> {
        let Some(first) = input.get(self.at) else {
            return Ok(None);
        };
        if *first != b'$' {
            return Err(ProtocolError::NotBulk(*first));
        }
        let Some((length, end)) =
            length_line(&input[self.at + 1..]).map_err(|()| ProtocolError::BulkLength)?
        else {
            return Ok(None);
        };
        let length = usize::try_from(length).map_err(|_| ProtocolError::BulkLength)?;
        if length > limits.bulk_bytes_max && (stranger || !self.is_at_payload(input)) {
            return Err(match stranger {
                true => ProtocolError::StrangerBulkLength,
                false => ProtocolError::ValueLength(limits.bulk_bytes_max),
            });
        }
        self.at += 1 + end;
        if self.at + length > limits.command_bytes_max {
            return Err(ProtocolError::CommandLength);
        }
        Ok(Some(length))
    }

    fn line(&mut self, input: &[u8]) -> Result<bool, ProtocolError> {
        let Some(length) = input[self.at..].iter().position(|b| *b == b'\n') else {
            self.at = input.len();
            let long = input.len() > INLINE_BYTES_MAX;
            return if long { Err(ProtocolError::InlineLength) } else { Ok(false) };
        };
        let end = self.at + length;
        if end > INLINE_BYTES_MAX {
            return Err(ProtocolError::InlineLength);
        }
        self.at = end + 1;
        let line = &input[..end];
        self.words.clear();
        split_words(line.strip_suffix(b"\r").unwrap_or(line), &mut self.words, &mut self.places)
            .ok_or(ProtocolError::Quotes)?;
        Ok(true)
    }
}

/// Returns the key and the length of a complete GET at the start of `input`, in the form that
/// client libraries send. Any other input is left to the [`Parser`]. It applies no [`Limits`].
#[inline]
pub(crate) fn parse_get(input: &[u8]) -> Option<(&[u8], usize)> {
    let rest = input.strip_prefix(b"*2\r\n$3\r\n")?;
    let rest = rest.strip_prefix(b"GET\r\n$").or_else(|| rest.strip_prefix(b"get\r\n$"))?;
    let (length, start) = length_line(rest).ok()??;
    let (key, rest) = rest[start..].split_at_checked(usize::try_from(length).ok()?)?;
    Some((key, input.len() - rest.strip_prefix(b"\r\n")?.len()))
}

/// The number on the line at the front, and where the next line starts; none if the line is
/// unfinished.
fn length_line(input: &[u8]) -> Result<Option<(i64, usize)>, ()> {
    if let Some((length, rest)) = short::length(input) {
        return Ok(Some((length as i64, input.len() - rest.len())));
    }
    let window = &input[..input.len().min(LENGTH_LINE_BYTES_MAX)];
    match window.iter().position(|b| *b == b'\r') {
        None if window.len() == LENGTH_LINE_BYTES_MAX => Err(()),
        None => Ok(None),
        Some(end) => {
            let length = parse_i64(&input[..end]).ok_or(())?;
            Ok((input.len() > end + 1).then_some((length, end + 2)))
        }
    }
}

/// Splits a line into words: at blanks, with `'..'` and `".."` quoting them and escapes within.
/// None if a quote is not closed, or closed in the middle of a word.
fn split_words(line: &[u8], words: &mut Vec<u8>, places: &mut Vec<(u32, u32)>) -> Option<()> {
    let mut rest = line;
    loop {
        rest = rest.trim_ascii_start();
        if rest.is_empty() {
            return Some(());
        }
        let start = words.len() as u32;
        while let Some((first, after)) = rest.split_first() {
            rest = match first {
                b'"' | b'\'' => quoted(*first, after, words)?,
                blank if blank.is_ascii_whitespace() => break,
                _ => {
                    words.push(*first);
                    after
                }
            };
            let closed = matches!(first, b'"' | b'\'');
            if closed && rest.first().is_some_and(|b| !b.is_ascii_whitespace()) {
                return None;
            }
        }
        places.push((start, words.len() as u32));
    }
}

/// Unquotes up to the closing quote, and returns the text after it.
fn quoted<'a>(quote: u8, text: &'a [u8], words: &mut Vec<u8>) -> Option<&'a [u8]> {
    let mut rest = text;
    loop {
        rest = match rest {
            [] => return None,
            [end, after @ ..] if *end == quote => return Some(after),
            [b'\\', b'x', high, low, after @ ..]
                if quote == b'"' && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                words.push(hex(*high) << 4 | hex(*low));
                after
            }
            [b'\\', escaped, after @ ..] if quote == b'"' => {
                words.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                });
                after
            }
            [b'\\', b'\'', after @ ..] if quote == b'\'' => {
                words.push(b'\'');
                after
            }
            [plain, after @ ..] => {
                words.push(*plain);
                after
            }
        };
    }
}

fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => (digit | 0x20) - b'a' + 10,
    }
}
