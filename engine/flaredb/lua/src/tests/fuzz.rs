//! Random input for the decoders and the pattern matcher.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::Value;

use super::*;
use crate::number::Text;
use crate::vm::{GLOBALS, Lua, State};

/// Returns the reply of a script that must stay within the limits.
fn reply(source: &str, args: &[&[u8]]) -> Vec<u8> {
    let (outcome, reply) = run_raw(source, args, false, &relaxed());
    assert_eq!(outcome, Outcome::Finished);
    reply
}

/// Concatenates up to `most` of the words in `words`, which are separated by spaces.
fn text_of(words: &'static str, most: usize) -> impl Strategy<Value = String> {
    vec(select(words.split(' ').collect::<Vec<_>>()), 0..=most).prop_map(|words| words.concat())
}

/// JSON values that Lua represents exactly: no empty array, and numbers of at most 14 digits.
fn json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        any::<bool>().prop_map(Value::from),
        (-99_999_999_999_999i64..=99_999_999_999_999).prop_map(Value::from),
        any::<i16>().prop_map(|n| Value::from(f64::from(n) + 0.25)),
        vec(any::<char>(), 0..40).prop_map(|text| Value::String(text.into_iter().collect())),
    ];
    leaf.prop_recursive(4, 32, 5, |inner| {
        prop_oneof![
            vec(inner.clone(), 1..5).prop_map(Value::Array),
            btree_map(text_of("a b \" \0", 3), inner, 0..5)
                .prop_map(|map| Value::Object(map.into_iter().collect())),
        ]
    })
}

const PATTERN_WORDS: &str = "a a b . %a %d %S %z %% [ab] [^a] [a-c] []] [%d-] [ ] * * + - ? ( ( ) \
                             ) () ^ $ %1 %2 %b() %f[a] %f %b %";

/// Applies each pattern function, and returns all results and errors.
const PATTERN_SCRIPT: &str = r"
    local s, p, out = ARGV[1], ARGV[2], {}
    local function note(...)
        for i = 1, select('#', ...) do out[#out + 1] = tostring((select(i, ...))) end
    end
    note(pcall(string.find, s, p))
    note(pcall(string.match, s, p, 2))
    note(pcall(string.gsub, s, p, '<%1>'))
    note(pcall(string.gsub, s, p, note, 2))
    local iterator = string.gmatch(s, p)
    for i = 1, 3 do note(pcall(iterator)) end
    return table.concat(out, '|')";

/// Calls one of all library functions with extreme values. The arguments select them.
const LIBRARY_SCRIPT: &str = r"
    local functions = {}
    for _, library in ipairs{_G, bit, cjson, cmsgpack, coroutine, math, redis, string, struct,
                             table} do
        for _, f in pairs(library) do
            if type(f) == 'function' then functions[#functions + 1] = f end
        end
    end
    local cycle = {} cycle[1], cycle.map = cycle, cycle
    local function pick(list, i) return list[ARGV[i] % #list + 1] end
    local values = {
        0, 1, -1, 2, 0.5, 8000, 2^31 - 1, 2^31, -2^31, 2^53, 2^63, -2^63, 1/0, -1/0, 0/0,
        '', 'a', '%', '%s', '(.-)', 'c0', '\0', 'echo', ('9'):rep(400), true, false, cjson.null,
        {}, {3, 1, 2}, {'a', 1, {}}, cycle, _G, setmetatable({}, {__index = error, __mode = 'kv'}),
        pick(functions, 2), function(...) return ... end, coroutine.create(function() end),
    }
    local args = {}
    for i = 3, #ARGV do args[i - 2] = pick(values, i) end
    pcall(pick(functions, 1), unpack(args))
    return 1";

/// Returns the string that a script returns with Lua's own libraries.
fn stock_result(source: &str, args: [&str; 2]) -> Vec<u8> {
    let mut result = Vec::new();
    let mut body = |lua: &Lua| {
        lua.open_stock_libraries();
        lua.push_table(2, 0);
        for (position, text) in (1..).zip(args) {
            lua.push_bytes(text.as_bytes());
            lua.set_element(-2, position);
        }
        lua.set_field(GLOBALS, "ARGV");
        assert!(lua.compile(source.as_bytes(), c"@user_script"));
        lua.call(0, 1);
        result.extend_from_slice(lua.check_bytes(-1));
    };
    // SAFETY: `body` owns no value with a destructor.
    unsafe { State::new().unwrap().enter(&relaxed(), None, &mut body) }.unwrap();
    result
}

/// Checks that a script returns the same string as with Lua's own libraries.
fn assert_as_stock(source: &str, args: [&str; 2]) {
    let expected = bulk(&stock_result(source, args));
    let actual = reply(source, &args.map(str::as_bytes));
    assert_eq!(actual.escape_ascii().to_string(), expected.escape_ascii().to_string());
}

proptest! {
    #[test]
    fn library_functions_survive_extreme_arguments(choices in vec(any::<u16>(), 2..7)) {
        let choices: Vec<String> = choices.iter().map(u16::to_string).collect();
        let args: Vec<&[u8]> = choices.iter().map(String::as_bytes).collect();
        let limits = Limits { time: Duration::from_millis(20), ..Limits::default() };
        let (outcome, reply) = run_raw(LIBRARY_SCRIPT, &args, false, &limits);
        prop_assert!(outcome == Outcome::Aborted || reply == b":1\r\n", "{}", str_of(&reply));
    }

    #[test]
    fn patterns_match_as_in_stock_lua(
        subject in text_of("a a b c 1 ( ) ] \0", 10),
        pattern in text_of(PATTERN_WORDS, 6),
    ) {
        assert_as_stock(PATTERN_SCRIPT, [&subject, &pattern]);
    }

    #[test]
    fn formats_match_stock_lua(
        modifiers in text_of("- + # 0 0 1 9 . . *", 4),
        conversion in text_of("c d i o u x X e E f g G q s s n % \0", 2),
        value in prop_oneof![
            (0..i64::MAX / 2).prop_map(|n| n.to_string()),
            (0.0..300.0).prop_map(|n: f64| n.to_string()),
            text_of("a \" \\ \n \r \0", 120),
        ],
    ) {
        // The conversion of a number beyond `int` to `%c` is undefined in C.
        prop_assume!(!conversion.contains('c') || value.len() < 9 || value.contains('.'));
        let source = "return (select(2, pcall(string.format, ARGV[1], ARGV[2])))";
        assert_as_stock(source, [&format!("a%{modifiers}{conversion}"), &value]);
    }

    #[test]
    fn json_survives_cjson_and_cmsgpack(value in json()) {
        let source = "return cjson.encode(cmsgpack.unpack(cmsgpack.pack(cjson.decode(ARGV[1]))))";
        let reply = reply(source, &[value.to_string().as_bytes()]);
        let (_, text) = str_of(&reply).split_once('\n').unwrap();
        prop_assert_eq!(serde_json::from_str::<Value>(text).unwrap(), value);
    }

    #[test]
    fn cjson_accepts_all_valid_json_and_explains_the_rest(
        text in text_of(r#"[ ] { } " "a" : , \ \u d83d \ude00 1 - . e 0x null true nan é"#, 8),
    ) {
        let reply = reply("cjson.decode(ARGV[1]) return 1", &[text.as_bytes()]);
        if reply != b":1\r\n" {
            prop_assert!(str_of(&reply).contains("Expected"));
            prop_assert!(serde_json::from_str::<Value>(&text).is_err());
        }
    }

    #[test]
    fn cmsgpack_decodes_or_rejects_any_bytes(
        bytes in vec(prop_oneof![any::<u8>(), 0..4u8, 0x80..0x84u8, 0x90..0x94u8], 0..24),
    ) {
        let reply = reply("cmsgpack.pack(0, cmsgpack.unpack(ARGV[1])) return 1", &[&bytes]);
        let known = [":1\r\n", "Missing bytes", "Bad data format", "table index is"];
        prop_assert!(known.iter().any(|text| str_of(&reply).contains(text)));
    }

    #[test]
    fn struct_stays_inside_its_input(
        format in text_of("< > ! !2 b H i3 I0 i16 l f d x c c0 c3 s 9 z", 6),
        data in vec(prop_oneof![any::<u8>(), 0..3u8], 0..40),
        start in -2..8i32,
    ) {
        let source = r"
            local values = {pcall(struct.unpack, ARGV[1], ARGV[2], ARGV[3])}
            pcall(struct.size, ARGV[1])
            pcall(struct.pack, ARGV[1], unpack(values, 2))
            return not values[1] or #values == 2 or values[#values] <= #ARGV[2] + 1";
        let start = start.to_string();
        prop_assert_eq!(reply(source, &[format.as_bytes(), &data, start.as_bytes()]), b":1\r\n");
    }

    #[test]
    fn struct_integers_round_trip(value: i64, size in 1..=6u32, order in select(vec!["<", ">"])) {
        let (format, value) = (format!("{order}i{size}"), (value >> (64 - 8 * size)).to_string());
        let source = "return (struct.unpack(ARGV[1], struct.pack(ARGV[1], ARGV[2])))";
        let reply = reply(source, &[format.as_bytes(), value.as_bytes()]);
        prop_assert_eq!(str_of(&reply), format!(":{value}\r\n"));
    }

    #[test]
    fn number_arguments_keep_their_value(value: f64) {
        prop_assert_eq!(str_of(Text::shortest(value).as_bytes()).parse::<f64>().unwrap(), value);
    }
}
