//! Tests of the sandbox against a mock host.

mod fuzz;
mod isolation;
mod limits;

use std::time::Duration;

use bytes::Bytes;

use super::api::Flags;
use super::{Host, Limits, Outcome, Script, check, run};

/// Answers a few commands as Redis does. `RAW` replies with its argument, and `SPIN` uses CPU time.
#[derive(Default)]
struct Mock {
    calls: usize,
}

impl Host for Mock {
    fn call(&mut self, args: &[&[u8]], resp3: bool, reply: &mut Vec<u8>) {
        self.calls += 1;
        match args {
            [b"ping"] => reply.extend_from_slice(b"+PONG\r\n"),
            [b"echo", text] => reply.extend(bulk(text)),
            [b"raw", text] => reply.extend_from_slice(text),
            [b"debug", b"protocol", name] => reply.extend(sample(name, resp3).bytes()),
            [b"count", ..] => reply.extend(format!(":{}\r\n", args.len()).bytes()),
            [b"spin"] => {
                let sum: u64 = (0..100_000).map(std::hint::black_box).sum();
                reply.extend(format!(":{sum}\r\n").bytes());
            }
            [b"panic"] => panic!("a bug in the host"),
            _ => reply.extend_from_slice(b"-ERR value is not an integer or out of range\r\n"),
        }
    }

    fn is_permitted(&mut self, args: &[&[u8]]) -> Option<bool> {
        (args[0] != b"nosuch").then_some(args[0] == b"echo")
    }
}

/// Returns the reply to `DEBUG PROTOCOL name`.
fn sample(name: &[u8], resp3: bool) -> &'static str {
    let (two, three) = match name {
        b"string" => ("$11\r\nHello World\r\n", None),
        b"integer" => (":12345\r\n", None),
        b"double" => ("$5\r\n3.141\r\n", Some(",3.141\r\n")),
        b"bignum" => (
            "$37\r\n1234567999999999999999999999999999999\r\n",
            Some("(1234567999999999999999999999999999999\r\n"),
        ),
        b"null" => ("$-1\r\n", Some("_\r\n")),
        b"array" => ("*3\r\n:0\r\n:1\r\n:2\r\n", None),
        b"set" => ("*3\r\n:0\r\n:1\r\n:2\r\n", Some("~3\r\n:0\r\n:1\r\n:2\r\n")),
        b"map" => (
            "*6\r\n:0\r\n:0\r\n:1\r\n:1\r\n:2\r\n:0\r\n",
            Some("%3\r\n:0\r\n#f\r\n:1\r\n#t\r\n:2\r\n#f\r\n"),
        ),
        b"true" => (":1\r\n", Some("#t\r\n")),
        b"false" => (":0\r\n", Some("#f\r\n")),
        _ => (
            "$25\r\nThis is a verbatim\nstring\r\n",
            Some("=29\r\ntxt:This is a verbatim\nstring\r\n"),
        ),
    };
    three.filter(|_| resp3).unwrap_or(two)
}

fn bulk(text: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()
}

fn script(source: &str) -> Script {
    Script::new(Bytes::copy_from_slice(source.as_bytes()))
}

/// The default limits, with enough time for a debug build on a busy machine.
fn relaxed() -> Limits {
    Limits { time: Duration::from_secs(60), ..Limits::default() }
}

fn run_raw(source: &str, args: &[&[u8]], resp3: bool, limits: &Limits) -> (Outcome, Vec<u8>) {
    let (script, mut reply) = (script(source), b"earlier".to_vec());
    let keys: [&[u8]; 2] = [b"k1", b"k2"];
    let outcome = run(&script, &keys, args, resp3, 1, limits, &mut Mock::default(), &mut reply);
    (outcome, reply.strip_prefix(b"earlier").unwrap().to_vec())
}

/// Renders a reply on one line, with `SHA` for the digest of the script.
fn render(source: &str, reply: &[u8]) -> String {
    let escape = |&byte: &u8| match byte {
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    let text = reply.iter().map(escape).collect::<String>().replace("\\x0d\\x0a", " ");
    text.trim_end().replace(str_of(script(source).sha()), "SHA")
}

fn str_of(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// Runs a script that must stay within the limits, and renders its reply.
fn eval(source: &str) -> String {
    let (resp3, source) = source.strip_prefix("RESP3 ").map_or((false, source), |s| (true, s));
    let (outcome, reply) = run_raw(source, &[b"a1"], resp3, &relaxed());
    let reply = render(source, &reply);
    assert_eq!(outcome, Outcome::Finished, "{source}: {reply}");
    reply
}

/// Checks a file in which each script is followed by the reply of Redis 8.8 to
/// `EVAL script 2 k1 k2 a1`. `RESP3` before a script selects the client's protocol.
fn assert_recorded(cases: &str) {
    let lines: Vec<&str> = cases.lines().collect();
    let differences: Vec<String> = lines
        .chunks(2)
        .map(|case| (case[0], case[1].trim(), eval(case[0])))
        .filter(|(_, expected, actual)| expected != actual)
        .map(|(source, expected, actual)| format!("{source}\nRedis: {expected}\nours:  {actual}"))
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[test]
fn conversions_match_redis() {
    assert_recorded(include_str!("recorded/conversions.txt"));
}

#[test]
fn the_redis_library_and_errors_match_redis() {
    assert_recorded(include_str!("recorded/redis.txt"));
}

#[test]
fn the_standard_library_matches_redis() {
    assert_recorded(include_str!("recorded/stdlib.txt"));
}

#[test]
fn cjson_matches_redis() {
    assert_recorded(include_str!("recorded/cjson.txt"));
}

#[test]
fn cmsgpack_struct_and_bit_match_redis() {
    assert_recorded(include_str!("recorded/binary.txt"));
}

#[test]
fn server_is_an_alias_of_redis() {
    assert_eq!(eval("return {server == redis, server.call('ping')}"), "*2 :1 +PONG");
}

#[test]
fn the_host_decides_permissions() {
    assert_eq!(eval("return tostring(redis.acl_check_cmd('set', 'k', 1))"), "$5 false");
}

#[test]
fn a_command_takes_as_many_arguments_as_unpack_returns() {
    let source = "local t = {} for i = 1, 7999 do t[i] = i end \
                  return redis.call('count', 'key', unpack(t))";
    assert_eq!(eval(source), ":8001");
}

#[test]
fn a_malformed_command_reply_is_an_error() {
    for reply in ["", "$5\\r\\nab\\r\\n", "*2\\r\\n:1\\r\\n", "*99999999999\\r\\n", "?\\r\\n"] {
        assert!(eval(&format!("return redis.call('raw', '{reply}')")).contains("malformed reply"));
    }
}

#[test]
fn shebang_flags_are_parsed() {
    assert_eq!(script("return 1").flags(), Ok(Flags::default()));
    let declared = Flags { declared: true, ..Flags::default() };
    assert_eq!(script("#!lua flags=\nreturn 1").flags(), Ok(declared));
    assert_eq!(
        script("#!lua flags=no-writes,allow-oom\r\n").flags(),
        Ok(Flags { no_writes: true, allow_oom: true, ..declared })
    );
    assert_eq!(
        script("#!lua flags=allow-stale,no-cluster flags=allow-cross-slot-keys\n").flags(),
        Ok(declared)
    );
    for (source, error) in [
        ("#!lua", "ERR Invalid script shebang"),
        ("#!js\n", "ERR Unexpected engine in script shebang: #!js"),
        ("#!lua name=x\n", "ERR Unknown lua shebang option: name=x"),
        ("#!lua flags=fast\n", "ERR Unexpected flag in script shebang: fast"),
    ] {
        assert_eq!(check(&script(source)), Err(error.into()));
        assert_eq!(eval(source), format!("-{error}"));
    }
    assert_eq!(eval("#!lua\nerror('x')"), "-ERR user_script:2: x script: SHA, on @user_script:2.");
}

#[test]
fn check_compiles_without_running() {
    assert_eq!(check(&script("while true do end")), Ok(()));
    assert_eq!(
        check(&script("x = ")).unwrap_err(),
        "ERR Error compiling script (new function): user_script:1: unexpected symbol near '<eof>'"
    );
    assert_eq!(str_of(script("").sha()), "da39a3ee5e6b4b0d3255bfef95601890afd80709");
}
