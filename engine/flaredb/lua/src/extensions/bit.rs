//! The `bit` library: operations on 32-bit integers, with signed results.

use std::ffi::c_int;

use crate::vm::Lua;

pub(super) fn push_library(lua: &Lua) {
    lua.push_table(0, 0);
    lua.set_functions(&[
        ("arshift", shift_right_signed),
        ("band", and),
        ("bnot", not),
        ("bor", or),
        ("bswap", swap_bytes),
        ("bxor", xor),
        ("lshift", shift_left),
        ("rol", rotate_left),
        ("ror", rotate_right),
        ("rshift", shift_right),
        ("tobit", to_bits),
        ("tohex", to_hex),
    ]);
}

/// Rounds an argument to the nearest integer, modulo 2^32.
fn bits(lua: &Lua, index: c_int) -> u32 {
    // Adding 2^52 + 2^51 leaves the integer part in the low bits of the mantissa.
    (lua.check_number(index) + (3u64 << 51) as f64).to_bits() as u32
}

fn result(lua: &Lua, bits: u32) -> c_int {
    lua.push_number((bits as i32).into());
    1
}

fn fold(lua: &Lua, operation: fn(u32, u32) -> u32) -> c_int {
    result(lua, (2..=lua.top()).map(|index| bits(lua, index)).fold(bits(lua, 1), operation))
}

fn shift(lua: &Lua, operation: fn(u32, u32) -> u32) -> c_int {
    result(lua, operation(bits(lua, 1), bits(lua, 2) % 32))
}

fn to_bits(lua: &Lua) -> c_int {
    result(lua, bits(lua, 1))
}

fn not(lua: &Lua) -> c_int {
    result(lua, !bits(lua, 1))
}

fn swap_bytes(lua: &Lua) -> c_int {
    result(lua, bits(lua, 1).swap_bytes())
}

fn and(lua: &Lua) -> c_int {
    fold(lua, |left, right| left & right)
}

fn or(lua: &Lua) -> c_int {
    fold(lua, |left, right| left | right)
}

fn xor(lua: &Lua) -> c_int {
    fold(lua, |left, right| left ^ right)
}

fn shift_left(lua: &Lua) -> c_int {
    shift(lua, |value, count| value << count)
}

fn shift_right(lua: &Lua) -> c_int {
    shift(lua, |value, count| value >> count)
}

fn shift_right_signed(lua: &Lua) -> c_int {
    shift(lua, |value, count| (value as i32 >> count) as u32)
}

fn rotate_left(lua: &Lua) -> c_int {
    shift(lua, u32::rotate_left)
}

fn rotate_right(lua: &Lua) -> c_int {
    shift(lua, u32::rotate_right)
}

/// The second argument is the number of digits. A negative one selects upper case.
fn to_hex(lua: &Lua) -> c_int {
    let value = bits(lua, 1);
    let width = if lua.top() < 2 { 8 } else { bits(lua, 2) as i32 };
    let alphabet = if width < 0 { b"0123456789ABCDEF" } else { b"0123456789abcdef" };
    let digits: [u8; 8] = std::array::from_fn(|i| alphabet[(value >> (28 - 4 * i)) as usize % 16]);
    lua.push_bytes(&digits[8 - width.unsigned_abs().min(8) as usize..]);
    1
}
