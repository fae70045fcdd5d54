//! The `cmsgpack` library. As in Redis, the binary and extension types are not supported.

use std::ffi::c_int;

use rmp::{Marker, encode};

use crate::vm::{Buffer, Lua, Type};

/// Deeper tables, and so all cyclic ones, are packed as nil.
const MAX_PACK_DEPTH: usize = 16;
const MAX_UNPACK_DEPTH: usize = 1000;

pub(super) fn push_library(lua: &Lua) {
    lua.push_table(0, 0);
    lua.set_functions(&[
        ("pack", pack),
        ("unpack", unpack),
        ("unpack_limit", unpack_limit),
        ("unpack_one", unpack_one),
    ]);
    for (name, text) in [("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")] {
        lua.push_bytes(text.as_bytes());
        lua.set_field(-2, name);
    }
}

fn pack(lua: &Lua) -> c_int {
    let count = lua.top();
    if count == 0 {
        lua.fail_argument(0, "MessagePack pack needs input.");
    }
    let mut buffer = Buffer::new(lua);
    for index in 1..=count {
        lua.push_copy(index);
        pack_value(lua, &mut buffer, 0);
    }
    buffer.finish();
    1
}

/// Appends a marker and the at most 8 bytes that follow it.
fn put(buffer: &mut Buffer<'_>, write: impl FnOnce(&mut &mut [u8]) -> bool) {
    let mut bytes = [0; 9];
    let mut rest = &mut bytes[..];
    let fits = write(&mut rest);
    debug_assert!(fits);
    let len = 9 - rest.len();
    buffer.push(&bytes[..len]);
}

/// Pops a value and appends it.
fn pack_value(lua: &Lua, buffer: &mut Buffer<'_>, depth: usize) {
    match lua.type_of(-1) {
        Type::Boolean => put(buffer, |out| encode::write_bool(out, lua.is_true(-1)).is_ok()),
        Type::Number => {
            let value = lua.number(-1);
            put(buffer, |out| {
                if value.fract() == 0.0 && (i64::MIN as f64..-(i64::MIN as f64)).contains(&value) {
                    encode::write_sint(out, value as i64).is_ok()
                } else if f64::from(value as f32) == value {
                    encode::write_f32(out, value as f32).is_ok()
                } else {
                    encode::write_f64(out, value).is_ok()
                }
            });
        }
        Type::String => lua.with_bytes(-1, |text| {
            put(buffer, |out| encode::write_str_len(out, text.len() as u32).is_ok());
            buffer.push(text);
        }),
        Type::Table if depth < MAX_PACK_DEPTH => pack_table(lua, buffer, depth + 1),
        _ => buffer.push(&[Marker::Null.to_u8()]),
    }
    lua.pop(1);
}

/// Appends an array if the keys are exactly 1 to n, and otherwise a map.
fn pack_table(lua: &Lua, buffer: &mut Buffer<'_>, depth: usize) {
    lua.reserve(4, "in function mp_encode_lua_table");
    let (table, mut count, mut highest) = (lua.top(), 0u32, 0f64);
    lua.push_nil();
    while lua.next(table) {
        lua.pop(1);
        let key = if lua.type_of(-1) == Type::Number { lua.number(-1) } else { 0.0 };
        highest = if key >= 1.0 && key.fract() == 0.0 { highest.max(key) } else { f64::INFINITY };
        count += 1;
    }
    if highest == f64::from(count) {
        put(buffer, |out| encode::write_array_len(out, count).is_ok());
        for position in 1..=count {
            lua.get_element(table, position.into());
            pack_value(lua, buffer, depth);
        }
        return;
    }
    put(buffer, |out| encode::write_map_len(out, count).is_ok());
    lua.push_nil();
    for _ in 0..count {
        if !lua.next(table) {
            lua.fail("the collector removed entries of a weak table while it was packed");
        }
        lua.push_copy(-2);
        pack_value(lua, buffer, depth);
        pack_value(lua, buffer, depth);
    }
    lua.pop(1);
}

fn unpack(lua: &Lua) -> c_int {
    unpack_values(lua, 0, 0)
}

fn unpack_one(lua: &Lua) -> c_int {
    unpack_values(lua, 1, lua.integer_or(2, 0))
}

fn unpack_limit(lua: &Lua) -> c_int {
    unpack_values(lua, lua.check_integer(2), lua.integer_or(3, 0))
}

/// Returns all values if `limit` and `offset` are 0. Otherwise returns the next offset, or -1 at
/// the end, and up to `limit` values.
fn unpack_values(lua: &Lua, limit: i64, offset: i64) -> c_int {
    let input = lua.check_bytes(1);
    let len = input.len();
    if limit < 0 || offset < 0 {
        lua.fail(format_args!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        ));
    }
    let Some(rest) = input.get(offset as usize..) else {
        lua.fail(format_args!("Start offset {offset} greater than input length {len}."))
    };
    let all = limit == 0 && offset == 0;
    let mut decoder = Decoder { lua, rest };
    lua.set_top(1);
    while !decoder.rest.is_empty() && (all || i64::from(lua.top()) <= limit) {
        decoder.value(0);
    }
    if !all {
        let left = decoder.rest.len();
        lua.push_number(if left == 0 { -1.0 } else { (len - left) as f64 });
        lua.insert(2);
    }
    lua.top() - 1
}

struct Decoder<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
}

/// The start of a value.
enum Item {
    /// The value is on the stack.
    Pushed,
    Array(u64),
    Map(u64),
}

impl<'a> Decoder<'a> {
    fn take(&mut self, len: u64) -> &'a [u8] {
        let Some((bytes, rest)) = self.rest.split_at_checked(len as usize) else {
            self.lua.fail("Missing bytes in input.")
        };
        self.rest = rest;
        bytes
    }

    fn unsigned(&mut self, len: u64) -> u64 {
        self.take(len).iter().fold(0, |value, byte| (value << 8) | u64::from(*byte))
    }

    fn value(&mut self, depth: usize) {
        let lua = self.lua;
        lua.reserve(2, "too many return values at once; use unpack_one or unpack_limit instead.");
        if depth > MAX_UNPACK_DEPTH {
            lua.fail("stack overflow (input is nested too deeply)");
        }
        match self.item() {
            Item::Pushed => {}
            Item::Array(count) => {
                lua.push_table(0, 0);
                for position in 1..=count {
                    self.value(depth + 1);
                    lua.set_element(-2, position as i64);
                }
            }
            Item::Map(count) => {
                lua.push_table(0, 0);
                for _ in 0..count {
                    self.value(depth + 1);
                    self.value(depth + 1);
                    lua.set(-3);
                }
            }
        }
    }

    fn item(&mut self) -> Item {
        let lua = self.lua;
        let marker = Marker::from_u8(self.take(1)[0]);
        // The length, or the bits of the number.
        let field = match marker {
            Marker::FixStr(len) | Marker::FixArray(len) | Marker::FixMap(len) => len.into(),
            Marker::U8 | Marker::I8 | Marker::Str8 => self.unsigned(1),
            Marker::U16 | Marker::I16 | Marker::Str16 | Marker::Array16 | Marker::Map16 => {
                self.unsigned(2)
            }
            Marker::U32 | Marker::I32 | Marker::F32 => self.unsigned(4),
            Marker::Str32 | Marker::Array32 | Marker::Map32 => self.unsigned(4),
            Marker::U64 | Marker::I64 | Marker::F64 => self.unsigned(8),
            _ => 0,
        };
        match marker {
            Marker::Null => lua.push_nil(),
            Marker::True | Marker::False => lua.push_bool(marker == Marker::True),
            Marker::FixPos(value) => lua.push_number(value.into()),
            Marker::FixNeg(value) => lua.push_number(value.into()),
            Marker::U8 | Marker::U16 | Marker::U32 => lua.push_number(field as f64),
            Marker::I8 => lua.push_number((field as i8).into()),
            Marker::I16 => lua.push_number((field as i16).into()),
            Marker::I32 => lua.push_number((field as i32).into()),
            // Redis reads both as signed.
            Marker::I64 | Marker::U64 => lua.push_number(field as i64 as f64),
            Marker::F32 => lua.push_number(f32::from_bits(field as u32).into()),
            Marker::F64 => lua.push_number(f64::from_bits(field)),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                lua.push_bytes(self.take(field));
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => return Item::Array(field),
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => return Item::Map(field),
            _ => lua.fail("Bad data format in input."),
        }
        Item::Pushed
    }
}
