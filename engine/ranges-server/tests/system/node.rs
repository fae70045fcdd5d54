//! Runs the program, and reaches it with `curl`.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use test_support::process::Process;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_range-store");

/// Runs a command in `dir`. The error has its exit code and its standard error.
pub(crate) fn run(dir: &Path, line: &str) -> Result<String, String> {
    let output = Command::new(PROGRAM).args(line.split(' ')).current_dir(dir).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    match output.status.code() {
        Some(0) => Ok(text(output.stdout)),
        code => Err(format!("{}: {}", code.unwrap_or(-1), text(output.stderr))),
    }
}

/// Starts a command in `dir`, and waits until it has printed `ready`.
pub(crate) fn spawn(dir: &Path, line: &str, ready: &str) -> Process {
    let mut command = Command::new(PROGRAM);
    command.args(line.split(' ')).current_dir(dir);
    let log = line.replace(|it: char| !it.is_ascii_alphanumeric(), "-");
    let mut process = Process::spawn(command, &dir.join(format!("{log}.log")));
    process.wait_for_output(ready);
    process
}

/// Returns the secret or the token in a file of `dir`.
pub(crate) fn secret(dir: &Path, name: &str) -> String {
    std::fs::read_to_string(dir.join(name)).unwrap().trim().to_owned()
}

/// Returns a metric of `range-store` that has no labels.
pub(crate) fn metric(page: &str, name: &str) -> u64 {
    let prefix = format!("range_store_{name} ");
    let value = page.lines().find_map(|line| line.strip_prefix(&prefix));
    value.unwrap_or_else(|| panic!("{name} is missing in {page}")).parse().unwrap()
}

/// Returns the status and the body of a response.
pub(crate) fn curl(url: &str, options: &[&str]) -> (u16, String) {
    let mut command = Command::new("curl");
    command.args(["-sg", "--noproxy", "*", "--max-time", "120", "-w", "%{http_code}"]);
    let mut body =
        String::from_utf8(command.args(options).arg(url).output().unwrap().stdout).unwrap();
    (body.split_off(body.len() - 3).parse().unwrap(), body.trim_end().to_owned())
}

/// Returns the status of a response that must be an error, and its kind.
pub(crate) fn refusal((status, body): (u16, String)) -> (u16, String) {
    let error: Value = serde_json::from_str(&body).unwrap_or_else(|_| panic!("{status}: {body}"));
    assert_eq!(error["may_have_been_applied"], false, "{body}");
    (status, error["error"].as_str().unwrap().to_owned())
}
