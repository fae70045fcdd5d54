//! `string.format`. The stock function cannot be interrupted, and a conversion can take 40 µs.

use std::ffi::{c_int, c_longlong};

use crate::number;
use crate::to_resp::before_zero;
use crate::vm::{Buffer, Lua};

const MAX_FLAGS: usize = 5;
/// Room for `%99.99f` of the largest number.
const MAX_ITEM: usize = 512;

pub(super) fn format(lua: &Lua) -> c_int {
    let (mut rest, top, mut argument) = (lua.check_bytes(1), lua.top(), 1);
    let mut buffer = Buffer::new(lua);
    while let Some(percent) = rest.iter().position(|&byte| byte == b'%') {
        buffer.push(&rest[..percent]);
        rest = &rest[percent + 1..];
        if let [b'%', after @ ..] = rest {
            buffer.push(b"%");
            rest = after;
            continue;
        }
        argument += 1;
        if argument > top {
            lua.fail_argument(argument, "no value");
        }
        rest = convert(lua, argument, rest, &mut buffer);
    }
    buffer.push(rest);
    buffer.finish();
    1
}

/// Validates the flags, width and precision at the start of `text`, and returns their length.
fn modifiers_len(lua: &Lua, text: &[u8]) -> usize {
    let digits = |at: usize| text[at..].iter().take(3).take_while(|b| b.is_ascii_digit()).count();
    let flags = text.iter().take(MAX_FLAGS + 1).take_while(|byte| b"-+ #0".contains(byte)).count();
    if flags > MAX_FLAGS {
        lua.fail("invalid format (repeated flags)");
    }
    let mut len = flags + digits(flags).min(2);
    if text.get(len) == Some(&b'.') {
        len += 1 + digits(len + 1).min(2);
    }
    if digits(len) > 0 {
        lua.fail("invalid format (width or precision too long)");
    }
    len
}

/// Appends one argument as the directive at the start of `text` says. Returns the text after it.
fn convert<'a>(lua: &Lua, argument: c_int, text: &'a [u8], buffer: &mut Buffer<'_>) -> &'a [u8] {
    let (modifiers, rest) = text.split_at(modifiers_len(lua, text));
    let (&conversion, rest) = rest.split_first().unwrap_or((&0, rest));
    let length: &[u8] = if b"diouxX".contains(&conversion) { b"ll" } else { b"" };
    let mut directive = [0u8; 16];
    let parts = [b"%", modifiers, length, &[conversion]];
    directive.iter_mut().zip(parts.into_iter().flatten()).for_each(|(to, from)| *to = *from);
    let mut item = [0u8; MAX_ITEM];
    macro_rules! print_item {
        ($value:expr) => {{
            let (value, directive) = ($value, directive.as_ptr().cast());
            // SAFETY: the directive is a C string with one conversion, which takes this type.
            unsafe { libc::snprintf(item.as_mut_ptr().cast(), MAX_ITEM, directive, value) };
        }};
    }
    match conversion {
        b'c' => print_item!(lua.check_integer(argument) as c_int),
        b'd' | b'i' => print_item!(number::truncate(lua.check_number(argument)) as c_longlong),
        b'o' | b'u' | b'x' | b'X' => print_item!(number::to_bits(lua.check_number(argument))),
        b'e' | b'E' | b'f' | b'g' | b'G' => print_item!(lua.check_number(argument)),
        b'q' => quote(lua.check_bytes(argument), buffer),
        // As in Lua 5.1, a long string may contain zero bytes and a short one ends at the first.
        b's' => match lua.check_bytes(argument) {
            text if text.len() >= 100 && !modifiers.contains(&b'.') => buffer.push(text),
            _ => print_item!(lua.check_c_string(argument).as_ptr()),
        },
        0 => lua.fail("invalid option '%' to 'format'"),
        _ => lua.fail(format_args!("invalid option '%{}' to 'format'", char::from(conversion))),
    }
    buffer.push(before_zero(&item));
    rest
}

/// Appends a string literal.
fn quote(text: &[u8], buffer: &mut Buffer<'_>) {
    buffer.push(b"\"");
    for &byte in text {
        match byte {
            b'"' | b'\\' | b'\n' => buffer.push(&[b'\\', byte]),
            b'\r' => buffer.push(b"\\r"),
            0 => buffer.push(b"\\000"),
            _ => buffer.push(&[byte]),
        }
    }
    buffer.push(b"\"");
}
