//! Converts the RESP reply of a command to a Lua value.

use std::str::FromStr;

use super::vm::Lua;

/// The deepest reply that is converted. No command's reply comes near it.
const MAX_DEPTH: usize = 64;

/// Pushes the value of `reply`.
pub(super) fn push(lua: &Lua, reply: &[u8]) {
    if (Reader { lua, rest: reply }).value(0).is_none() {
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

struct Reader<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Takes `len` bytes and the line break after them.
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest.strip_prefix(b"\r\n")?;
        Some(bytes)
    }

    /// Parses a number of elements, which cannot exceed the number of remaining bytes.
    fn count(&self, line: &[u8]) -> Option<usize> {
        parse(line).filter(|&count| count <= self.rest.len())
    }

    fn value(&mut self, depth: usize) -> Option<()> {
        let lua = self.lua;
        if depth > MAX_DEPTH || !lua.try_reserve(12) {
            return None;
        }
        let len = self.rest.iter().position(|&byte| byte == b'\r')?;
        let (&kind, line) = self.take(len)?.split_first()?;
        match kind {
            b'$' | b'*' if line == b"-1" => lua.push_bool(false),
            b'_' => lua.push_nil(),
            b'#' => lua.push_bool(line == b"t"),
            b':' => lua.push_number(parse::<i64>(line)? as f64),
            b'$' => lua.push_bytes(self.take(parse(line)?)?),
            b'+' | b'(' => {
                lua.push_bytes(line);
                wrap(lua, if kind == b'+' { "ok" } else { "big_number" });
            }
            b'-' => {
                push_error(lua, line);
                lua.push_bool(true);
                lua.set_field(-2, "ignore_error_stats_update");
            }
            b',' => {
                lua.push_number(parse(line)?);
                wrap(lua, "double");
            }
            b'=' => {
                let text = self.take(parse(line)?)?;
                lua.push_bytes(text.get(4..)?);
                wrap(lua, "string");
                lua.push_bytes(&text[..3]);
                lua.set_field(-2, "format");
                wrap(lua, "verbatim_string");
            }
            b'*' => {
                let count = self.count(line)?;
                lua.push_table(count, 0);
                for position in 1..=count {
                    self.value(depth + 1)?;
                    lua.set_element(-2, position as i64);
                }
            }
            b'%' | b'~' => {
                // Growing the table one key at a time gives it the same order as in Redis.
                lua.push_table(0, 0);
                for _ in 0..self.count(line)? {
                    self.value(depth + 1)?;
                    if kind == b'%' {
                        self.value(depth + 1)?;
                    } else {
                        lua.push_bool(true);
                    }
                    lua.set(-3);
                }
                wrap(lua, if kind == b'%' { "map" } else { "set" });
            }
            _ => return None,
        }
        Some(())
    }
}

fn parse<T: FromStr>(line: &[u8]) -> Option<T> {
    std::str::from_utf8(line).ok()?.parse().ok()
}
