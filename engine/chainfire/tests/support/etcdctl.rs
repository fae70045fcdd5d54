//! Debian's `etcdctl`, and a cluster of three members for it.

use std::io::Write;
use std::process::Stdio;

use super::cluster::Kind::ChainFire;
use super::cluster::{Cluster, FREQUENT_SNAPSHOTS, etcdctl};

pub(crate) struct Ctl {
    pub(crate) endpoints: String,
    /// Arguments of every command.
    pub(crate) flags: Vec<String>,
}

impl Ctl {
    pub(crate) fn of(endpoints: String) -> Self {
        Self { endpoints, flags: Vec::new() }
    }

    /// Runs a command, and returns its output and whether it succeeded.
    pub(crate) fn run(&self, arguments: &str, input: &str) -> (String, bool) {
        let mut child = etcdctl(&self.endpoints, "--command-timeout 20s")
            .args(&self.flags)
            .args(arguments.split_whitespace())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (String::from_utf8_lossy(&text).into_owned(), output.status.success())
    }

    pub(crate) fn ok(&self, arguments: &str) -> String {
        let (text, succeeded) = self.run(arguments, "");
        assert!(succeeded, "etcdctl {arguments}: {text}");
        text
    }

    pub(crate) fn fails(&self, arguments: &str) -> String {
        let (text, succeeded) = self.run(arguments, "");
        assert!(!succeeded, "etcdctl {arguments}: {text}");
        text
    }
}

pub(crate) fn start() -> Option<(Cluster, Ctl)> {
    test_support::find("etcdctl")?;
    let nodes = Cluster::start(ChainFire, 3, FREQUENT_SNAPSHOTS);
    let all: Vec<_> = nodes.clients.iter().map(ToString::to_string).collect();
    Some((nodes, Ctl::of(all.join(","))))
}
