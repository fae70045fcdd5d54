//! The harness that the tests of all crates share. Its functions panic to fail a test.
//!
//! It imports no workspace crate, so a change to a server never rebuilds it.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "test code")]

pub mod allocations;
pub mod certs;
pub mod descriptors;
pub mod disks;
pub mod hanging_disk;
pub mod hosts;
pub mod http;
pub mod listing;
pub mod modes;
pub mod moving_hosts;
pub mod pods;
pub mod ports;
pub mod process;
pub mod release;
pub mod resp;
pub mod restrictions;
pub mod seccomp;
pub mod settings;
pub mod slow_links;
pub mod upgrade;
pub mod wait;

use std::fmt::Display;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs, thread};

use tempfile::TempDir;

/// Set in a process that [`ran_in_own_process`] started.
const OWN_PROCESS: &str = "FLAREDB_TEST_OWN_PROCESS";

/// Reports that the calling test omits a check because a tool or privilege is missing.
///
/// # Panics
/// If the environment variable `CI` is set and not empty, because CI must run every check.
#[track_caller]
pub fn skip(reason: impl Display) {
    let is_ci = env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(!is_ci, "CI is set, so this check cannot be skipped: {reason}");
    // Unlike `eprintln!`, this is also shown for a test that passes.
    let _ = writeln!(io::stderr(), "skipped: {reason}");
}

/// Finds a program on `PATH`, or reports a [skipped](skip) check.
#[must_use]
#[track_caller]
pub fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path)
        .chain(["/usr/sbin".into()])
        .map(|dir| dir.join(program))
        .find(|file| file.is_file());
    if found.is_none() {
        skip(format!("{program} is not on PATH"));
    }
    found
}

/// Returns whether the effective user is root.
#[must_use]
pub fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

/// Creates a temporary directory on the disk that holds the build, since `/tmp` may be in memory.
#[must_use]
pub fn temp_dir() -> TempDir {
    // A test binary is `<target>/<profile>/build/<package>/<hash>/out/<name>`.
    let parent = env::current_exe().unwrap().ancestors().nth(6).unwrap().join("tmp");
    fs::create_dir_all(&parent).unwrap();
    TempDir::new_in(parent).unwrap()
}

/// Connects with a read timeout, so that a silent server fails the test instead of hanging it.
///
/// # Panics
/// If the connection fails.
#[must_use]
#[track_caller]
pub fn connect(address: SocketAddr) -> TcpStream {
    let open = |stream: TcpStream| stream.set_read_timeout(Some(wait::TIMEOUT)).map(|()| stream);
    match TcpStream::connect(address).and_then(open) {
        Ok(stream) => stream,
        Err(error) => panic!("failed to connect to {address}: {error}"),
    }
}

/// Returns the arguments with which the test binary runs only the calling test.
///
/// # Panics
/// If the caller is not the test's own thread, which the harness names after the test.
#[must_use]
pub fn own_arguments() -> [String; 3] {
    let thread = thread::current();
    let Some(name) = thread.name().filter(|name| name.contains("::")) else {
        panic!("not the thread of a test in a module: {thread:?}");
    };
    ["--exact", name, "--nocapture"].map(str::to_owned)
}

/// Runs the calling test in a process of its own, and returns `true`. In that process it returns
/// `false`. For tests that measure or limit the whole process.
///
/// # Panics
/// If the test fails in that process.
#[must_use]
#[track_caller]
pub fn ran_in_own_process() -> bool {
    if env::var_os(OWN_PROCESS).is_some() {
        return false;
    }
    let run = |binary| Command::new(binary).args(own_arguments()).env(OWN_PROCESS, "1").output();
    let output = match env::current_exe().and_then(run) {
        Ok(output) => output,
        Err(error) => panic!("failed to start the test binary: {error}"),
    };
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(stdout.contains("test result: ok. 1 passed"), "{}", output.status);
    true
}
