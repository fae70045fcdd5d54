//! The HTTP port of a node in the test's process, as its readers see it.

use std::net::SocketAddr;
use std::process::Command;

use flaredb::config::Config;
use test_support::http;
use test_support::ports::address;
use test_support::wait::wait_for;

use super::tools::flaredb_command;
use crate::common::one_node;

pub(crate) fn config(directory: &std::path::Path, http: SocketAddr) -> Config {
    let more = format!("cores = 1\ngroups = 2\nhttp = '{http}'");
    one_node::config(directory, &[address()], &more).unwrap()
}

/// Returns the status and the body.
pub(crate) fn get(addr: SocketAddr, path: &str) -> (u16, String) {
    get_as(&addr.to_string(), addr, path)
}

/// Like [`get`], with this `Host` header.
pub(crate) fn get_as(host: &str, addr: SocketAddr, path: &str) -> (u16, String) {
    http::get(path).header("Host", host).send(addr).unwrap()
}

/// Returns the page's DOM after five seconds of virtual time, or `None` without Chromium.
pub(crate) fn rendered(addr: SocketAddr) -> Option<String> {
    let profile = tempfile::tempdir().unwrap();
    if Command::new("chromium").arg("--version").output().is_err() {
        return None;
    }
    // `timeout` turns a hang into a failing exit code.
    let mut browser = Command::new("timeout");
    browser.args([
        "300",
        "chromium",
        "--headless",
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
    ]);
    browser.args([
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
    ]);
    // A browser refuses to start as root otherwise.
    if test_support::is_root() {
        browser.arg("--no-sandbox");
    }
    browser.arg(format!("--user-data-dir={}", profile.path().display()));
    browser.args(["--virtual-time-budget=5000", "--dump-dom", &format!("http://{addr}/")]);
    let output = browser.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs `status` or `top` against an HTTP port. Returns the exit code and the standard output.
pub(crate) fn console(addr: SocketAddr, args: &[&str]) -> (Option<i32>, String) {
    let output = flaredb_command(args).args(["--at", &addr.to_string()]).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

/// Repeats a command that prints no report, because it waits only two seconds for the node.
pub(crate) fn report(addr: SocketAddr, args: &[&str]) -> String {
    let has_reply = |text: &String| !text.is_empty() && !text.contains("no reply from");
    wait_for("a report", || Some(console(addr, args).1).filter(has_reply))
}
