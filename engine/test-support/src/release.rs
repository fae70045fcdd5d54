//! Checks shared by the `compat` tests of engine, flaredb, chainfire, bench and sim.
//!
//! Each crate keeps what `engine/tests/release/generate.py` recorded from a release in
//! `tests/compat/<commit>/`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use crate::process::run;
use crate::wait::TIMEOUT;

/// A released commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release(&'static str);

/// The first release, version 0.1.0.
pub const FIRST: Release = Release("3f9d942");
/// The second release, also version 0.1.0.
pub const SECOND: Release = Release("d040c65");
/// Version 0.1.1.
pub const THIRD: Release = Release("d43f2b59");
/// Version 0.1.2.
pub const FOURTH: Release = Release("56e57234");
/// Version 0.1.3.
pub const FIFTH: Release = Release("1c62af84");
/// Version 0.1.4.
pub const SIXTH: Release = Release("8ba380b0");
/// Every release, oldest first.
pub const ALL: [Release; 6] = [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH];
/// The releases whose flags, config keys, routes and metrics are recorded too.
pub const WITH_INTERFACES: [Release; 5] = [FIRST, SECOND, THIRD, FOURTH, FIFTH];

impl Release {
    /// Returns whether this is `other` or a later release.
    pub fn is_at_least(self, other: Self) -> bool {
        ALL.iter().skip_while(|release| **release != other).any(|release| *release == self)
    }

    /// Returns the path of a recorded file of the crate under test.
    pub fn path(self, name: &str) -> PathBuf {
        // Cargo runs a test in the directory of its crate.
        env::current_dir().unwrap().join("tests/compat").join(self.0).join(name)
    }

    /// Returns the lines of a recorded file.
    pub fn lines(self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.path(name)).unwrap();
        assert!(!text.is_empty(), "{name} of {self:?} is empty");
        text.lines().map(str::to_owned).collect()
    }

    /// Extracts the data directories `node-1` to `node-3` and a server's backup file.
    pub fn unpack(self, directory: &Path) {
        run(Command::new("tar").arg("-xzf").arg(self.path("data.tar.gz")).current_dir(directory));
    }
}

/// Returns the binary to upgrade from: the one in `OLD_BIN_DIR` if that is set, else `current`.
pub fn old_program(current: &Path) -> PathBuf {
    match env::var_os("OLD_BIN_DIR") {
        Some(directory) => Path::new(&directory).join(current.file_name().unwrap()),
        None => current.to_owned(),
    }
}

/// Asserts that every line of a list that any release recorded is still supported.
///
/// `unknown` is a line that must be rejected, which proves that the check can fail.
pub fn assert_supported(name: &str, unknown: &str, supported: impl Fn(&str) -> bool) {
    let mut missing = BTreeSet::from_iter(WITH_INTERFACES.iter().flat_map(|it| it.lines(name)));
    missing.retain(|line| !supported(line));
    assert!(
        missing.is_empty(),
        "released ({name}) but no longer supported:\n{}\n\
         Keep the old names working; see engine/docs/COMPATIBILITY.md.",
        Vec::from_iter(missing).join("\n")
    );
    assert!(!supported(unknown), "the check of {name} also accepts `{unknown}`");
}

/// Asserts that `program` parses every command line in `cli.txt`.
///
/// clap validates arguments and their values from left to right and exits at `--help`, so no
/// command runs and hidden aliases count.
pub fn assert_command_lines_parse(program: &str) {
    assert_supported("cli.txt", "--no-such-flag", |line| {
        let output = Command::new(program).args(line.split(' ')).arg("--help").output().unwrap();
        output.status.success()
    });
}

/// Asserts that `/metrics` has every line of `metrics.txt`: a name, its type and its label names.
pub fn assert_metrics_are_served(address: SocketAddr) {
    let page = http(address, "GET /metrics").unwrap().body();
    let mut types = BTreeMap::new();
    let mut labels: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for line in page.lines() {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            types.extend(declaration.split_once(' '));
        } else if !line.starts_with('#') {
            let mut parts = line.split(['{', ',', '}', ' ']);
            let name = parts.next().unwrap().trim_end_matches("_bucket");
            let names = parts.filter_map(|part| Some(part.split_once('=')?.0));
            labels.entry(name).or_default().extend(names);
        }
    }
    assert_supported("metrics.txt", "no_such_metric gauge", |line| {
        let mut words = line.split(' ');
        let (name, kind) = (words.next().unwrap(), words.next().unwrap());
        // The one documented exception: ChainFire first released its counters as gauges.
        let is_retyped = name.starts_with("etcd_server_") && name.ends_with("_total");
        // These have samples only during a snapshot transfer, in the releases too.
        let may_be_empty = name.contains("_transfer_") && words.clone().next().is_none();
        let has_labels = |found: &BTreeSet<&str>| words.all(|label| found.contains(label));
        types.get(name) == Some(if is_retyped { &"counter" } else { &kind })
            && labels.get(name).map_or(may_be_empty, has_labels)
    });
}

/// An HTTP response whose body has not been read, since a stream may never end.
pub struct Response {
    status: u16,
    is_json: bool,
    stream: BufReader<TcpStream>,
}

impl Response {
    /// Returns the status code.
    pub fn status(&self) -> u16 {
        self.status
    }

    /// Returns whether the content type is JSON.
    pub fn is_json(&self) -> bool {
        self.is_json
    }

    /// Reads the body to its end.
    pub fn body(self) -> String {
        io::read_to_string(self.stream).unwrap()
    }
}

/// Requests a route such as `GET /health`. A POST request carries a minimal JSON body.
pub fn http(address: SocketAddr, route: &str) -> io::Result<Response> {
    let body = match route {
        // A watch stream sends nothing until a watch is created.
        _ if route.ends_with("/watch") => r#"{"create_request":{"key":"eA=="}}"#,
        _ if route.starts_with("POST ") => "{}",
        _ => "",
    };
    let request = format!("{route} HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head)? > "\r\n".len() {}
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let status = status.ok_or(io::ErrorKind::InvalidData)?;
    Ok(Response { status, is_json: head.contains("application/json"), stream })
}
