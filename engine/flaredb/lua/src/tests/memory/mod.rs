//! Scripts near the memory limit, where full collections are frequent, return what Redis returns.
//!
//! `LUA_FUZZ_SEEDS=FIRST..END` selects the generated scripts. `.ci/lua-memcheck` runs them under
//! Valgrind.

mod generator;

use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Instant;
use std::{env, thread};

use tempfile::TempDir;

use self::generator::Generator;
use super::*;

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
    let words = ["EVAL", source, "0"].map(|word| bulk(word.as_bytes()));
    redis.get_mut().write_all(&[b"*3\r\n".to_vec(), words.concat()].concat()).unwrap();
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
        let limits = Limits { memory: (1 + generator.below(2)) << 20, ..relaxed() };
        let room = (100 + generator.below(400)) << 10;
        let source = generator.script(limits.memory - room);
        let expected = expected_reply(&mut redis, &source);
        // A failed assertion of Lua ends the process, so the seed is printed first.
        println!("seed {seed}");
        // A new thread has a new interpreter, which makes the seed reproducible.
        let run = || run_raw(&source, &[], false, &limits);
        let (outcome, reply) = thread::scope(|scope| scope.spawn(run).join().unwrap());
        if outcome == Outcome::Aborted && str_of(&reply).contains("memory limit") {
            aborted += 1;
        } else {
            assert_eq!(str_of(&reply), expected, "{source}\nseed {seed}");
            compared += 1;
        }
    }
    println!("{compared} scripts equal Redis, and {aborted} reached the memory limit");
    assert!(aborted <= compared + 10, "too few scripts stay within the limit");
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
