//! The part of the C API of Lua 5.1 that the sandbox uses. `build.rs` prefixes its symbols.

#![expect(non_camel_case_types, reason = "the names of the C API")]

use std::ffi::{c_char, c_int, c_void};

pub(super) const LUA_REGISTRYINDEX: c_int = -10_000;
pub(super) const LUA_GLOBALSINDEX: c_int = -10_002;
pub(super) const LUA_MULTRET: c_int = -1;
pub(super) const LUA_MINSTACK: c_int = 20;
pub(super) const LUA_YIELD: c_int = 1;
pub(super) const LUA_GCCOLLECT: c_int = 2;
pub(super) const LUA_HOOKCOUNT: c_int = 3;
pub(super) const LUA_MASKCALL: c_int = 1;
pub(super) const LUA_MASKCOUNT: c_int = 1 << LUA_HOOKCOUNT;

pub(super) const LUA_TNONE: c_int = -1;
pub(super) const LUA_TNIL: c_int = 0;
pub(super) const LUA_TBOOLEAN: c_int = 1;
pub(super) const LUA_TLIGHTUSERDATA: c_int = 2;
pub(super) const LUA_TNUMBER: c_int = 3;
pub(super) const LUA_TSTRING: c_int = 4;
pub(super) const LUA_TTABLE: c_int = 5;
pub(super) const LUA_TFUNCTION: c_int = 6;

#[repr(C)]
pub(super) struct lua_State([u8; 0]);

#[repr(C)]
pub(super) struct lua_Debug {
    pub(super) event: c_int,
    name: *const c_char,
    namewhat: *const c_char,
    pub(super) what: *const c_char,
    pub(super) source: *const c_char,
    pub(super) currentline: c_int,
    nups: c_int,
    linedefined: c_int,
    lastlinedefined: c_int,
    short_src: [c_char; 60],
    i_ci: c_int,
}

type Thread = *mut lua_State;
type Data = *mut c_void;
type Text = *const c_char;
type lua_CFunction = unsafe extern "C-unwind" fn(Thread) -> c_int;
type lua_Reader = unsafe extern "C-unwind" fn(Thread, Data, *mut usize) -> Text;
type lua_Hook = unsafe extern "C-unwind" fn(Thread, *mut lua_Debug);
type lua_Alloc = unsafe extern "C" fn(Data, Data, usize, usize) -> Data;

macro_rules! functions {
    ($(fn $name:ident($($parameter:ty),*) $(-> $result:ty)?;)*) => {
        unsafe extern "C-unwind" {$(
            #[link_name = concat!("flaredb_", stringify!($name))]
            pub(super) fn $name($(_: $parameter),*) $(-> $result)?;
        )*}
    };
}

functions! {
    fn lua_call(Thread, c_int, c_int);
    fn lua_checkstack(Thread, c_int) -> c_int;
    fn lua_close(Thread);
    fn lua_concat(Thread, c_int);
    fn lua_cpcall(Thread, lua_CFunction, Data) -> c_int;
    fn lua_createtable(Thread, c_int, c_int);
    fn lua_error(Thread) -> c_int;
    fn lua_gc(Thread, c_int, c_int) -> c_int;
    fn lua_getallocf(Thread, *mut Data) -> lua_Alloc;
    fn lua_gethookcount(Thread) -> c_int;
    fn lua_getinfo(Thread, Text, *mut lua_Debug) -> c_int;
    fn lua_getmetatable(Thread, c_int) -> c_int;
    fn lua_getstack(Thread, c_int, *mut lua_Debug) -> c_int;
    fn lua_gettable(Thread, c_int);
    fn lua_gettop(Thread) -> c_int;
    fn lua_getupvalue(Thread, c_int, c_int) -> Text;
    fn lua_insert(Thread, c_int);
    fn lua_iscfunction(Thread, c_int) -> c_int;
    fn lua_isnumber(Thread, c_int) -> c_int;
    fn lua_lessthan(Thread, c_int, c_int) -> c_int;
    fn lua_load(Thread, lua_Reader, Data, Text) -> c_int;
    fn lua_newstate(lua_Alloc, Data) -> Thread;
    fn lua_newthread(Thread) -> Thread;
    fn lua_newuserdata(Thread, usize) -> Data;
    fn lua_next(Thread, c_int) -> c_int;
    fn lua_objlen(Thread, c_int) -> usize;
    fn lua_pcall(Thread, c_int, c_int, c_int) -> c_int;
    fn lua_pushboolean(Thread, c_int);
    fn lua_pushcclosure(Thread, lua_CFunction, c_int);
    fn lua_pushlightuserdata(Thread, Data);
    fn lua_pushlstring(Thread, Text, usize);
    fn lua_pushnil(Thread);
    fn lua_pushnumber(Thread, f64);
    fn lua_pushvalue(Thread, c_int);
    fn lua_rawget(Thread, c_int);
    fn lua_rawgeti(Thread, c_int, c_int);
    fn lua_rawset(Thread, c_int);
    fn lua_rawseti(Thread, c_int, c_int);
    fn lua_replace(Thread, c_int);
    fn lua_resume(Thread, c_int) -> c_int;
    fn lua_sethook(Thread, lua_Hook, c_int, c_int) -> c_int;
    fn lua_setlevel(Thread, Thread);
    fn lua_setmetatable(Thread, c_int) -> c_int;
    fn lua_settop(Thread, c_int);
    fn lua_status(Thread) -> c_int;
    fn lua_toboolean(Thread, c_int) -> c_int;
    fn lua_tocfunction(Thread, c_int) -> Option<lua_CFunction>;
    fn lua_tolstring(Thread, c_int, *mut usize) -> Text;
    fn lua_tonumber(Thread, c_int) -> f64;
    fn lua_tothread(Thread, c_int) -> Thread;
    fn lua_touserdata(Thread, c_int) -> Data;
    fn lua_type(Thread, c_int) -> c_int;
    fn lua_typename(Thread, c_int) -> Text;
    fn lua_xmove(Thread, Thread, c_int);
    fn luaL_argerror(Thread, c_int, Text) -> c_int;
    fn luaL_checkany(Thread, c_int);
    fn luaL_checklstring(Thread, c_int, *mut usize) -> Text;
    fn luaL_checknumber(Thread, c_int) -> f64;
    fn luaL_checktype(Thread, c_int, c_int);
    fn luaL_where(Thread, c_int);
    fn luaopen_base(Thread) -> c_int;
    fn luaopen_math(Thread) -> c_int;
    fn luaopen_string(Thread) -> c_int;
    fn luaopen_table(Thread) -> c_int;
}
