//! Scripts near the memory limit, where full collections are frequent, return what Redis returns.
//!
//! `LUA_FUZZ_SEEDS=FIRST..END` selects the generated scripts. `.ci/lua-memcheck` runs them under
//! Valgrind.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod generator;

use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use flaredb_lua::{Host, Limits, Outcome, Script, run};
use tempfile::TempDir;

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

/// A Redis process that listens only on a socket in its directory.
struct Redis {
    process: Child,
    directory: TempDir,
}

impl Redis {
    fn start() -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new("redis-server");
        command.args(["--port", "0", "--unixsocket", "socket", "--save", ""]);
        command.current_dir(&directory).stdout(Stdio::null());
        // SAFETY: `prctl` is allowed after a fork. It ends Redis if the test crashes.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            })
        };
        Some(Self { process: command.spawn().ok()?, directory })
    }

    fn connect(&self) -> BufReader<UnixStream> {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            match UnixStream::connect(self.directory.path().join("socket")) {
                Ok(stream) => return BufReader::new(stream),
                Err(error) => assert!(Instant::now() < deadline, "Redis did not start: {error}"),
            }
            thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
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

fn seeds() -> Range<u64> {
    let text = env::var("LUA_FUZZ_SEEDS").unwrap_or("0..100".into());
    let (first, end) = text.split_once("..").expect("LUA_FUZZ_SEEDS must be FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn generated_scripts_return_what_redis_returns() {
    let Some(redis) = Redis::start() else {
        return test_support::skip("redis-server is not installed");
    };
    let (mut redis, mut compared, mut aborted) = (redis.connect(), 0, 0);
    for seed in seeds() {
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
