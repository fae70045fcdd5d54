//! Faults of disks and of the network. They need root, and a network namespace of their own.

use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::error::{BenchError, Context};
use crate::network::Network;

/// Set in the process that [`isolate`] has started.
const ISOLATED: &str = "BENCH_IN_NAMESPACE";

/// Returns only in a new network namespace, for which it executes this program again.
pub(super) fn isolate() -> Result<(), BenchError> {
    if std::env::var_os(ISOLATED).is_some() {
        return run("ip", &["link", "set", "lo", "up"]);
    }
    let program = std::env::current_exe().context("finding this program")?;
    let mut command = Command::new("unshare");
    command.arg("--net").arg(program).args(std::env::args_os().skip(1)).env(ISOLATED, "1");
    Err(command.exec()).context("running unshare")
}

fn run(program: &str, arguments: &[&str]) -> Result<(), BenchError> {
    let status = Command::new(program).args(arguments).status();
    let checked =
        status.and_then(|it| it.success().then_some(()).ok_or(io::Error::other(it.to_string())));
    checked.context(format!("running {program}"))
}

/// A file system whose writes can be slowed down or stopped. Drop it before its server.
pub(super) struct Disk(Child);

impl Disk {
    pub(super) fn mount(directory: &Path) -> Result<Self, BenchError> {
        let mut shell = Command::new("sh");
        shell.args(["-c", include_str!("disk.sh"), "disk"]).arg(directory);
        let child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut disk = Self(child.context("starting sh")?);
        disk.step("").context("mounting a file system").map(|()| disk)
    }

    /// `fault` is `hang` or `slow`.
    pub(super) fn inject(&mut self, fault: &str) -> Result<(), BenchError> {
        self.step(&format!("{fault}\n")).context("freezing a file system")
    }

    fn step(&mut self, line: &str) -> io::Result<()> {
        let pipes = self.0.stdin.as_mut().zip(self.0.stdout.as_mut());
        let (input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(line.as_bytes())?;
        output.read_exact(&mut [0])
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // This closes the input first.
        let _ = self.0.wait();
    }
}

/// Drops packets of peer connections until it is dropped itself.
pub(super) struct Firewall(());

impl Firewall {
    /// Drops all packets between two nodes.
    pub(super) fn cut(network: &Network, a: usize, b: usize) -> Result<Self, BenchError> {
        Self::install([dials(network, a, b), dials(network, b, a)].into_iter(), "")
    }

    /// Drops a fifth of the packets between a node and its peers.
    pub(super) fn lose(network: &Network, node: usize) -> Result<Self, BenchError> {
        let accepted = format!("tcp dport {}", network.nodes()[node].listen_peer.port());
        let dialed = (0..network.nodes().len()).map(|to| dials(network, node, to));
        Self::install(dialed.chain([accepted]), "numgen random mod 5 == 0")
    }

    /// The packets are dropped on input, because the sender would learn of a drop on output.
    fn install(
        connections: impl Iterator<Item = String>,
        filter: &str,
    ) -> Result<Self, BenchError> {
        let marks = Vec::from_iter(connections).join(" ct mark set 1; ");
        let rules = format!(
            "table ip bench {{ \
             chain sent {{ type filter hook output priority 0; {marks} ct mark set 1; }}; \
             chain received {{ type filter hook input priority 0; ct mark 1 {filter} drop; }}; }}"
        );
        run("nft", &[&rules]).map(Self)
    }
}

/// Matches the connections that one node has dialed to another.
fn dials(network: &Network, from: usize, to: usize) -> String {
    format!("meta skgid {} tcp dport {}", Network::gid(from), network.nodes()[to].peer.port())
}

impl Drop for Firewall {
    fn drop(&mut self) {
        if let Err(error) = run("nft", &["delete table ip bench"]) {
            eprintln!("bench: {error}");
        }
    }
}
