//! The `struct` library, which packs values into binary records. C types have their sizes on
//! 64-bit Linux, and the default byte order is little-endian.

use std::ffi::c_int;

use crate::number;
use crate::vm::{Buffer, Lua};

const MAX_INTEGER_SIZE: usize = 32;

pub(super) fn push_library(lua: &Lua) {
    lua.push_table(0, 0);
    lua.set_functions(&[("pack", pack), ("size", size), ("unpack", unpack)]);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of fixed size. Size 0 takes the size from the data.
    Chars,
    /// A string that ends with a zero byte.
    Terminated,
}

/// Reads the format in the first argument.
struct Format<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
    big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(lua: &'a Lua) -> Self {
        Self { lua, rest: lua.check_c_string(1).to_bytes(), big_endian: false, alignment: 1 }
    }

    fn number_or(&mut self, default: usize) -> usize {
        let mut value = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            self.lua.charge(0);
            let next = value.unwrap_or(0) * 10 + u64::from(digit - b'0');
            if next > i32::MAX as u64 {
                self.lua.fail("integral size overflow");
            }
            (value, self.rest) = (Some(next), rest);
        }
        value.map_or(default, |value| value as usize)
    }

    /// Returns the kind and size of the next field.
    fn next_field(&mut self) -> Option<(Kind, usize)> {
        let lua = self.lua;
        loop {
            lua.charge(0);
            let (&option, rest) = self.rest.split_first()?;
            self.rest = rest;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            match option {
                b'b' | b'B' => return Some((integer, 1)),
                b'h' | b'H' => return Some((integer, 2)),
                b'l' | b'L' | b'T' => return Some((integer, 8)),
                b'i' | b'I' => match self.number_or(4) {
                    size @ ..=MAX_INTEGER_SIZE => return Some((integer, size)),
                    size => lua.fail(format_args!(
                        "integral size {size} is larger than limit of {MAX_INTEGER_SIZE}"
                    )),
                },
                b'f' => return Some((Kind::Float, 4)),
                b'd' => return Some((Kind::Float, 8)),
                b'x' => return Some((Kind::Padding, 1)),
                b'c' => return Some((Kind::Chars, self.number_or(1))),
                b's' => return Some((Kind::Terminated, 0)),
                b' ' => {}
                b'<' | b'>' => self.big_endian = option == b'>',
                b'!' => {
                    self.alignment = self.number_or(8);
                    if !self.alignment.is_power_of_two() {
                        lua.fail(format_args!("alignment {} is not a power of 2", self.alignment));
                    }
                }
                _ => lua.fail_argument(
                    1,
                    format_args!("invalid format option '{}'", option.escape_ascii()),
                ),
            }
        }
    }

    /// Returns the padding before a field at `offset`, which is less than its size.
    fn padding(&self, offset: usize, kind: Kind, size: usize) -> usize {
        if size == 0 || kind == Kind::Chars {
            return 0;
        }
        let unit = size.min(self.alignment);
        (unit - (offset & (unit - 1))) & (unit - 1)
    }

    fn write_number(&self, buffer: &mut Buffer<'_>, value: u64, size: usize) {
        let mut bytes = [0; MAX_INTEGER_SIZE];
        bytes[..8].copy_from_slice(&value.to_le_bytes());
        if self.big_endian {
            bytes[..size].reverse();
        }
        buffer.push(&bytes[..size]);
    }

    /// Returns the low 64 bits of a number.
    fn read_number(&self, bytes: &[u8]) -> u64 {
        let append = |value: u64, byte: &u8| (value << 8) | u64::from(*byte);
        if self.big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) }
    }
}

fn pack(lua: &Lua) -> c_int {
    let mut format = Format::new(lua);
    // A missing argument reads as this nil, and not as the buffer.
    lua.push_nil();
    let mut buffer = Buffer::new(lua);
    let mut argument = 1;
    while let Some((kind, size)) = format.next_field() {
        buffer.push(&[0; MAX_INTEGER_SIZE][..format.padding(buffer.len(), kind, size)]);
        argument += c_int::from(kind != Kind::Padding);
        match kind {
            Kind::Padding => buffer.push(&[0]),
            Kind::Signed | Kind::Unsigned | Kind::Float => {
                let value = lua.check_number(argument);
                let bits = match kind {
                    Kind::Float if size == 4 => (value as f32).to_bits().into(),
                    Kind::Float => value.to_bits(),
                    _ => number::to_bits(value),
                };
                format.write_number(&mut buffer, bits, size);
            }
            Kind::Chars | Kind::Terminated => {
                let text = lua.check_bytes(argument);
                match text.get(..if size == 0 { text.len() } else { size }) {
                    Some(text) => buffer.push(text),
                    None => lua.fail_argument(argument + 1, "string too short"),
                }
                if kind == Kind::Terminated {
                    buffer.push(&[0]);
                }
            }
        }
    }
    buffer.finish();
    1
}

fn unpack(lua: &Lua) -> c_int {
    let mut format = Format::new(lua);
    let data = lua.check_bytes(2);
    let mut offset = match lua.integer_or(3, 1) {
        0 => lua.fail_argument(3, "offset must be 1 or greater"),
        position => usize::try_from(position - 1).unwrap_or(usize::MAX / 2),
    };
    let base = lua.top();
    let field = |offset: usize, size: usize| {
        let bytes = data.get(offset..).and_then(|rest| rest.get(..size));
        bytes.unwrap_or_else(|| lua.fail_argument(2, "data string too short"))
    };
    while let Some((kind, mut size)) = format.next_field() {
        offset += format.padding(offset, kind, size);
        let bytes = field(offset, size);
        lua.reserve(2, "too many results");
        match kind {
            Kind::Padding => {}
            Kind::Unsigned => lua.push_number(format.read_number(bytes) as f64),
            Kind::Signed => {
                let unused = 64 - 8 * size.clamp(1, 8);
                lua.push_number(((format.read_number(bytes) << unused) as i64 >> unused) as f64);
            }
            Kind::Float if size == 4 => {
                lua.push_number(f32::from_bits(format.read_number(bytes) as u32).into());
            }
            Kind::Float => lua.push_number(f64::from_bits(format.read_number(bytes))),
            Kind::Chars if size > 0 => lua.push_bytes(bytes),
            Kind::Chars => {
                if lua.top() == base || !lua.is_numeric(-1) {
                    lua.fail("format 'c0' needs a previous size");
                }
                size = usize::try_from(lua.number(-1) as i64).unwrap_or(usize::MAX);
                lua.pop(1);
                lua.push_bytes(field(offset, size));
            }
            Kind::Terminated => {
                let Ok(text) = std::ffi::CStr::from_bytes_until_nul(&data[offset..]) else {
                    lua.fail("unfinished string in data")
                };
                lua.push_bytes(text.to_bytes());
                size = text.count_bytes() + 1;
            }
        }
        offset += size;
    }
    lua.push_number(offset as f64 + 1.0);
    lua.top() - base
}

fn size(lua: &Lua) -> c_int {
    let (mut format, mut total) = (Format::new(lua), 0);
    while let Some((kind, size)) = format.next_field() {
        match (kind, size) {
            (Kind::Terminated, _) => lua.fail_argument(1, "option 's' has no fixed size"),
            (Kind::Chars, 0) => lua.fail_argument(1, "option 'c0' has no fixed size"),
            _ => total += format.padding(total, kind, size) + size,
        }
    }
    lua.push_number(total as f64);
    1
}
