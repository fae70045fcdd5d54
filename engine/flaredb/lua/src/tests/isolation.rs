//! A script reaches nothing outside the interpreter, and leaves nothing in it.

use super::*;

#[test]
fn only_the_listed_globals_exist() {
    let names = eval(
        "local t = {} for name in pairs(_G) do t[#t+1] = name end \
         table.sort(t) return {ok = table.concat(t, ' ')}",
    );
    assert_eq!(
        names,
        "+ARGV KEYS _G _VERSION assert bit cjson cmsgpack collectgarbage coroutine error gcinfo \
         getmetatable ipairs load loadstring math next pairs pcall rawequal rawget rawset redis \
         select server setmetatable string struct table tonumber tostring type unpack xpcall"
    );
}

#[test]
fn bytecode_does_not_load() {
    let reply = eval("return loadstring(string.dump(function() return 1 end))()");
    assert!(reply.contains("attempt to call a nil value"), "{reply}");
    assert!(eval("\x1bLuaQ").contains("unexpected symbol near 'char(27)'"));
    let source = "local s = '\\27LuaQ' \
                  return {load(function() local piece = s s = nil return piece end) == nil}";
    assert_eq!(eval(source), "*1 :1");
}

#[test]
fn no_reachable_table_can_be_modified() {
    let source = r"
        local seen, count = {[KEYS] = true, [ARGV] = true}, 0
        local function visit(t)
            if type(t) ~= 'table' or seen[t] then return end
            seen[t], count = true, count + 1
            local key = next(t) or 'new'
            for _, change in ipairs{
                function() t.new = 1 end,
                function() t[key] = nil end,
                function() rawset(t, key, 1) end,
                function() setmetatable(t, nil) end,
                function() table.insert(t, 1) end,
                function() table.remove(t) end,
                function() table.sort(t) end,
            } do
                local ok, message = pcall(change)
                assert(not ok and message:find('readonly table'), key)
            end
            visit(getmetatable(t))
            visit((select(2, pairs(t))))
            visit((select(2, ipairs(t))))
            for k, v in pairs(t) do visit(v) visit(t[k]) visit(rawget(t, k)) end
            table.foreach(t, function(_, v) visit(v) end)
        end
        visit(_G)
        cjson.decode_array_with_array_mt(true)
        visit(getmetatable(cjson.decode('[]')))
        visit(getmetatable(''))
        visit(loadstring('return _G')())
        visit(coroutine.wrap(function() return _G end)())
        for _, value in ipairs{1, true, type, cjson.null, coroutine.create(visit)} do
            assert(getmetatable(value) == nil)
        end
        return count";
    // The globals, nine libraries, the string methods and two metatables, and a metatable for each.
    assert_eq!(eval(source), ":26");
}

#[test]
fn settings_end_with_the_script() {
    let probe = "return {cjson.encode(1.2345), redis.call('debug', 'protocol', 'true'), \
                 math.random(1e9), #KEYS, getmetatable(ARGV) == nil}";
    let before = eval(probe);
    let change = "cjson.encode_number_precision(1) redis.setresp(3) math.randomseed(7) \
                  KEYS[3] = 1 setmetatable(ARGV, {}) collectgarbage('stop')";
    for ending in ["", "error('x')"] {
        eval(&format!("{change} {ending}"));
        assert_eq!(eval(probe), before);
    }
}

#[test]
fn the_seed_decides_the_random_numbers() {
    let draw = |seed| {
        let (script, mut reply) = (script("return math.random(1e9)"), Vec::new());
        run(&script, &[], &[], false, seed, &relaxed(), &mut Mock::default(), &mut reply);
        reply
    };
    assert_eq!(draw(1), draw(1));
    assert_ne!(draw(1), draw(2));
}

#[test]
fn finalizers_never_run() {
    let source = "local ran = false setmetatable({}, {__gc = function() ran = true end}) \
                  collectgarbage() return tostring(ran)";
    assert_eq!(eval(source), "$5 false");
}

#[test]
fn a_panic_in_the_host_leaves_a_usable_thread() {
    assert!(std::panic::catch_unwind(|| eval("pcall(redis.call, 'panic')")).is_err());
    assert_eq!(eval("return 1"), ":1");
}
