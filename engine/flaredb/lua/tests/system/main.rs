//! Scripts near the memory limit, where full collections are frequent, return what Redis returns.
//!
//! `.ci/lua-memcheck` runs them under Valgrind.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod generator;

use std::thread;
use std::time::Duration;

use flaredb_lua::{Host, Limits, Outcome, Script, run};
use test_support::resp::{Redis, Value, connect};
use test_support::settings::seeds;

use self::generator::Generator;

/// The generated scripts call only ECHO.
struct Echo;

impl Host for Echo {
    fn call(&mut self, args: &[&[u8]], _: bool, reply: &mut Vec<u8>) {
        let [b"echo", text] = args else { panic!("unexpected command {args:?}") };
        reply.extend([format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat());
    }

    fn is_permitted(&mut self, _: &[&[u8]]) -> Option<bool> {
        None
    }
}

#[test]
fn generated_scripts_return_what_redis_returns() {
    let Some(redis) = Redis::start("") else { return };
    let mut connection = connect(redis.address());
    let (mut compared, mut aborted) = (0, 0);
    for seed in seeds(100) {
        let mut generator = Generator::new(seed);
        let (memory, time) = ((1 + generator.below(2)) << 20, Duration::from_secs(60));
        let limits = Limits { memory, time, ..Limits::default() };
        let room = (100 + generator.below(400)) << 10;
        let source = generator.script(limits.memory - room);
        let expected = connection.call_exact(&[b"EVAL", source.as_bytes(), b"0"]);
        assert_eq!(expected.kind(), b'$', "{source}\nRedis refuses this script: {expected:?}");
        // A failed assertion of Lua ends the process, so the seed is printed first.
        println!("seed {seed}");
        // A new thread has a new interpreter, which makes the seed reproducible.
        let (script, mut reply) = (Script::new(source.clone().into()), Vec::new());
        let eval = || run(&script, &[], &[], false, 1, &limits, &mut Echo, &mut reply);
        let outcome = thread::scope(|scope| scope.spawn(eval).join().unwrap());
        let reply = String::from_utf8(reply).unwrap();
        if outcome == Outcome::Aborted && reply.contains("memory limit") {
            aborted += 1;
        } else {
            let mut rest = reply.as_bytes();
            assert_eq!(Value::read(&mut rest).unwrap(), expected, "{source}\nseed {seed}");
            assert!(rest.is_empty(), "more than one reply: {reply}");
            compared += 1;
        }
    }
    println!("{compared} scripts equal Redis, and {aborted} reached the memory limit");
    assert!(aborted <= compared + 10, "too few scripts stay within the limit");
}
