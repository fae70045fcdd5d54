//! Scripts near the memory limit, where full collections are frequent, return what Redis returns.
//!
//! `.ci/lua-memcheck` runs them under Valgrind.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod generator;

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use flaredb_lua::{Host, Limits, Outcome, Script, run};
use test_support::process::Process;
use test_support::settings::seeds;
use test_support::wait::wait_for;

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

/// Starts a Redis that listens only on a socket in `directory`, and connects to it.
fn start_redis(directory: &Path) -> Option<(Process, BufReader<UnixStream>)> {
    let mut command = Command::new(test_support::find("redis-server")?);
    command.args(["--port", "0", "--unixsocket", "socket", "--save", ""]).current_dir(directory);
    let process = Process::spawn(command, &directory.join("log"));
    let stream = wait_for("Redis listens", || UnixStream::connect(directory.join("socket")));
    Some((process, BufReader::new(stream)))
}

/// Returns the reply of Redis to a script that returns one line of text.
fn expected_reply(redis: &mut BufReader<UnixStream>, source: &str) -> String {
    let words = ["EVAL", source, "0"].map(|word| format!("${}\r\n{word}\r\n", word.len()));
    redis.get_mut().write_all(format!("*3\r\n{}", words.concat()).as_bytes()).unwrap();
    let mut reply = String::new();
    redis.read_line(&mut reply).unwrap();
    assert!(reply.starts_with('$'), "{source}\nRedis refuses this script: {reply}");
    redis.read_line(&mut reply).unwrap();
    reply
}

#[test]
fn generated_scripts_return_what_redis_returns() {
    let directory = tempfile::tempdir().unwrap();
    let Some((_process, mut redis)) = start_redis(directory.path()) else { return };
    let (mut compared, mut aborted) = (0, 0);
    for seed in seeds(100) {
        let mut generator = Generator::new(seed);
        let (memory, time) = ((1 + generator.below(2)) << 20, Duration::from_secs(60));
        let limits = Limits { memory, time, ..Limits::default() };
        let room = (100 + generator.below(400)) << 10;
        let source = generator.script(limits.memory - room);
        let expected = expected_reply(&mut redis, &source);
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
            assert_eq!(reply, expected, "{source}\nseed {seed}");
            compared += 1;
        }
    }
    println!("{compared} scripts equal Redis, and {aborted} reached the memory limit");
    assert!(aborted <= compared + 10, "too few scripts stay within the limit");
}
