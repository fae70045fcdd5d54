//! The limits of scripts on time, memory, listed keys and nesting.

use bytes::Bytes;
use engine::Op;

use super::{MIB, Session};

fn eval(script: &str) -> String {
    format!(r#"EVAL "{script}" 0"#)
}

#[test]
fn the_time_limit_is_3_seconds_and_at_most_5() {
    let mut session = Session::new();
    assert_eq!(session.text("CONFIG GET script-time-limit"), "['script-time-limit' '3000']");
    session.check_between("CONFIG SET script-time-limit #", [5000, 5001], "-ERR");
}

#[test]
fn memory_is_8_times_the_longest_value_and_at_least_64_mib() {
    for (value_mib, mib) in [(7, 64), (9, 72)] {
        let mut session = Session::with_scripts(1, value_mib * MIB);
        let error = format!("memory limit of {} bytes", mib * MIB);
        for (script, counts) in [
            ("local t = {} for i = 1, # do t[i] = s:sub(i) end", [16 * (mib - 1), 16 * mib + 16]),
            ("s:rep(#)", [16 * mib / 4 - 1, 16 * mib / 4 + 1]),
            ("s = s:sub(5) for i = 1, # do redis.call('echo', s) end", [16 * mib, 16 * mib + 1]),
        ] {
            let script = format!("local s = ('x'):rep(65536) {script} return 1");
            session.check_between(&eval(&script), counts, &error);
        }
    }
}

#[test]
fn the_results_of_keys_have_32_mib() {
    let mut session = Session::with_scripts(1, 16 * MIB);
    // Each of the 16 patterns finds the key.
    let script = eval("for i = 1, 16 do redis.call('keys', ('k'):rep(i) .. '*') end return 1");
    for (bytes, expected) in [(2 * MIB - 256, ":1"), (2 * MIB, "more than 32 MiB of keys")] {
        session.ask("FLUSHALL");
        session.ask(&format!("SET {} v", "k".repeat(bytes)));
        let reply = session.run(&script);
        assert!(reply.contains(expected), "{bytes}: {reply}");
    }
}

#[test]
fn a_script_is_retried_for_20_seconds() {
    for (elapsed_ms, expected) in [(20_000, ":2"), (20_001, "-OVERLOADED")] {
        let Session(mut host, mut client) = Session::with_scripts(2, MIB);
        let script = "return redis.call('incrby', 'b', redis.call('get', 'a') or 1)";
        client.feed(&host, format!("EVAL \"{script}\" 2 a b\r\n").as_bytes());
        while !matches!(client.requests[0].1, Op::Write(_)) {
            client.step(&mut host);
        }
        host.connect().ask(&mut host, "SET a 2");
        host.unix_ms += elapsed_ms;
        while let Some((group, op, ticket)) = client.requests.pop_front() {
            // A request to any other group is a pause.
            let outcome = if group.0 <= 2 { host.perform(group, &op) } else { Ok(Bytes::new()) };
            client.settle(&host, ticket, outcome);
        }
        let reply = String::from_utf8(client.send(&mut host, b"")).unwrap();
        assert!(reply.starts_with(expected), "{elapsed_ms} ms: {reply}");
    }
}

#[test]
fn values_nest_1000_deep() {
    let mut session = Session::with_scripts(1, MIB);
    for (script, error) in [
        ("return t", "stack limit"),
        ("return cjson.encode(t)", "excessive nesting"),
        ("return type(cjson.decode(('['):rep(#) .. (']'):rep(#)))", "too many nested"),
        (r"return type(cmsgpack.unpack(('\145'):rep(#) .. '\1'))", "nested too deeply"),
    ] {
        let script = format!("local t = 1 for i = 1, # do t = {{t}} end {script}");
        session.check_between(&eval(&script), [1000, 1001], error);
    }
}

#[test]
fn a_pattern_has_200_repetitions_and_parentheses() {
    let mut session = Session::with_scripts(1, MIB);
    for pattern in ["('a?'):rep(#)", "'(' .. ('a?'):rep(# - 2) .. ')'"] {
        let script = format!("return ('a'):rep(300):match({pattern})");
        session.check_between(&eval(&script), [200, 201], "pattern too complex");
    }
}
