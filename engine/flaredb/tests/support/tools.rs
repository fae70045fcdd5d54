//! External programs and client libraries that the tests drive.

use std::fs;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

pub(crate) use test_support::find;

/// The pinned versions of the Python libraries.
pub(crate) const REDIS_PY: &str = "redis==8.2.1";
pub(crate) const DJANGO: &str = "django==5.2.20";
/// The pinned versions of the Node.js libraries.
const IOREDIS: &str = "ioredis@6.2.0";
pub(crate) const NODE_REDIS: &str = "redis@6.4.0";
pub(crate) const KEYV: [&str; 2] = ["keyv@5.6.0", "@keyv/redis@5.1.6"];

/// Runs a command to its end with this input; panics if it takes longer than the timeout.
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

/// What a program printed, both streams, as text.
pub(crate) fn text(output: &Output) -> String {
    let mut all = output.stdout.clone();
    all.extend_from_slice(&output.stderr);
    String::from_utf8_lossy(&all).into_owned()
}

/// Waits until no other test, in any process, installs into `directory`.
fn lock(directory: &Path) -> fs::File {
    let file = fs::File::create(directory.with_extension("lock")).unwrap();
    // SAFETY: the descriptor is open, and no memory is passed.
    assert_eq!(unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX) }, 0);
    file
}

/// A Python with redis-py, made once per build directory; says so if it cannot be had.
pub(crate) fn python_with_redis() -> Option<PathBuf> {
    python_with("redis-py", &[REDIS_PY])
}

/// The same with other packages, in a directory of this name.
pub(crate) fn python_with(name: &str, packages: &[&str]) -> Option<PathBuf> {
    let python = find("python3")?;
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let inside = directory.join("bin/python");
    let (done, _lock) = (directory.join("installed"), lock(&directory));
    if fs::read_to_string(&done).is_ok_and(|installed| installed == packages.join(" ")) {
        return Some(inside);
    }
    let mut make = Command::new(python);
    make.args(["-m", "venv"]).arg(&directory);
    let mut install = Command::new(&inside);
    install.args(["-m", "pip", "install", "--quiet"]).args(packages);
    for command in [&mut make, &mut install] {
        let output = run(command, "", Duration::from_secs(180));
        if !output.status.success() {
            test_support::skip(format!("{command:?}: {}", text(&output)));
            return None;
        }
    }
    fs::write(done, packages.join(" ")).unwrap();
    Some(inside)
}

/// A directory of node modules with ioredis in it, made once per build directory, and the program
/// to run scripts with; says so if they cannot be had.
pub(crate) fn node_with_ioredis() -> Option<(PathBuf, PathBuf)> {
    node_with("ioredis", &[IOREDIS])
}

/// The same with other packages, in a directory of this name.
pub(crate) fn node_with(name: &str, packages: &[&str]) -> Option<(PathBuf, PathBuf)> {
    let (node, npm) = (find("node")?, find("npm")?);
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let modules = directory.join("node_modules");
    let (done, _lock) = (directory.join("installed"), lock(&directory));
    if fs::read_to_string(&done).is_ok_and(|installed| installed == packages.join(" ")) {
        return Some((node, modules));
    }
    fs::create_dir_all(&directory).unwrap();
    let mut install = Command::new(npm);
    install.args(["install", "--silent", "--no-fund", "--no-audit", "--prefix"]);
    install.arg(&directory).args(packages);
    let output = run(&mut install, "", Duration::from_secs(180));
    if !output.status.success() {
        test_support::skip(format!("{install:?}: {}", text(&output)));
        return None;
    }
    fs::write(done, packages.join(" ")).unwrap();
    Some((node, modules))
}
