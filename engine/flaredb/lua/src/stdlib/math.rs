//! The `math` library. Random numbers come from `lrand48`'s generator, as in Redis.

use std::ffi::c_int;

use super::Library;
use crate::vm::Lua;

pub(super) const LIBRARY: Library = Library {
    name: "math",
    stock: "abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 \
            mod modf pi pow rad sin sinh sqrt tan tanh",
    wrapped: &[],
    replaced: &[("max", max), ("min", min), ("random", random), ("randomseed", random_seed)],
};

fn max(lua: &Lua) -> c_int {
    extreme(lua, f64::gt)
}

fn min(lua: &Lua) -> c_int {
    extreme(lua, f64::lt)
}

/// The stock functions cannot be interrupted while they convert thousands of huge strings.
fn extreme(lua: &Lua, is_better: fn(&f64, &f64) -> bool) -> c_int {
    let first = lua.check_number(1);
    let rest = (2..=lua.top()).map(|index| lua.check_number(index));
    lua.push_number(
        rest.fold(first, |best, next| if is_better(&next, &best) { next } else { best }),
    );
    1
}

fn random(lua: &Lua) -> c_int {
    const MAX: u64 = i32::MAX as u64;
    let state = &lua.session().random;
    state.set(state.get().wrapping_mul(0x5_DEEC_E66D).wrapping_add(11) & ((1 << 48) - 1));
    let fraction = ((state.get() >> 17) % MAX) as f64 / MAX as f64;
    let (low, high) = match lua.top() {
        0 => {
            lua.push_number(fraction);
            return 1;
        }
        1 => (1, lua.check_integer(1)),
        2 => (lua.check_integer(1), lua.check_integer(2)),
        _ => lua.fail("wrong number of arguments"),
    };
    if low > high {
        lua.fail_argument(lua.top(), "interval is empty");
    }
    lua.push_number((fraction * (high - low + 1) as f64).floor() + low as f64);
    1
}

fn random_seed(lua: &Lua) -> c_int {
    let seed = lua.check_integer(1) as u32;
    lua.session().random.set((u64::from(seed) << 16) | 0x330E);
    0
}
