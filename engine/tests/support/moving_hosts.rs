//! Three servers in network namespaces whose IP addresses change. Each process has its own
//! `/etc/hosts`, in which host `n` is `node-n.test`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use super::hosts::Hosts;

const TIMEOUT: Duration = Duration::from_secs(90);

/// The hosts, numbered from 1, and the servers on them. The servers are killed on drop.
pub(crate) struct Site {
    hosts: Hosts,
    dir: tempfile::TempDir,
    program: &'static str,
    ips: [String; 3],
    servers: [Option<Child>; 3],
    has_ipv6: bool,
}

impl Site {
    /// Reruns the calling test inside new namespaces, where this call returns the site. The test
    /// is skipped without the program `client`.
    pub(crate) fn enter(program: &'static str, client: &str) -> Option<Self> {
        [client, "mount"].into_iter().try_for_each(|tool| test_support::find(tool).map(drop))?;
        if let Some(status) = Hosts::rerun() {
            assert!(status.success(), "{status}");
        }
        let hosts = Hosts::of_this_process()?;
        let has_ipv6 = hosts.add_address(0, "fd00::fe/64").is_ok();
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        fs::write(dir.path().join("hosts"), "").unwrap();
        let ips = [1, 2, 3].map(|host| format!("198.18.0.{host}"));
        Some(Self { hosts, dir, program, ips, servers: [None, None, None], has_ipv6 })
    }

    /// Returns the IP address of a host, in brackets if it is IPv6.
    pub(crate) fn ip(&self, host: usize) -> String {
        let ip = &self.ips[host - 1];
        if ip.contains(':') { format!("[{ip}]") } else { ip.clone() }
    }

    /// Gives a host the IPv4 address of this round.
    pub(crate) fn renumber(&mut self, host: usize, round: usize) {
        self.ips[host - 1] = format!("198.18.0.{round}{host}");
        self.hosts.set_address(host, &format!("{}/24", self.ips[host - 1]));
    }

    /// Gives a host only an IPv6 address or, if the kernel has no IPv6, a new IPv4 address.
    pub(crate) fn renumber_to_ipv6(&mut self, host: usize) {
        if !self.has_ipv6 {
            test_support::skip(format!("host {host} has no IPv6"));
            return self.renumber(host, 9);
        }
        self.ips[host - 1] = format!("fd00::{host}");
        self.hosts.set_address(host, &format!("fd00::{host}/64"));
    }

    /// Makes the names resolve. Each also gets a first address at which no server listens.
    pub(crate) fn publish_names(&self) {
        let lines = |host: usize| {
            format!("198.18.0.254 node-{host}.test\n{} node-{host}.test\n", self.ips[host - 1])
        };
        fs::write(self.path("hosts"), [1, 2, 3].map(lines).concat()).unwrap();
    }

    /// Starts the server of a host with these settings and its data directory.
    pub(crate) fn start(&mut self, host: usize, settings: &str) {
        let (config, data) = (self.path(&format!("{host}.toml")), self.path(&host.to_string()));
        fs::write(&config, format!("data = {data:?}\ncluster = 'moving'\n{settings}")).unwrap();
        let log = self.path(&format!("{host}.log"));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut command = self.command(host, self.program);
        command.args(["start", "--config"]).arg(config);
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.servers[host - 1] = Some(command.spawn().unwrap());
    }

    pub(crate) fn kill(&mut self, host: usize) {
        if let Some(mut server) = self.servers[host - 1].take() {
            let _ = server.kill();
            let _ = server.wait();
        }
    }

    pub(crate) fn log(&self, host: usize) -> String {
        fs::read_to_string(self.path(&format!("{host}.log"))).unwrap_or_default()
    }

    /// Waits until the server of a host has printed `text`.
    pub(crate) fn wait_log(&mut self, host: usize, text: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.log(host).contains(text) {
            let exit = self.servers[host - 1].as_mut().unwrap().try_wait().unwrap();
            assert!(exit.is_none() && Instant::now() < deadline, "no `{text}`: {exit:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Runs a client until it succeeds with output that `accept` approves, and returns the output.
    pub(crate) fn until(&self, program: &str, line: &str, accept: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut command = self.command(0, "timeout");
            command.args(["10", program]).args(line.split(' '));
            let output = command.env("FLAREDB_PASSWORD", "secret").output().unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            if output.status.success() && accept(&text) {
                return text.into_owned();
            }
            assert!(Instant::now() < deadline, "{program} {line}: {output:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a program on a host, with the site's hosts file in a private mount namespace.
    fn command(&self, host: usize, program: &str) -> Command {
        let mut command = self.hosts.at(host, Path::new("setpriv"));
        let script = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
        command.args(["--pdeathsig", "KILL", "unshare", "--mount", "sh", "-c", script]);
        command.arg(self.path("hosts")).arg(program).env_remove("FLAREDB_TEST_HOSTS");
        command
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for host in 1..=3 {
            self.kill(host);
            if std::thread::panicking() {
                eprintln!("--- host {host}\n{}", self.log(host));
            }
        }
    }
}
