//! `cjson.encode`.

use std::ffi::c_int;

use super::settings::{ARRAY_MARK, MAX_DEPTH, Settings, Switch};
use crate::number::Text;
use crate::stdlib::readonly;
use crate::vm::{Buffer, Lua, Type};

pub(super) fn encode(lua: &Lua) -> c_int {
    if lua.top() != 1 {
        lua.fail_argument(1, "expected 1 argument");
    }
    let mut encoder = Encoder { lua, settings: Settings::current(lua), out: Buffer::new(lua) };
    lua.push_copy(1);
    encoder.value(0);
    encoder.out.finish();
    1
}

struct Encoder<'a> {
    lua: &'a Lua,
    settings: Settings,
    out: Buffer<'a>,
}

impl Encoder<'_> {
    fn refuse(&self, index: c_int, reason: &str) -> ! {
        self.lua.fail(format_args!("Cannot serialise {}: {reason}", self.lua.type_name(index)))
    }

    /// Pops a value and appends it.
    fn value(&mut self, depth: i64) {
        let lua = self.lua;
        match lua.type_of(-1) {
            Type::Nil | Type::Null => self.out.push(b"null"),
            Type::Boolean => self.out.push(if lua.is_true(-1) { b"true" } else { b"false" }),
            Type::Number => self.number(-1),
            Type::String => self.string(-1),
            Type::Table => self.table(depth + 1),
            Type::Function | Type::Other => self.refuse(-1, "type not supported"),
        }
        lua.pop(1);
    }

    fn number(&mut self, index: c_int) {
        let value = self.lua.number(index);
        match self.settings.encode_invalid_numbers {
            Switch::Off if !value.is_finite() => self.refuse(index, "must not be NaN or Inf"),
            Switch::Null if !value.is_finite() => self.out.push(b"null"),
            _ if value.is_nan() => self.out.push(b"nan"),
            _ => self.out.push(Text::general(value, self.settings.precision as u32).as_bytes()),
        }
    }

    fn string(&mut self, index: c_int) {
        self.lua.with_bytes(index, |text| self.quote(text));
    }

    fn quote(&mut self, text: &[u8]) {
        let needs_escape = |byte: &u8| matches!(byte, ..b' ' | b'"' | b'\\' | b'/' | 0x7f);
        self.out.push(b"\"");
        for mut rest in text.chunks(4096) {
            while let Some(at) = rest.iter().position(needs_escape) {
                self.out.push(&rest[..at]);
                let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
                match rest[at] {
                    8 => self.out.push(b"\\b"),
                    12 => self.out.push(b"\\f"),
                    b'\t' => self.out.push(b"\\t"),
                    b'\n' => self.out.push(b"\\n"),
                    b'\r' => self.out.push(b"\\r"),
                    byte @ (b'"' | b'\\' | b'/') => self.out.push(&[b'\\', byte]),
                    byte => {
                        self.out.push(&[b'\\', b'u', b'0', b'0', hex(byte / 16), hex(byte % 16)]);
                    }
                }
                rest = &rest[at + 1..];
            }
            self.out.push(rest);
        }
        self.out.push(b"\"");
    }

    fn table(&mut self, depth: i64) {
        let (lua, table) = (self.lua, self.lua.top());
        if depth > self.settings.encode_depth.min(MAX_DEPTH) || !lua.try_reserve(12) {
            lua.fail(format_args!("Cannot serialise, excessive nesting ({depth})"));
        }
        if let Some(len) = self.array_len(table) {
            self.out.push(b"[");
            for position in 1..=len {
                if position > 1 {
                    self.out.push(b",");
                }
                lua.get_element(table, position);
                self.value(depth);
            }
            return self.out.push(b"]");
        }
        self.out.push(b"{");
        let start = self.out.len();
        lua.push_nil();
        while lua.next(table) {
            if self.out.len() > start {
                self.out.push(b",");
            }
            self.key();
            self.value(depth);
        }
        self.out.push(b"}");
    }

    /// Appends the key below the top of the stack, and a colon.
    fn key(&mut self) {
        match self.lua.type_of(-2) {
            Type::String => self.string(-2),
            Type::Number => {
                self.out.push(b"\"");
                self.number(-2);
                self.out.push(b"\"");
            }
            _ => self.refuse(-2, "table key must be a number or string"),
        }
        self.out.push(b":");
    }

    /// Returns the length of an array, or `None` for an object. An empty table is an object.
    fn array_len(&self, table: c_int) -> Option<i64> {
        let (lua, settings) = (self.lua, &self.settings);
        if lua.get_metatable(table) {
            readonly::push_real(lua, table + 1);
            lua.get_field(-1, ARRAY_MARK);
            let marked = lua.is_true(-1);
            lua.set_top(table);
            if marked {
                return Some(lua.len(table) as i64);
            }
        }
        let (mut count, mut len) = (0, 0);
        lua.push_nil();
        while lua.next(table) {
            lua.pop(1);
            let key = if lua.type_of(-1) == Type::Number { lua.number(-1) } else { 0.0 };
            if !(1.0..=i32::MAX.into()).contains(&key) || key.fract() != 0.0 {
                lua.pop(1);
                return None;
            }
            (count, len) = (count + 1, len.max(key as i64));
        }
        let ratio = settings.sparse_ratio;
        let is_sparse = ratio > 0 && len > count * ratio && len > settings.sparse_safe;
        if is_sparse && settings.sparse_as_object == Switch::Off {
            self.refuse(table, "excessively sparse array");
        }
        (len > 0 && !is_sparse).then_some(len)
    }
}
