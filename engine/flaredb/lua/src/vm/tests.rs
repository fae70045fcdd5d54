//! The checks of the safe methods, and the patched string hash.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::{Buffer, GLOBALS, Lua, REGISTRY, State, upvalue};
use crate::Limits;

/// Runs `body` in a frame that holds a string and a table.
fn enter(mut body: impl FnMut(&Lua)) {
    let limits = Limits { time: Duration::MAX, ..Limits::default() };
    let mut body = |lua: &Lua| {
        lua.push_bytes(b"text");
        lua.push_table(0, 0);
        body(lua);
    };
    // SAFETY: no test owns a value with a destructor in `body`.
    unsafe { State::new().unwrap().enter(&limits, None, &mut body) }.unwrap();
}

#[test]
fn a_misuse_panics() {
    let misuses: &[fn(&Lua)] = &[
        |lua| lua.pop(3),
        |lua| lua.set_top(-1),
        |lua| lua.push_copy(-3),
        |lua| lua.push_copy(0),
        |lua| lua.push_copy(upvalue(0)),
        |lua| lua.insert(3),
        |lua| lua.replace(REGISTRY),
        |lua| lua.replace(upvalue(1)),
        |lua| lua.concat(3),
        |lua| lua.call(2, 0),
        |lua| lua.set_element(1, 1),
        |lua| _ = lua.next(1),
        |lua| _ = lua.resume(),
        |lua| _ = lua.is_permitted(),
        |lua| (0..9000).for_each(|_| lua.push_nil()),
        |lua| lua.with_bytes(1, |_| lua.set_top(0)),
        |lua| lua.with_bytes(1, |_| lua.replace(1)),
        |lua| lua.with_bytes(1, |_| lua.insert(1)),
        |lua| lua.with_bytes(1, |_| _ = lua.delegate(2)),
        |lua| lua.with_bytes(1, |_| _ = Buffer::new(lua)),
        |lua| _ = (lua.bytes(1), lua.pop(2)),
        |lua| _ = (lua.check_c_string(1), lua.pop(2)),
        |lua| _ = (Buffer::new(lua), lua.pop(1)),
        |lua| _ = (lua.pop(1), lua.replace(GLOBALS)),
        |lua| _ = (lua.push_data(0), lua.push_copy(2), lua.set_metatable(3)),
        |lua| _ = (lua.push_function(|_| 1, 0), lua.call(0, 0)),
    ];
    for (number, misuse) in misuses.iter().enumerate() {
        assert!(catch_unwind(AssertUnwindSafe(|| enter(misuse))).is_err(), "misuse {number}");
    }
}

#[test]
fn a_frame_grows_for_its_values() {
    enter(|lua| {
        (0..7000).for_each(|number| lua.push_number(number.into()));
        lua.collect_garbage();
        assert_eq!((lua.number(-1), lua.bytes(1)), (6999.0, Some(&b"text"[..])));
    });
}

/// Interning a string compares it with every other string of its bucket.
#[test]
fn similar_strings_spread_over_the_string_table() {
    for len in [266, 512, 513, 2001] {
        for offset in [0, len / 2, len - 5] {
            let (mut text, mut buckets) = (vec![b'x'; len], BTreeMap::new());
            enter(|lua| {
                for number in 0..10_000 {
                    text[offset..][..5].copy_from_slice(format!("{number:05}").as_bytes());
                    lua.push_bytes(&text);
                    // SAFETY: the header of a string ends with its hash and its length.
                    let hash = lua.with_bytes(-1, |bytes| unsafe {
                        bytes.as_ptr().sub(size_of::<usize>() + 4).cast::<u32>().read()
                    });
                    *buckets.entry(hash % 16_384).or_insert(0) += 1;
                    lua.pop(1);
                }
            });
            let comparisons: usize = buckets.values().map(|count| count * (count - 1) / 2).sum();
            assert!(comparisons < 20_000, "{comparisons} for {len} bytes that differ at {offset}");
        }
    }
}
