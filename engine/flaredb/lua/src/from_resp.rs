//! Converts the RESP reply of a command to a Lua value.

use super::reader::{Reader, Token};
use super::vm::Lua;

/// The deepest reply that is converted. No command's reply comes near it.
const MAX_DEPTH: usize = 64;

/// Pushes the value of `reply`.
pub(super) fn push(lua: &Lua, reply: &[u8]) {
    if push_value(lua, &mut Reader::new(reply), 0).is_none() {
        lua.fail("the command returned a malformed reply");
    }
}

/// Pushes `{err = text}`.
pub(super) fn push_error(lua: &Lua, text: &[u8]) {
    lua.push_bytes(text);
    wrap(lua, "err");
}

/// Replaces the top value with a table that holds it in `field`.
pub(super) fn wrap(lua: &Lua, field: &str) {
    lua.push_table(0, 1);
    lua.insert(-2);
    lua.set_field(-2, field);
}

fn push_value(lua: &Lua, reader: &mut Reader<'_>, depth: usize) -> Option<()> {
    if depth > MAX_DEPTH || !lua.try_reserve(12) {
        return None;
    }
    let token = reader.read().ok()?;
    match token {
        Token::NullBulk | Token::NullArray => lua.push_bool(false),
        Token::Null => lua.push_nil(),
        Token::Boolean(value) => lua.push_bool(value),
        Token::Integer(value) => lua.push_number(value as f64),
        Token::Bulk(bytes) => lua.push_bytes(bytes),
        Token::Status(text) | Token::BigNumber(text) => {
            lua.push_bytes(text);
            wrap(lua, if matches!(token, Token::Status(_)) { "ok" } else { "big_number" });
        }
        Token::Error(text) => {
            push_error(lua, text);
            lua.push_bool(true);
            lua.set_field(-2, "ignore_error_stats_update");
        }
        Token::Double(text) => {
            lua.push_number(std::str::from_utf8(text).ok()?.parse().ok()?);
            wrap(lua, "double");
        }
        Token::Verbatim(text) => {
            lua.push_bytes(text.get(4..)?);
            wrap(lua, "string");
            lua.push_bytes(&text[..3]);
            lua.set_field(-2, "format");
            wrap(lua, "verbatim_string");
        }
        // The table is allocated before its elements are read.
        Token::Array(count) if count > reader.rest().len() => return None,
        Token::Array(count) => {
            lua.push_table(count, 0);
            for position in 1..=count {
                push_value(lua, reader, depth + 1)?;
                lua.set_element(-2, position as i64);
            }
        }
        Token::Map(count) | Token::Set(count) => {
            let is_map = matches!(token, Token::Map(_));
            // Growing the table one key at a time gives it the same order as in Redis.
            lua.push_table(0, 0);
            for _ in 0..count {
                push_value(lua, reader, depth + 1)?;
                if is_map {
                    push_value(lua, reader, depth + 1)?;
                } else {
                    lua.push_bool(true);
                }
                lua.set(-3);
            }
            wrap(lua, if is_map { "map" } else { "set" });
        }
    }
    Some(())
}
