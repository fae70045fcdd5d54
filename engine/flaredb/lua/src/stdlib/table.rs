//! The `table` library. The stock loops check no limit, and the length of a sparse table with 30
//! entries can be 2^29.

use std::ffi::c_int;

use super::{Library, readonly};
use crate::number::Text;
use crate::vm::{Buffer, Lua, Type, upvalue};

pub(super) const LIBRARY: Library = Library {
    name: "table",
    stock: "getn maxn setn",
    wrapped: &[("sort", sort)],
    replaced: &[
        ("concat", concat),
        ("foreach", for_each),
        ("foreachi", for_each_element),
        ("insert", insert),
        ("remove", remove),
    ],
};

fn concat(lua: &Lua) -> c_int {
    let separator = lua.bytes_or(2, b"");
    lua.check_table(1);
    let (first, last) = (lua.integer_or(3, 1), lua.integer_or(4, lua.len(1) as i64));
    let mut buffer = Buffer::new(lua);
    for position in first..=last {
        match lua.get_element(1, position) {
            Type::String => lua.with_bytes(-1, |text| buffer.push(text)),
            Type::Number => buffer.push(Text::general(lua.number(-1), 14).as_bytes()),
            _ => lua.fail(format_args!(
                "invalid value ({}) at index {position} in table for 'concat'",
                lua.type_name(-1)
            )),
        }
        lua.pop(1);
        if position < last {
            buffer.push(separator);
        }
    }
    buffer.finish();
    1
}

fn for_each(lua: &Lua) -> c_int {
    readonly::check_readable(lua);
    lua.check_function(2);
    lua.push_nil();
    while lua.next(1) {
        lua.push_copy(2);
        lua.push_copy(-3);
        lua.push_copy(-3);
        lua.call(2, 1);
        if !lua.is_nil(-1) {
            return 1;
        }
        lua.pop(2);
    }
    0
}

fn for_each_element(lua: &Lua) -> c_int {
    lua.check_table(1);
    lua.check_function(2);
    for position in 1..=lua.len(1) as i64 {
        lua.push_copy(2);
        lua.push_number(position as f64);
        lua.get_element(1, position);
        lua.call(2, 1);
        if !lua.is_nil(-1) {
            return 1;
        }
        lua.pop(1);
    }
    0
}

fn insert(lua: &Lua) -> c_int {
    readonly::check_writable(lua);
    let end = lua.len(1) as i64 + 1;
    let position = match lua.top() {
        2 => end,
        3 => lua.check_integer(2),
        _ => lua.fail("wrong number of arguments to 'insert'"),
    };
    for from in (position..end).rev() {
        lua.get_element(1, from);
        lua.set_element(1, from + 1);
    }
    lua.set_element(1, position);
    0
}

fn remove(lua: &Lua) -> c_int {
    readonly::check_writable(lua);
    let last = lua.len(1) as i64;
    let position = lua.integer_or(2, last);
    if !(1..=last).contains(&position) {
        return 0;
    }
    lua.get_element(1, position);
    for to in position..last {
        lua.get_element(1, to + 1);
        lua.set_element(1, to);
    }
    lua.push_nil();
    lua.set_element(1, last);
    1
}

/// Runs the stock sort, which orders ties as in Redis, with a comparison that checks the limits.
fn sort(lua: &Lua) -> c_int {
    readonly::check_writable(lua);
    if !lua.is_nil(2) {
        lua.check_function(2);
    }
    lua.set_top(2);
    lua.push_function(compare, 1);
    lua.delegate(upvalue(1))
}

fn compare(lua: &Lua) -> c_int {
    if lua.is_nil(upvalue(1)) {
        lua.charge(0);
        lua.push_bool(lua.less_than(1, 2));
    } else {
        lua.push_copy(upvalue(1));
        lua.insert(1);
        lua.call(2, 1);
    }
    1
}
