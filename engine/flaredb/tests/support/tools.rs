//! External programs and client libraries that the tests drive.

use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

pub(crate) use test_support::find;
use test_support::hosts::PASSWORD;
use test_support::wait::TIMEOUT;

use super::node::PROGRAM;

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");

/// The pinned versions of the Python libraries.
pub(crate) const REDIS_PY: &str = "redis==8.2.1";
pub(crate) const DJANGO: &str = "django==6.1.4";
/// The pinned versions of the Node.js libraries.
const IOREDIS: &str = "ioredis@6.2.0";
pub(crate) const NODE_REDIS: &str = "redis@6.4.0";
pub(crate) const KEYV: [&str; 2] = ["keyv@6.3.0", "@keyv/redis@6.3.0"];

/// Runs a command with this input until it exits. Panics after the timeout.
pub(crate) fn run(command: &mut Command, input: &str, timeout: Duration) -> Output {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_owned();
    // A program may end without having read everything.
    let feeder = thread::spawn(move || drop(stdin.write_all(input.as_bytes())));
    let pid = child.id();
    let waiter = thread::spawn(move || child.wait_with_output().unwrap());
    let until = Instant::now() + timeout;
    while !waiter.is_finished() {
        if Instant::now() > until {
            let pid = i32::try_from(pid).unwrap();
            // SAFETY: a signal to a child of ours that has not been waited for.
            unsafe { libc::kill(pid, libc::SIGKILL) };
            panic!("{command:?} took longer than {timeout:?}");
        }
        thread::sleep(Duration::from_millis(20));
    }
    feeder.join().unwrap();
    waiter.join().unwrap()
}

/// Returns the standard output followed by the standard error.
pub(crate) fn text(output: &Output) -> String {
    let mut all = output.stdout.clone();
    all.extend_from_slice(&output.stderr);
    String::from_utf8_lossy(&all).into_owned()
}

/// Runs a command with this input. Returns both output streams, as an error if it fails.
pub(crate) fn try_run(command: &mut Command, input: &str) -> Result<String, String> {
    let output = run(command, input, TIMEOUT);
    if output.status.success() { Ok(text(&output)) } else { Err(text(&output)) }
}

/// Removes the `FLAREDB_` variables of the test, which the server would read as settings.
pub(crate) fn without_settings(mut command: Command) -> Command {
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("FLAREDB_")) {
        command.env_remove(name);
    }
    command
}

/// Returns a `flaredb` command with these arguments.
pub(crate) fn flaredb_command(args: &[&str]) -> Command {
    let mut command = without_settings(Command::new(PROGRAM));
    command.args(args);
    command
}

/// Returns a `flaredb` subcommand for a node, with the password if the node is on another host.
pub(crate) fn command_at(node: SocketAddr, subcommand: &str, args: &[&str]) -> Command {
    let mut command = flaredb_command(&[&[subcommand, "--at", &node.to_string()], args].concat());
    if !node.ip().is_loopback() {
        command.env("FLAREDB_PASSWORD", PASSWORD);
    }
    command
}

/// Runs `flaredb`. Returns its standard output, or both streams as an error if it fails.
pub(crate) fn flaredb(args: &[&str]) -> Result<String, String> {
    stdout_of(flaredb_command(args))
}

/// Like [`flaredb`], for an `admin` command through a node.
pub(crate) fn admin(node: SocketAddr, line: &str) -> Result<String, String> {
    stdout_of(command_at(node, "admin", &Vec::from_iter(line.split(' '))))
}

fn stdout_of(mut command: Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(stdout) } else { Err(text(&output)) }
}

/// Returns the Redis and Valkey programs in `RDB_SERVERS`, which are separated by colons. The
/// default is `redis-server`.
pub(crate) fn rdb_servers() -> Vec<PathBuf> {
    match std::env::var_os("RDB_SERVERS") {
        Some(list) => std::env::split_paths(&list).collect(),
        None => find("redis-server").into_iter().collect(),
    }
}

/// Returns a command that runs a script below `tests/` with redis-py, or skips.
pub(crate) fn redis_py(script: &str) -> Option<Command> {
    python("redis-py", &[REDIS_PY], script)
}

/// Like [`redis_py`], with other packages in a directory of this name.
pub(crate) fn python(name: &str, packages: &[&str], script: &str) -> Option<Command> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let mut create = Command::new(find("python3")?);
    create.args(["-m", "venv"]).arg(&directory);
    let [mut pip, mut command] = [(); 2].map(|()| Command::new(directory.join("bin/python")));
    pip.args(["-m", "pip", "install", "--quiet"]).args(packages);
    command.arg(Path::new(TESTS).join(script));
    install(&directory, packages, &mut [create, pip]).then_some(command)
}

/// Returns a command that runs a script below `tests/` with ioredis, or skips.
pub(crate) fn ioredis(script: &str) -> Option<Command> {
    node("ioredis", &[IOREDIS], script)
}

/// Like [`ioredis`], with other packages in a directory of this name.
pub(crate) fn node(name: &str, packages: &[&str], script: &str) -> Option<Command> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let [mut command, mut npm] = [find("node")?, find("npm")?].map(Command::new);
    npm.args(["install", "--silent", "--no-fund", "--no-audit", "--prefix"]);
    npm.arg(&directory).args(packages);
    command.arg(Path::new(TESTS).join(script)).env("NODE_PATH", directory.join("node_modules"));
    install(&directory, packages, &mut [npm]).then_some(command)
}

/// Runs `steps` unless the directory has the packages. Skips and returns `false` if one fails.
fn install(directory: &Path, packages: &[&str], steps: &mut [Command]) -> bool {
    fs::create_dir_all(directory).unwrap();
    // Tests in other processes may install into the same directory.
    let lock = fs::File::create(directory.with_extension("lock")).unwrap();
    // SAFETY: the descriptor is open, and no memory is passed.
    assert_eq!(unsafe { libc::flock(lock.as_raw_fd(), libc::LOCK_EX) }, 0);
    let marker = directory.join("installed");
    if fs::read_to_string(&marker).is_ok_and(|installed| installed == packages.join(" ")) {
        return true;
    }
    for command in steps {
        let output = run(command, "", Duration::from_secs(180));
        if !output.status.success() {
            test_support::skip(format!("{command:?}: {}", text(&output)));
            return false;
        }
    }
    fs::write(marker, packages.join(" ")).unwrap();
    true
}
