//! Compiles and calls Lua code, resumes coroutines, and calls the host.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::MaybeUninit;
use std::ptr::NonNull;

use smallvec::SmallVec;

use super::budget::{Budget, Limit};
use super::ffi::{self, lua_State};
use super::frame::{GLOBALS, Lua, REGISTRY};
use super::stack::Type;
use crate::api::Host;

/// The bytes of source between two checks of the clock. Some constructs compile in quadratic time.
const SOURCE_CHUNK: usize = 256;

/// The result of [`Lua::resume`].
pub(crate) enum Resumed {
    /// The coroutine yielded or returned this many values, which are on top of the stack.
    Values(c_int),
    /// The error is on top of the stack.
    Error,
}

struct Source<'a> {
    next: &'a [u8],
    rest: &'a [u8],
    budget: &'a Budget,
}

unsafe extern "C-unwind" fn read_source(
    _: *mut lua_State,
    data: *mut c_void,
    len: *mut usize,
) -> *const c_char {
    // SAFETY: `compile` passes its `Source`, and Lua passes a valid `len`.
    let (source, len) = unsafe { (&mut *data.cast::<Source<'_>>(), &mut *len) };
    let chunk = source.next;
    (source.next, source.rest) = source.rest.split_at(source.rest.len().min(SOURCE_CHUNK));
    *len = if source.budget.poll() { chunk.len() } else { 0 };
    chunk.as_ptr().cast()
}

impl Lua {
    /// Loads the stock base, coroutine, table, string and math libraries into the globals.
    pub(crate) fn open_stock_libraries(&self) {
        for open in [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math]
        {
            self.prepare(0, 1);
            api!(self, lua_pushcclosure(open, 0));
            self.call(0, 0);
        }
        // These load unverified bytecode or create finalizers.
        for name in ["dofile", "load", "loadfile", "loadstring", "newproxy"] {
            self.push_nil();
            self.set_field(GLOBALS, name);
        }
    }

    /// Keeps the errors alive that Lua creates outside any protected call. Creating a string can
    /// grow the table of strings, and a refusal there would exit the process.
    pub(crate) fn pin_unprotected_errors(&self) {
        for text in ["C stack overflow", "error in error handling"] {
            self.push_bool(true);
            self.set_field(REGISTRY, text);
        }
    }

    /// Pushes the function that `source` compiles to, or returns false and pushes the error.
    pub(crate) fn compile(&self, source: &[u8], name: &CStr) -> bool {
        // Lua takes a chunk for bytecode by its first byte, so a space forces the text parser.
        let mut source = Source { next: b" ", rest: source, budget: self.budget() };
        self.prepare(0, 1);
        let status = api!(self, lua_load(read_source, (&raw mut source).cast(), name.as_ptr()));
        // Past a limit, the parser has seen only a prefix of the source.
        self.check_limits();
        status == 0
    }

    fn prepare_call(&self, arguments: c_int, results: c_int) {
        assert!(arguments >= 0, "cannot pass {arguments} arguments");
        self.prepare(arguments.saturating_add(1), results);
    }

    /// Calls the function below the top `arguments` values.
    pub(crate) fn call(&self, arguments: c_int, results: c_int) {
        self.charge(0);
        self.prepare_call(arguments, results);
        api!(self, lua_call(arguments, results));
    }

    /// Like [`Lua::call`], but returns false and pushes the error if the call fails. `results` is
    /// `None` for all results, and `handler` is the index of an error handler or 0. An abort is not
    /// caught.
    pub(crate) fn try_call(
        &self,
        arguments: c_int,
        results: Option<c_int>,
        handler: c_int,
    ) -> bool {
        self.prepare_call(arguments, results.unwrap_or(0));
        assert!(handler == 0 || self.slot(handler) < self.top() - arguments);
        let results = results.unwrap_or(ffi::LUA_MULTRET);
        let status = api!(self, lua_pcall(arguments, results, handler));
        if status != 0 {
            self.check_limits();
        }
        status == 0
    }

    /// Runs the stock C function at `index` in the current frame, so that its errors name the
    /// function that the script called. It must have no upvalues.
    pub(crate) fn delegate(&self, index: c_int) -> c_int {
        // The function may change the whole frame, and expects the room of a new one.
        self.prepare(self.top(), self.top() + ffi::LUA_MINSTACK);
        let index = self.readable(index);
        let Some(function) = api!(self, lua_tocfunction(index)) else { return 0 };
        assert!(api!(self, lua_getupvalue(index, 1)).is_null(), "the function has upvalues");
        // SAFETY: the current frame is that of a C function.
        unsafe { function(self.raw()) }
    }

    /// Pushes the source name and the current line of the function that raised the error being
    /// handled, or of its caller if it is a C function. Returns false if there is none.
    pub(crate) fn push_error_origin(&self) -> bool {
        let mut frame = MaybeUninit::<ffi::lua_Debug>::zeroed();
        let frame = frame.as_mut_ptr();
        for level in [1, 2] {
            if api!(self, lua_getstack(level, frame)) == 0 {
                break;
            }
            api!(self, lua_getinfo(c"Sl".as_ptr(), frame));
            // SAFETY: `lua_getinfo` has set these fields. The function keeps its strings alive.
            let (kind, source, line) = unsafe {
                let frame = &*frame;
                (CStr::from_ptr(frame.what), CStr::from_ptr(frame.source), frame.currentline)
            };
            if kind != c"C" || level == 2 {
                self.push_bytes(source.to_bytes());
                self.push_number(line.into());
                return true;
            }
        }
        false
    }

    /// Pushes a new coroutine that runs the argument at `index`.
    pub(crate) fn push_coroutine(&self, index: c_int) {
        if self.type_of(index) != Type::Function || api!(self, lua_iscfunction(index)) != 0 {
            self.fail_argument(index, "Lua function expected");
        }
        let index = self.slot(index);
        self.prepare(0, 1);
        let thread = api!(self, lua_newthread());
        self.push_copy(index);
        api!(self, lua_xmove(thread, 1));
    }

    pub(crate) fn is_coroutine(&self, index: c_int) -> bool {
        let index = self.readable(index);
        !api!(self, lua_tothread(index)).is_null()
    }

    /// Resumes the coroutine at index 1, and passes it all other values of the frame.
    pub(crate) fn resume(&self) -> Resumed {
        let (thread, budget) = (api!(self, lua_tothread(1)), self.budget());
        let arguments = self.top() - 1;
        self.prepare(arguments, 0);
        assert!(!thread.is_null(), "the caller checks that the value is a coroutine");
        let mut frame = MaybeUninit::<ffi::lua_Debug>::zeroed();
        // SAFETY: the coroutine is on our stack, and these calls only read it.
        let obstacle = unsafe {
            match ffi::lua_status(thread) {
                _ if thread == self.raw() => Some("running"),
                ffi::LUA_YIELD => None,
                0 if ffi::lua_getstack(thread, 0, frame.as_mut_ptr()) != 0 => Some("normal"),
                0 if ffi::lua_gettop(thread) > 0 => None,
                _ => Some("dead"),
            }
        };
        if let Some(status) = obstacle {
            self.push_text(format_args!("cannot resume {status} coroutine"));
            return Resumed::Error;
        }
        // A suspended coroutine has no protected call, so a refusal would exit the process.
        budget.unprotected.set(true);
        // SAFETY: the coroutine is suspended.
        let has_room = unsafe { ffi::lua_checkstack(thread, arguments + 2) } != 0;
        budget.unprotected.set(false);
        if !has_room {
            self.fail("too many arguments to resume");
        }
        budget.thread.set(NonNull::new(thread));
        budget.check_soon();
        // SAFETY: the coroutine is suspended and has room. `lua_resume` catches its errors, and
        // `lua_setlevel` passes on the count of nested C calls, which bounds the native stack.
        let (status, count) = unsafe {
            ffi::lua_xmove(self.raw(), thread, arguments);
            ffi::lua_setlevel(self.raw(), thread);
            (ffi::lua_resume(thread, arguments), ffi::lua_gettop(thread))
        };
        budget.thread.set(NonNull::new(self.raw()));
        budget.check_soon();
        self.check_limits();
        let failed = status != 0 && status != ffi::LUA_YIELD;
        let count = if failed { 1 } else { count };
        if !self.try_reserve(count as usize + 1) {
            // SAFETY: the coroutine has `count` values. With them, a dead one would look new.
            unsafe { ffi::lua_settop(thread, -count - 1) };
            self.fail("too many results to resume");
        }
        // SAFETY: the coroutine has `count` values, and our stack has room for them.
        unsafe { ffi::lua_xmove(thread, self.raw(), count) };
        if failed { Resumed::Error } else { Resumed::Values(count) }
    }

    /// Calls `ask` with the host and with all values on the stack, which must be strings. `ask`
    /// does not use the interpreter.
    fn with_host<R: Copy>(&self, ask: impl FnOnce(&mut dyn Host, &[&[u8]]) -> R) -> R {
        assert!((1..=self.top()).all(|index| self.type_of(index) == Type::String));
        let session = self.session();
        let bytes: usize = (1..=self.top()).map(|index| self.len(index)).sum();
        session.argument_bytes.set(session.argument_bytes.get().saturating_add(bytes));
        if session.argument_bytes.get() > self.budget().limits.get().memory {
            self.abort(Limit::Memory);
        }
        let Some(mut host) = session.host.get() else { self.fail("commands are not available") };
        self.charge(0);
        let result = {
            // SAFETY: nothing in this block changes the stack or raises a Lua error.
            let args: SmallVec<&[u8], 16> =
                (1..=self.top()).map(|index| unsafe { self.pinned_bytes(index) }).collect();
            // SAFETY: `State::enter` borrows the host for the whole run.
            ask(unsafe { host.as_mut() }, &args)
        };
        self.check_limits();
        result
    }

    /// Asks the host whether the client may execute the strings on the stack as a command.
    pub(crate) fn is_permitted(&self) -> Option<bool> {
        self.with_host(|host, args| host.is_permitted(args))
    }

    /// Executes the strings on the stack as a command, and returns the reply.
    ///
    /// # Safety
    /// The reply must not be used after the next command, which any Lua code may execute.
    pub(crate) unsafe fn call_host(&self) -> &[u8] {
        let (reply, resp3) = (self.session().host_reply.get(), self.session().resp3.get());
        self.with_host(|host, args| {
            // SAFETY: the previous reply is no longer in use.
            let reply = unsafe { &mut *reply };
            reply.clear();
            host.call(args, resp3, reply);
        });
        // SAFETY: the host has returned.
        unsafe { &*reply }
    }
}
