//! `cjson.decode`.

use std::ffi::{CStr, c_int};

use super::settings::{ARRAY_METATABLE, MAX_DEPTH, Settings, Switch};
use crate::number;
use crate::vm::{Buffer, Lua, REGISTRY};

pub(super) fn decode(lua: &Lua) -> c_int {
    if lua.top() != 1 {
        lua.fail_argument(1, "expected 1 argument");
    }
    if let [0, _, ..] | [_, 0, ..] = lua.check_bytes(1) {
        lua.fail("JSON parser does not support UTF-16 or UTF-32");
    }
    let (input, settings) = (lua.check_c_string(1), Settings::current(lua));
    let mut decoder = Decoder { lua, settings, input, at: 0, token_start: 0 };
    let token = decoder.token();
    decoder.value(token, 0);
    decoder.expect(Token::End, "the end");
    1
}

/// A token. The value of a string, number, boolean or null is on the stack.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    ObjectStart,
    ObjectEnd,
    ArrayStart,
    ArrayEnd,
    String,
    Number,
    Boolean,
    Null,
    Colon,
    Comma,
    End,
    Invalid(Problem),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Problem {
    Token,
    Number,
    StringEnd,
    Escape,
    UnicodeEscape,
}

impl Token {
    fn name(self) -> &'static str {
        match self {
            Self::ObjectStart => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayStart => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::String => "T_STRING",
            Self::Number => "T_NUMBER",
            Self::Boolean => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Invalid(Problem::Token) => "invalid token",
            Self::Invalid(Problem::Number) => "invalid number",
            Self::Invalid(Problem::StringEnd) => "unexpected end of string",
            Self::Invalid(Problem::Escape) => "invalid escape code",
            Self::Invalid(Problem::UnicodeEscape) => "invalid unicode escape code",
        }
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    settings: Settings,
    input: &'a CStr,
    at: usize,
    /// The offset that an error reports.
    token_start: usize,
}

impl<'a> Decoder<'a> {
    fn rest(&self) -> &'a [u8] {
        &self.input.to_bytes()[self.at..]
    }

    fn unexpected(&self, found: Token, expected: &str) -> ! {
        let (found, position) = (found.name(), self.token_start + 1);
        self.lua.fail(format_args!("Expected {expected} but found {found} at character {position}"))
    }

    fn expect(&mut self, expected: Token, name: &str) {
        let token = self.token();
        if token != expected {
            self.unexpected(token, name);
        }
    }

    /// Leaves the value that starts with `token` on the stack.
    fn value(&mut self, token: Token, depth: i64) {
        match token {
            Token::String | Token::Number | Token::Boolean | Token::Null => {}
            Token::ObjectStart => self.object(depth + 1),
            Token::ArrayStart => self.array(depth + 1),
            _ => self.unexpected(token, "value"),
        }
    }

    fn push_table(&self, depth: i64) {
        if depth > self.settings.decode_depth.min(MAX_DEPTH) || !self.lua.try_reserve(12) {
            self.lua.fail(format_args!(
                "Found too many nested data structures ({depth}) at character {}",
                self.at
            ));
        }
        self.lua.push_table(0, 0);
    }

    fn object(&mut self, depth: i64) {
        self.push_table(depth);
        let mut token = self.token();
        if token == Token::ObjectEnd {
            return;
        }
        loop {
            if token != Token::String {
                self.unexpected(token, "object key string");
            }
            self.expect(Token::Colon, "colon");
            token = self.token();
            self.value(token, depth);
            self.lua.set(-3);
            match self.token() {
                Token::ObjectEnd => return,
                Token::Comma => token = self.token(),
                other => self.unexpected(other, "comma or object end"),
            }
        }
    }

    fn array(&mut self, depth: i64) {
        let lua = self.lua;
        self.push_table(depth);
        if self.settings.mark_arrays == Switch::On {
            lua.get_field(REGISTRY, ARRAY_METATABLE);
            lua.set_metatable(-2);
        }
        let mut token = self.token();
        if token == Token::ArrayEnd {
            return;
        }
        for position in 1.. {
            self.value(token, depth);
            lua.set_element(-2, position);
            match self.token() {
                Token::ArrayEnd => return,
                Token::Comma => token = self.token(),
                other => self.unexpected(other, "comma or array end"),
            }
        }
    }

    fn token(&mut self) -> Token {
        let lua = self.lua;
        while let [b' ' | b'\t' | b'\n' | b'\r', ..] = self.rest() {
            lua.charge(0);
            self.at += 1;
        }
        self.token_start = self.at;
        let (token, len) = match self.rest() {
            [] => (Token::End, 0),
            [b'{', ..] => (Token::ObjectStart, 1),
            [b'}', ..] => (Token::ObjectEnd, 1),
            [b'[', ..] => (Token::ArrayStart, 1),
            [b']', ..] => (Token::ArrayEnd, 1),
            [b':', ..] => (Token::Colon, 1),
            [b',', ..] => (Token::Comma, 1),
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (Token::Boolean, 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Boolean, 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Null, 4),
            _ => return self.number(),
        };
        match token {
            Token::Boolean => lua.push_bool(len == 4),
            Token::Null => lua.push_null(),
            _ => {}
        }
        self.at += len;
        token
    }

    fn number(&mut self) -> Token {
        let rest = self.rest();
        let unsigned = rest.strip_prefix(b"-").unwrap_or(rest);
        let is_word = |word: &[u8]| unsigned.get(..3).is_some_and(|s| s.eq_ignore_ascii_case(word));
        // Forms that `strtod` accepts and JSON does not.
        let is_extension = rest[0] == b'+'
            || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..])
            || is_word(b"inf")
            || is_word(b"nan");
        let allowed = !is_extension || self.settings.decode_invalid_numbers == Switch::On;
        if !(matches!(rest[0], b'-' | b'0'..=b'9') || is_extension && allowed) {
            return Token::Invalid(Problem::Token);
        }
        let (value, len) = number::parse_prefix(self.input, self.at);
        if !allowed || len == 0 {
            return Token::Invalid(Problem::Number);
        }
        self.lua.charge(len);
        self.lua.push_number(value);
        self.at += len;
        Token::Number
    }

    fn string(&mut self) -> Token {
        self.at += 1;
        let mut buffer = Buffer::new(self.lua);
        let problem = loop {
            let rest = self.rest();
            let chunk = &rest[..rest.len().min(4096)];
            let plain = chunk.iter().position(|byte| matches!(byte, b'"' | b'\\'));
            let plain = plain.unwrap_or(chunk.len());
            buffer.push(&chunk[..plain]);
            self.at += plain;
            match self.rest() {
                [] => break Problem::StringEnd,
                [b'"', ..] => {
                    self.at += 1;
                    buffer.finish();
                    return Token::String;
                }
                escape @ [b'\\', ..] => match unescape(escape) {
                    Ok((character, len)) => {
                        buffer.push(character.encode_utf8(&mut [0; 4]).as_bytes());
                        self.at += len;
                    }
                    Err(problem) => break problem,
                },
                _ => {}
            }
        };
        self.token_start = self.at;
        Token::Invalid(problem)
    }
}

/// Returns the character of the escape sequence that starts `text`, and the sequence's length.
fn unescape(text: &[u8]) -> Result<(char, usize), Problem> {
    let character = match text.get(1) {
        Some(&byte @ (b'"' | b'\\' | b'/')) => byte.into(),
        Some(b'b') => '\x08',
        Some(b'f') => '\x0c',
        Some(b'n') => '\n',
        Some(b'r') => '\r',
        Some(b't') => '\t',
        Some(b'u') => {
            let units = text.chunks(6).take(2).map_while(code_unit);
            let character = char::decode_utf16(units).next().and_then(Result::ok);
            return character.map(|c| (c, 6 * c.len_utf16())).ok_or(Problem::UnicodeEscape);
        }
        _ => return Err(Problem::Escape),
    };
    Ok((character, 2))
}

/// Parses `\uXXXX`.
fn code_unit(escape: &[u8]) -> Option<u16> {
    let digits = escape.strip_prefix(b"\\u").filter(|digits| digits.len() == 4)?;
    digits
        .iter()
        .try_fold(0, |unit, &digit| Some(unit * 16 + char::from(digit).to_digit(16)? as u16))
}
