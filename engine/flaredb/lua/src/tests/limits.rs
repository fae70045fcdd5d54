//! Every script ends, without a crash. A missing check shows as a test that does not finish.

use super::*;

/// Builds `sparse`, a table of 30 entries whose length is 2^29.
const SPARSE: &str = "local s = 'return {' for i = 29, 0, -1 do s = s .. '[' .. 2^i .. ']=1,' end \
                      local sparse = loadstring(s .. '}')() assert(#sparse == 2^29)";

fn assert_aborts(limits: &Limits, name: &str, source: &str) {
    let (outcome, reply) = run_raw(source, &[], false, limits);
    let reply = String::from_utf8_lossy(&reply[..reply.len().min(300)]);
    assert_eq!(outcome, Outcome::Aborted, "{source:.300}: {reply}");
    assert!(reply.starts_with(&format!("-ERR script exceeded the {name} limit")), "{reply}");
    assert!(reply.ends_with("nothing was changed\r\n"), "{reply}");
    assert_eq!(eval("return redis.call('ping')"), "+PONG");
}

fn brief() -> Limits {
    Limits { time: Duration::from_millis(20), instructions: u64::MAX, ..Limits::default() }
}

#[test]
fn no_limit_can_be_caught() {
    let instructions = Limits { instructions: 10_000, ..relaxed() };
    let memory = Limits { memory: 1 << 20, ..relaxed() };
    for (limits, name, body) in [
        (instructions, "instruction", "while true do end"),
        (brief(), "time", "while true do end"),
        (memory, "memory", "local t while true do t = {t} end"),
        (memory, "memory", "local s = ('x'):rep(1e9)"),
    ] {
        for catcher in [
            "f()",
            "pcall(f) return 1",
            "return pcall(f)",
            "while true do pcall(pcall, f) end",
            "while true do xpcall(f, f) end",
            "xpcall(error, f)",
            "while true do coroutine.resume(coroutine.create(f)) end",
            "pcall(coroutine.wrap(function() pcall(coroutine.wrap(f)) end))",
            "load(f)",
        ] {
            assert_aborts(&limits, name, &format!("local function f() {body} end {catcher}"));
        }
    }
}

#[test]
fn no_command_runs_after_an_abort() {
    let script = script("redis.call('ping') pcall(string.rep, 'x', 1e9) redis.call('ping')");
    let mut host = Mock::default();
    let outcome = run(&script, &[], &[], false, 0, &relaxed(), &mut host, &mut Vec::new());
    assert_eq!((outcome, host.calls), (Outcome::Aborted, 1));
}

#[test]
fn short_coroutines_count_against_the_instruction_limit() {
    let source = "local function f(n) if n > 0 then \
                  coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(60)";
    assert_aborts(&Limits { instructions: 10_000, ..relaxed() }, "instruction", source);
}

#[test]
fn library_functions_stop_at_the_time_limit() {
    for source in [
        "while true do redis.call('spin') end",
        "string.find(('a'):rep(100), ('a*'):rep(50) .. 'b')",
        "string.match(('a'):rep(100), ('.-'):rep(50) .. 'b')",
        "string.gsub(('a'):rep(100), ('a?'):rep(100) .. ('a'):rep(100) .. 'b', '')",
        "string.gmatch(('('):rep(1e6), '%b()')()",
        "string.find(('a'):rep(1e6), '[' .. ('b'):rep(1e6) .. ']')",
        "string.find(('a'):rep(4e6), ('a'):rep(2e6) .. 'b', 1, true)",
        "string.gsub(('a'):rep(1e6), 'b*', ('%0'):rep(1e5))",
        "table.insert({}, -2^31, 1)",
        "load(collectgarbage)",
        "local s = ('\\0'):rep(1e6) while s <= s do end",
        "local s = ('0'):rep(1e6) while s + 0 do end",
        "local s, t = ('\\0'):rep(1e6), {} for i = 1, 7000 do t[i] = s end table.sort(t)",
        "local t = {} for i = 1, 20 do t[i] = t end cmsgpack.pack(t)",
        "local t = {} for i = 1, 99 do t = {t, t} end cjson.encode(t)",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[2^31 - 1] = 1})",
        "local t = {} t[1], t[2] = t, t return t",
        "loadstring('return a' .. (' or a'):rep(1e6))",
    ] {
        assert_aborts(&brief(), "time", source);
    }
    for call in ["bit.bor(", "math.max(", "string.char(", "string.format(('%d'):rep(7000),"] {
        let strings = "local s, t = ('0'):rep(1e6), {} for i = 1, 7000 do t[i] = s end";
        assert_aborts(&brief(), "time", &format!("{strings} {call} unpack(t))"));
    }
    for call in [
        "insert(sparse, 1, 1)",
        "remove(sparse, 1)",
        "sort(sparse, redis.debug)",
        "foreachi(sparse, math.randomseed)",
    ] {
        assert_aborts(&brief(), "time", &format!("{SPARSE} table.{call}"));
    }
}

#[test]
fn slow_compilation_stops_at_the_time_limit() {
    assert_aborts(&brief(), "time", &format!("local a return a{}", " or a".repeat(100_000)));
}

#[test]
fn allocations_stop_at_the_memory_limit() {
    for source in [
        "string.rep('x', 2^53)",
        "string.rep(('x'):rep(1e4), 1e308)",
        "local s = 'x' while true do s = s .. s end",
        "local t = {} for i = 1, 1e9 do t[i] = i end",
        "local s, t = ('x'):rep(1e5), {} for i = 1, 999 do t[i] = s end table.concat(t)",
        "local s = ('x'):rep(3e5) s = s .. s",
        "local s = ('x'):rep(1e5) while true do redis.call('count', s) end",
        "cjson.decode('[' .. ('{},'):rep(1e5) .. '1]')",
        "local function f(...) return f(1, 2, 3, 4, 5, 6, 7, 8, ...) + 1 end f()",
        // Resuming grows the stack of a coroutine that is not running.
        "local all = {} while true do \
         all[#all + 1] = coroutine.wrap(function() coroutine.yield() end) \
         all[#all](unpack({}, 1, 7000)) end",
    ] {
        assert_aborts(&Limits { memory: 1 << 20, ..relaxed() }, "memory", source);
    }
}

#[test]
fn one_value_takes_up_to_a_quarter_of_the_memory_limit() {
    let limits = Limits { memory: 1 << 20, ..relaxed() };
    assert_aborts(&limits, "memory", "return #('x'):rep(2^18)");
    // Doubling the buffer for the second piece would exceed the size of a value.
    let source = "return #table.concat{('x'):rep(2e5), ('y'):rep(5e4)}";
    assert_eq!(str_of(&run_raw(source, &[], false, &limits).1), ":250000\r\n");
}

/// One instruction calls a stock function for each operand, and each call may scan a large value.
#[test]
fn limits_are_checked_between_the_metamethods_of_a_concatenation() {
    let source = |name: &str| {
        format!(
            "local large, s, t = ('x'):rep(1e5), '', setmetatable({{}}, {{__concat = table.maxn}}) \
             return {}",
            [name; 150].join(" .. ")
        )
    };
    let limits = Limits { instructions: 240, ..relaxed() };
    assert_eq!(run_raw(&source("s"), &[], false, &limits).0, Outcome::Finished);
    assert_aborts(&limits, "instruction", &source("t"));
}

/// Lua creates the error of a coroutine that is nested too deeply outside any protected call. If
/// that grew the table of strings past the limit, Lua would exit the process.
#[test]
fn deep_coroutines_at_the_memory_limit_abort() {
    let source = "local function f() \
                  if coroutine.resume(coroutine.create(f)) then return end \
                  local kept \
                  for i = 1, 1e4 do \
                  collectgarbage() kept = {kept, string.char(i % 256, i / 256)} \
                  coroutine.resume(coroutine.create(f)) end end f()";
    for kibibytes in (240..320).step_by(6) {
        assert_aborts(&Limits { memory: kibibytes << 10, ..relaxed() }, "memory", source);
    }
}

#[test]
fn garbage_does_not_count_against_the_memory_limit() {
    let source = "local s = ('x'):rep(1e5) for i = 1, 500 do local t = s .. i end return 1";
    let limits = Limits { memory: 1 << 20, ..relaxed() };
    assert_eq!(run_raw(source, &[], false, &limits).1, b":1\r\n");
}

#[test]
fn a_reply_stops_at_its_size_limit() {
    let source = "local s = ('x'):rep(600) return {s, s}";
    assert_aborts(&Limits { reply_bytes: 1000, ..relaxed() }, "reply size", source);
}

#[test]
fn compiled_scripts_are_cached_up_to_a_bound() {
    let source = "return gcinfo()";
    let heap = |source: &str| eval(source)[1..].parse::<usize>().unwrap();
    let large = format!("local s = '{}' return gcinfo()", "x".repeat(1 << 20));
    let before = heap(source);
    assert!(heap(&large) > before + 1000);
    eval("collectgarbage()");
    assert!(heap(source) > before + 1000);
    for number in 0..20 {
        eval(&format!("{large} + {number}"));
        assert!(heap(source) < 17 << 10);
    }
}

/// Shard threads have the default stack of 2 MiB. The sandbox must leave half of it.
#[test]
fn recursion_fits_in_half_of_a_thread_stack() {
    let deepest = |body: &str| {
        format!(
            "local function f(n) local r if n == 0 then {body} end \
             string.gsub('a', 'a', function() r = f(n - 1) end) return r end return f(190)"
        )
    };
    let cases = [
        ("local function f() string.gsub('a', 'a', f) end f()".into(), "C stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()".into(), "C stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()".into(), "C stack overflow"),
        ("local function f() assert(load(f)) end f()".into(), "C stack overflow"),
        ("local function f() return select(2, xpcall(f, f)) end return f()".into(), "error"),
        ("return tostring(setmetatable({}, {__tostring = tostring}))".into(), "C stack overflow"),
        (format!("return {}", "(".repeat(10_000)), "too many syntax levels"),
        ("function f() ".repeat(10_000), "too many syntax levels"),
        (format!("local a a{} = 1", ",a".repeat(10_000)), "variables in assignment"),
        (deepest("return ('a'):rep(1e4):find(('a?'):rep(1e4))"), "pattern too complex"),
        (deepest("cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e5))"), "too many nested"),
        (deepest("cjson.decode(('{\"a\":'):rep(1e4))"), "too many nested"),
        (deepest("cjson.encode_max_depth(1e9) r = {} r.a = r cjson.encode(r)"), "nesting"),
        (deepest("cmsgpack.unpack(('\\145'):rep(1e5))"), "nested too deeply"),
        ("local t = {} t[1] = t return t".into(), "reached lua stack limit"),
        ("local t = {} t.map = {t} return t".into(), "reached lua stack limit"),
    ];
    let thread = std::thread::Builder::new().stack_size(1 << 20).spawn(move || {
        for (source, error) in cases {
            let reply = eval(&source);
            assert!(reply.contains(error), "{source:.200}: {reply:.200}");
        }
    });
    thread.unwrap().join().unwrap();
}

#[test]
fn many_results_pass_through_protected_calls() {
    let source = "local function f() return unpack({}, 1, 7000) end return { \
                  select('#', pcall(f)), select('#', xpcall(f, f)), \
                  select('#', coroutine.resume(coroutine.create(f)))}";
    assert_eq!(eval(source), "*3 :7001 :7001 :7001");
}

/// A frame that has 8,000 values cannot grow, and a push without room would panic.
#[test]
fn library_functions_accept_a_full_frame_of_arguments() {
    let source = r"
        local wrapped = coroutine.wrap(function(...) return ... end)
        local function call_all(...)
            for _, library in ipairs{_G, bit, cjson, cmsgpack, coroutine, math, redis, string,
                                     struct, table, {wrapped}} do
                for _, f in pairs(library) do
                    if type(f) == 'function' then pcall(f, ...) end
                end
            end
        end
        for _, value in ipairs{'1', {{}}} do
            local t = {}
            for i = 1, 7990 do t[i] = value end
            call_all(unpack(t))
            call_all(value, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, unpack(t))
        end
        for count = 7980, 8000, 4 do
            pcall(struct.unpack, ('b'):rep(count) .. '?', ('x'):rep(count))
            pcall(cmsgpack.unpack, ('x'):rep(count) .. '\145\145\145\193')
            pcall(unpack, {}, 1, count)
        end
        return 1";
    assert_eq!(eval(source), ":1");
}

/// After a call with open results, the top of the stack is below the end of the frame.
#[test]
fn a_collection_in_the_hook_keeps_the_registers_of_the_running_function() {
    let locals = Vec::from_iter((1..=120).map(|n| format!("v{n}"))).join(",");
    for count in (100..=1000).step_by(100) {
        let source = format!(
            "local keep, s, sum = {{}}, ('x'):rep(60000), 0 \
             for i = 1, {count} do table.insert(keep, s:sub(i)) \
             local {locals} v120 = i math.abs(i) sum = sum + v120 end return sum"
        );
        assert_eq!(eval(&source), format!(":{}", count * (count + 1) / 2));
    }
}
