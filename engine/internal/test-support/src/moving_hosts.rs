//! Three servers in network namespaces whose IP addresses change. Each process has its own
//! `/etc/hosts`, in which host `n` is `node-n.test`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::hosts::{Hosts, INSIDE};
use crate::process::{Process, try_run};
use crate::wait::wait_for;

/// The hosts, numbered from 1, and the servers on them. The servers are killed on drop.
pub struct Site {
    // Dropped before the directory.
    servers: [Option<Process>; 3],
    hosts: Hosts,
    dir: tempfile::TempDir,
    program: &'static str,
    ips: [String; 3],
    has_ipv6: bool,
}

impl Site {
    /// Reruns the calling test inside new namespaces, where this call returns the site. The test
    /// is skipped without the program `client`.
    pub fn enter(program: &'static str, client: &str) -> Option<Self> {
        [client, "mount"].into_iter().try_for_each(|tool| crate::find(tool).map(drop))?;
        if let Some(status) = Hosts::rerun() {
            assert!(status.success(), "{status}");
        }
        let hosts = Hosts::of_this_process()?;
        let has_ipv6 = hosts.add_address(0, "fd00::fe/64").is_ok();
        let dir = crate::temp_dir();
        fs::write(dir.path().join("hosts"), "").unwrap();
        let ips = [1, 2, 3].map(|host| format!("198.18.0.{host}"));
        Some(Self { hosts, dir, program, ips, servers: [None, None, None], has_ipv6 })
    }

    /// Returns the IP address of a host, in brackets if it is IPv6.
    pub fn ip(&self, host: usize) -> String {
        let ip = &self.ips[host - 1];
        if ip.contains(':') { format!("[{ip}]") } else { ip.clone() }
    }

    /// Returns the directory of the servers' files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Gives a host the IPv4 address of this round.
    pub fn renumber(&mut self, host: usize, round: usize) {
        self.ips[host - 1] = format!("198.18.0.{round}{host}");
        self.hosts.set_address(host, &format!("{}/24", self.ips[host - 1]));
    }

    /// Gives a host only an IPv6 address or, if the kernel has no IPv6, a new IPv4 address.
    pub fn renumber_to_ipv6(&mut self, host: usize) {
        if !self.has_ipv6 {
            crate::skip(format!("host {host} has no IPv6"));
            return self.renumber(host, 9);
        }
        self.ips[host - 1] = format!("fd00::{host}");
        self.hosts.set_address(host, &format!("fd00::{host}/64"));
    }

    /// Makes the names resolve. Each also gets a first address at which no server listens.
    pub fn publish_names(&self) {
        let lines = |host: usize| {
            format!("198.18.0.254 node-{host}.test\n{} node-{host}.test\n", self.ips[host - 1])
        };
        fs::write(self.path("hosts"), [1, 2, 3].map(lines).concat()).unwrap();
    }

    /// Starts the server of a host with these settings and its data directory.
    pub fn start(&mut self, host: usize, settings: &str) {
        let (config, data) = (self.path(&format!("{host}.toml")), self.path(&host.to_string()));
        fs::write(&config, format!("data = {data:?}\ncluster = 'moving'\n{settings}")).unwrap();
        let mut command = self.command(host, self.program);
        command.args(["start", "--config"]).arg(config);
        self.servers[host - 1] = Some(Process::spawn_appending(command, &self.log_path(host)));
    }

    /// Kills the server of a host, if it runs.
    pub fn kill(&mut self, host: usize) {
        self.servers[host - 1] = None;
    }

    /// Returns the output of all servers that have run on a host.
    pub fn log(&self, host: usize) -> String {
        fs::read_to_string(self.log_path(host)).unwrap_or_default()
    }

    /// Waits until the server of a host has printed `text`.
    pub fn wait_log(&mut self, host: usize, text: &str) {
        self.servers[host - 1].as_mut().unwrap().wait_for_output(text);
    }

    /// Runs a client until it succeeds with output that `accept` approves, and returns the output.
    pub fn until(&self, program: &str, line: &str, accept: impl Fn(&str) -> bool) -> String {
        wait_for(&format!("`{program} {line}` succeeds"), || {
            let mut command = self.command(0, "timeout");
            command.args(["10", program]).args(line.split(' '));
            let output = try_run(command.env("FLAREDB_PASSWORD", "secret"))?;
            if accept(&output) { Ok(output) } else { Err(output) }
        })
    }

    fn log_path(&self, host: usize) -> PathBuf {
        self.path(&format!("{host}.log"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a program on a host, with the site's hosts file in a private mount namespace.
    fn command(&self, host: usize, program: &str) -> Command {
        let mut command = self.hosts.at(host, Path::new("unshare"));
        let script = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
        command.args(["--mount", "sh", "-c", script]);
        command.arg(self.path("hosts")).arg(program).env_remove(INSIDE);
        command
    }
}
