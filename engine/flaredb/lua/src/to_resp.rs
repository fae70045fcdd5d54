//! Converts the result of a script to a RESP reply. No metamethod runs.

use super::number::{self, Text};
use super::vm::{Limit, Lua, Type};

/// Deeper tables, and so all cyclic ones, end in an error element.
const MAX_DEPTH: usize = 1000;

/// Appends an error reply. Line breaks in `text` become spaces.
pub(super) fn write_error(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'-');
    out.extend(text.iter().map(without_line_break));
    out.extend_from_slice(b"\r\n");
}

fn without_line_break(byte: &u8) -> u8 {
    if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }
}

/// Writes one reply.
pub(super) struct Writer<'a> {
    lua: &'a Lua,
    out: &'a mut Vec<u8>,
    /// The protocol of the client, which `redis.setresp` does not change.
    resp3: bool,
    /// The length that `out` must not exceed.
    end: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(lua: &'a Lua, out: &'a mut Vec<u8>, resp3: bool, max_bytes: usize) -> Self {
        Self { lua, end: out.len().saturating_add(max_bytes), out, resp3 }
    }

    fn put(&mut self, bytes: &[u8]) {
        if self.out.len() + bytes.len() > self.end {
            self.lua.abort(Limit::Reply);
        }
        self.lua.charge(bytes.len());
        self.out.extend_from_slice(bytes);
    }

    /// Writes text that must stay on one line.
    fn put_text(&mut self, text: &[u8]) {
        let start = self.out.len();
        self.put(text);
        self.out[start..].iter_mut().for_each(|byte| *byte = without_line_break(byte));
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.put(&[kind]);
        self.put_text(text);
        self.put(b"\r\n");
    }

    fn header(&mut self, kind: u8, count: usize) {
        self.line(kind, Text::integer(count as i64).as_bytes());
    }

    fn bulk(&mut self, bytes: &[u8]) {
        self.header(b'$', bytes.len());
        self.put(bytes);
        self.put(b"\r\n");
    }

    /// Writes a one-line RESP3 type, or a bulk string in RESP2.
    fn line_or_bulk(&mut self, kind: u8, text: &[u8]) {
        if self.resp3 {
            return self.line(kind, text);
        }
        self.header(b'$', text.len());
        self.put_text(text);
        self.put(b"\r\n");
    }

    /// Writes an error whose text is the concatenation of `parts`.
    pub(super) fn error(&mut self, parts: &[&[u8]]) {
        self.put(b"-");
        parts.iter().for_each(|part| self.put_text(part));
        self.put(b"\r\n");
    }

    /// Pops a value and writes it.
    pub(super) fn value(&mut self, depth: usize) {
        let lua = self.lua;
        let index = lua.top();
        match lua.type_of(index) {
            Type::Table if depth >= MAX_DEPTH || !lua.try_reserve(8) => {
                self.error(&[b"ERR reached lua stack limit"]);
            }
            Type::Table if self.typed_scalar() => {}
            Type::Table => self.aggregate(depth + 1),
            _ => self.scalar(),
        }
        lua.set_top(index - 1);
    }

    fn scalar(&mut self) {
        let lua = self.lua;
        match lua.type_of(-1) {
            Type::String => lua.with_bytes(-1, |text| self.bulk(text)),
            Type::Number => {
                self.line(b':', Text::integer(number::truncate(lua.number(-1))).as_bytes());
            }
            Type::Boolean if lua.session().resp3.get() => {
                self.put(match (self.resp3, lua.is_true(-1)) {
                    (true, true) => b"#t\r\n",
                    (true, false) => b"#f\r\n",
                    (false, true) => b":1\r\n",
                    (false, false) => b":0\r\n",
                });
            }
            Type::Boolean if lua.is_true(-1) => self.put(b":1\r\n"),
            _ => self.put(if self.resp3 { b"_\r\n" } else { b"$-1\r\n" }),
        }
    }

    /// Pushes a field of the table on top of the stack if it has the given type.
    fn field(&self, name: &str, expected: Type) -> bool {
        let found = self.lua.get_field(-1, name) == expected;
        if !found {
            self.lua.pop(1);
        }
        found
    }

    /// Writes a table such as `{ok = "OK"}`. Returns false if the table is an aggregate.
    fn typed_scalar(&mut self) -> bool {
        let lua = self.lua;
        if self.field("err", Type::String) {
            lua.with_bytes(-1, |text| self.error(&[error_text(text)]));
        } else if self.field("ok", Type::String) {
            lua.with_bytes(-1, |text| self.line(b'+', before_zero(text)));
        } else if self.field("double", Type::Number) {
            self.line_or_bulk(b',', Text::shortest(lua.number(-1)).as_bytes());
        } else if self.field("big_number", Type::String) {
            lua.with_bytes(-1, |text| self.line_or_bulk(b'(', text));
        } else if self.field("verbatim_string", Type::Table) {
            let types = [lua.get_field(-1, "format"), lua.get_field(-2, "string")];
            if types != [Type::String; 2] {
                lua.pop(3);
                return false;
            }
            lua.with_bytes(-2, |format| {
                lua.with_bytes(-1, |text| self.verbatim(before_zero(format), text));
            });
        } else {
            return false;
        }
        true
    }

    fn verbatim(&mut self, format: &[u8], text: &[u8]) {
        if !self.resp3 {
            return self.bulk(text);
        }
        self.header(b'=', text.len() + 4);
        self.put(&[0, 1, 2].map(|i| format.get(i).copied().unwrap_or(b' ')));
        self.put(b":");
        self.put(text);
        self.put(b"\r\n");
    }

    /// Writes the table on top of the stack as a map, set or array.
    fn aggregate(&mut self, depth: usize) {
        let lua = self.lua;
        let is_map = self.field("map", Type::Table);
        let is_keyed = is_map || self.field("set", Type::Table);
        let (table, mut count) = (lua.top(), 0);
        if !is_keyed {
            while lua.get_element(table, count as i64 + 1) != Type::Nil {
                lua.pop(1);
                count += 1;
            }
            self.header(b'*', count);
            for position in 1..=count {
                lua.get_element(table, position as i64);
                self.value(depth);
            }
            return;
        }
        lua.push_nil();
        while lua.next(table) {
            lua.pop(1);
            count += 1;
        }
        match (self.resp3, is_map) {
            (true, true) => self.header(b'%', count),
            (true, false) => self.header(b'~', count),
            (false, _) => self.header(b'*', if is_map { count * 2 } else { count }),
        }
        lua.push_nil();
        for written in 0..count {
            if !lua.next(table) {
                // The collector has removed entries of a weak table since they were counted.
                lua.push_nil();
                let missing = (count - written) * if is_map { 2 } else { 1 };
                return (0..missing).for_each(|_| self.scalar());
            }
            lua.push_copy(-2);
            self.value(depth);
            if is_map {
                self.value(depth);
            } else {
                lua.pop(1);
            }
        }
    }
}

/// Returns the part of an `err` field that Redis sends.
pub(super) fn error_text(text: &[u8]) -> &[u8] {
    let text = before_zero(text);
    &text[..text.iter().rposition(|byte| !b"\r\n".contains(byte)).map_or(0, |last| last + 1)]
}

/// Returns `text` up to its first zero byte, as C code reads it.
pub(super) fn before_zero(text: &[u8]) -> &[u8] {
    std::ffi::CStr::from_bytes_until_nul(text).map_or(text, |text| text.to_bytes())
}
