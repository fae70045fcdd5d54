//! The `string` library, with metered searches.

use std::ffi::c_int;
use std::ops::Range;

use super::pattern::{self, Capture, Matcher};
use super::{Library, format};
use crate::number::Text;
use crate::to_resp::before_zero;
use crate::vm::{Buffer, Lua, Type, upvalue};

pub(super) const LIBRARY: Library = Library {
    name: "string",
    stock: "byte dump len lower reverse sub upper",
    wrapped: &[],
    replaced: &[
        ("char", from_bytes),
        ("find", find),
        ("format", format::format),
        ("gfind", gmatch),
        ("gmatch", gmatch),
        ("gsub", gsub),
        ("match", first_match),
        ("rep", repeat),
    ],
};

fn from_bytes(lua: &Lua) -> c_int {
    let count = lua.top();
    let mut buffer = Buffer::new(lua);
    for index in 1..=count {
        let byte = u8::try_from(lua.check_integer(index));
        buffer.push(&[byte.unwrap_or_else(|_| lua.fail_argument(index, "invalid value"))]);
    }
    buffer.finish();
    1
}

fn repeat(lua: &Lua) -> c_int {
    let text = lua.check_bytes(1);
    let count = usize::try_from(lua.check_integer(2)).unwrap_or(0);
    let mut buffer = Buffer::new(lua);
    if count > 0 {
        buffer.push(text);
        buffer.repeat_to(text.len().saturating_mul(count));
    }
    buffer.finish();
    1
}

fn or_fail<T>(lua: &Lua, result: Result<T, pattern::Error>) -> T {
    result.unwrap_or_else(|error| lua.fail(error))
}

/// Returns the second argument without a leading `^`, and whether it had one. In Lua 5.1, a pattern
/// ends at a zero byte.
fn anchored_pattern(lua: &Lua) -> (&[u8], bool) {
    let pattern = lua.check_c_string(2).to_bytes();
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

/// Returns the offset that the optional third argument names.
fn start_offset(lua: &Lua, len: usize) -> usize {
    let position = lua.integer_or(3, 1);
    let offset = if position < 0 { position + len as i64 } else { position - 1 };
    offset.clamp(0, len as i64) as usize
}

fn push_capture(lua: &Lua, matcher: &Matcher<'_>, index: usize, whole: &Range<usize>) {
    match or_fail(lua, matcher.capture(index, whole)) {
        Capture::Text(text) => lua.push_bytes(text),
        Capture::Position(offset) => lua.push_number(offset as f64 + 1.0),
    }
}

/// Pushes all captures, and at least `least` values.
fn push_captures(lua: &Lua, matcher: &Matcher<'_>, whole: &Range<usize>, least: usize) -> c_int {
    let count = matcher.captures().max(least);
    lua.reserve(count, "too many captures");
    (0..count).for_each(|index| push_capture(lua, matcher, index, whole));
    count as c_int
}

fn push_bounds(lua: &Lua, found: &Range<usize>) -> c_int {
    lua.push_number(found.start as f64 + 1.0);
    lua.push_number(found.end as f64);
    2
}

fn find(lua: &Lua) -> c_int {
    let (subject, needle) = (lua.check_bytes(1), lua.check_bytes(2));
    let is_special = |byte: &u8| {
        matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-')
    };
    if !lua.is_true(4) && before_zero(needle).iter().any(is_special) {
        return search(lua, true);
    }
    let starts = start_offset(lua, subject.len())..(subject.len() + 1).saturating_sub(needle.len());
    for start in starts {
        if needle.is_empty() || subject[start] == needle[0] {
            lua.charge(needle.len());
            if subject[start..].starts_with(needle) {
                return push_bounds(lua, &(start..start + needle.len()));
            }
        } else if start % 1024 == 0 {
            lua.charge(1024);
        }
    }
    lua.push_nil();
    1
}

fn first_match(lua: &Lua) -> c_int {
    search(lua, false)
}

fn search(lua: &Lua, with_bounds: bool) -> c_int {
    let (subject, (pattern, anchored)) = (lua.check_bytes(1), anchored_pattern(lua));
    let first = start_offset(lua, subject.len());
    let last = if anchored { first } else { subject.len() };
    let charge = |bytes| lua.charge(bytes);
    let mut matcher = Matcher::new(subject, pattern, &charge);
    match or_fail(lua, matcher.find(first..last + 1)) {
        Some(found) if with_bounds => {
            push_bounds(lua, &found) + push_captures(lua, &matcher, &found, 0)
        }
        Some(found) => push_captures(lua, &matcher, &found, 1),
        None => {
            lua.push_nil();
            1
        }
    }
}

fn gmatch(lua: &Lua) -> c_int {
    lua.check_string(1);
    lua.check_string(2);
    lua.set_top(2);
    lua.push_number(0.0);
    lua.push_function(next_match, 3);
    1
}

/// The upvalues are the subject, the pattern and the offset at which to continue.
fn next_match(lua: &Lua) -> c_int {
    lua.push_copy(upvalue(1));
    lua.push_copy(upvalue(2));
    let (subject, pattern) = (lua.check_bytes(-2), lua.check_c_string(-1).to_bytes());
    let charge = |bytes| lua.charge(bytes);
    let mut matcher = Matcher::new(subject, pattern, &charge);
    let starts = lua.number(upvalue(3)) as usize..subject.len() + 1;
    let Some(found) = or_fail(lua, matcher.find(starts)) else { return 0 };
    lua.push_number((found.end + usize::from(found.is_empty())) as f64);
    lua.replace(upvalue(3));
    push_captures(lua, &matcher, &found, 1)
}

fn gsub(lua: &Lua) -> c_int {
    let (subject, (pattern, anchored)) = (lua.check_bytes(1), anchored_pattern(lua));
    let most = lua.integer_or(4, i64::MAX);
    if !matches!(lua.type_of(3), Type::Number | Type::String | Type::Function | Type::Table) {
        lua.fail_argument(3, "string/function/table expected");
    }
    let charge = |bytes| lua.charge(bytes);
    let mut matcher = Matcher::new(subject, pattern, &charge);
    let mut buffer = Buffer::new(lua);
    let (mut copied, mut first, mut count) = (0, 0, 0);
    let last = if anchored { 0 } else { subject.len() };
    while count < most {
        let Some(found) = or_fail(lua, matcher.find(first..last + 1)) else { break };
        buffer.push(&subject[copied..found.start]);
        match lua.bytes(3) {
            Some(template) => expand(lua, template, subject, &matcher, &found, &mut buffer),
            None => substitute(lua, subject, &matcher, &found, &mut buffer),
        }
        (copied, first) = (found.end, found.end + usize::from(found.is_empty()));
        count += 1;
    }
    buffer.push(&subject[copied..]);
    buffer.finish();
    lua.push_number(count as f64);
    2
}

/// Appends a replacement string, in which `%0` to `%9` stand for the match and its captures.
fn expand(
    lua: &Lua,
    mut template: &[u8],
    subject: &[u8],
    matcher: &Matcher<'_>,
    found: &Range<usize>,
    buffer: &mut Buffer<'_>,
) {
    while let Some(escape) = template.iter().position(|&byte| byte == b'%') {
        buffer.push(&template[..escape]);
        match template.get(escape + 1).copied().unwrap_or(0) {
            b'0' => buffer.push(&subject[found.clone()]),
            digit @ b'1'..=b'9' => {
                match or_fail(lua, matcher.capture((digit - b'1').into(), found)) {
                    Capture::Text(text) => buffer.push(text),
                    Capture::Position(at) => buffer.push(Text::integer(at as i64 + 1).as_bytes()),
                }
            }
            other => buffer.push(&[other]),
        }
        template = template.get(escape + 2..).unwrap_or_default();
    }
    buffer.push(template);
}

/// Appends the replacement that the function or table in the third argument gives.
fn substitute(
    lua: &Lua,
    subject: &[u8],
    matcher: &Matcher<'_>,
    found: &Range<usize>,
    buffer: &mut Buffer<'_>,
) {
    if lua.type_of(3) == Type::Function {
        lua.push_copy(3);
        lua.call(push_captures(lua, matcher, found, 1), 1);
    } else {
        push_capture(lua, matcher, 0, found);
        lua.index(3);
    }
    if lua.is_text(-1) {
        lua.with_bytes(-1, |text| buffer.push(text));
    } else if lua.is_true(-1) {
        lua.fail(format_args!("invalid replacement value (a {})", lua.type_name(-1)));
    } else {
        buffer.push(&subject[found.clone()]);
    }
    lua.pop(1);
}
