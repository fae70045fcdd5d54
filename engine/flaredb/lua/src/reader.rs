//! Reads RESP2 and RESP3 replies without allocating. The server and its tools use it too.

/// A scalar, or the header of an aggregate, whose elements are the next tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// A simple string such as `OK`.
    Status(&'a [u8]),
    /// An error, starting with its code.
    Error(&'a [u8]),
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bulk(&'a [u8]),
    /// A verbatim string, including its format prefix such as `txt:`.
    Verbatim(&'a [u8]),
    /// The text of a double.
    Double(&'a [u8]),
    /// The digits of a big number.
    BigNumber(&'a [u8]),
    /// A boolean.
    Boolean(bool),
    /// The null of RESP3.
    Null,
    /// The null bulk string of RESP2.
    NullBulk,
    /// The null array of RESP2.
    NullArray,
    /// An array of this many elements.
    Array(usize),
    /// A set of this many elements.
    Set(usize),
    /// A map of this many pairs.
    Map(usize),
}

/// Why no token could be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The input ends before the token does.
    Incomplete,
    /// The input is not valid RESP.
    Malformed,
}

/// Divides replies into tokens. It has no destructor, so a Lua error may skip its frame.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Starts at the beginning of `input`.
    pub fn new(input: &'a [u8]) -> Self {
        Self(input)
    }

    /// Returns the input that has not been read.
    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// Returns the next token. The reader must not be used after an error.
    #[inline]
    pub fn read(&mut self) -> Result<Token<'a>, ReadError> {
        let end = self.0.windows(2).position(|pair| pair == b"\r\n");
        let line = self.take(end.ok_or(ReadError::Incomplete)?)?;
        let (&kind, text) = line.split_first().ok_or(ReadError::Malformed)?;
        // A negative length stands for a null.
        let length = || integer(text).map(|length| usize::try_from(length).ok());
        Ok(match kind {
            b'+' => Token::Status(text),
            b'-' => Token::Error(text),
            b':' => Token::Integer(integer(text)?),
            b',' => Token::Double(text),
            b'(' => Token::BigNumber(text),
            b'#' => Token::Boolean(text == b"t"),
            b'_' => Token::Null,
            b'$' | b'=' => match length()? {
                None => Token::NullBulk,
                Some(length) if kind == b'$' => Token::Bulk(self.take(length)?),
                Some(length) => Token::Verbatim(self.take(length)?),
            },
            b'*' => length()?.map_or(Token::NullArray, Token::Array),
            b'~' => length()?.map_or(Token::NullArray, Token::Set),
            b'%' => Token::Map(length()?.unwrap_or(0)),
            _ => return Err(ReadError::Malformed),
        })
    }

    /// Takes `length` bytes, and skips the line break after them.
    fn take(&mut self, length: usize) -> Result<&'a [u8], ReadError> {
        let (bytes, rest) = self.0.split_at_checked(length).ok_or(ReadError::Incomplete)?;
        self.0 = rest.get(2..).ok_or(ReadError::Incomplete)?;
        Ok(bytes)
    }
}

/// Parses an integer without a plus sign or leading zeros.
fn integer(text: &[u8]) -> Result<i64, ReadError> {
    let is_canonical = !matches!(text, [b'+', ..] | [b'0', _, ..] | [b'-', b'0', ..]);
    let text = std::str::from_utf8(text).ok().filter(|_| is_canonical);
    text.and_then(|text| text.parse().ok()).ok_or(ReadError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_incomplete_until_its_last_byte() {
        for (input, token) in [
            (&b":-12\r\n"[..], Token::Integer(-12)),
            (b"$2\r\n\r\n\r\n", Token::Bulk(b"\r\n")),
            (b"$-1\r\n", Token::NullBulk),
            (b"%2\r\n", Token::Map(2)),
        ] {
            let mut reader = Reader::new(input);
            assert_eq!((reader.read(), reader.rest()), (Ok(token), &b""[..]));
            for length in 0..input.len() {
                assert_eq!(Reader::new(&input[..length]).read(), Err(ReadError::Incomplete));
            }
        }
    }

    #[test]
    fn unknown_types_and_invalid_integers_are_malformed() {
        for line in ["", "?", ":", ":+1", ":01", "$-0", "*x", ":9223372036854775808"] {
            let input = format!("{line}\r\n");
            assert_eq!(Reader::new(input.as_bytes()).read(), Err(ReadError::Malformed), "{line}");
        }
    }
}
