//! Starts and queries the three node child processes.

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command};
use std::thread;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use super::node::Stats;
use super::writer::Job;
use crate::error::{BenchError, Context};
use crate::network::{Link, Network};
use crate::process::Server;
use crate::wait::poll;

/// Nodes of a cluster, and replicas of a group.
pub(super) const NODES: usize = 3;
/// The time limit for quiescence and for leader balancing.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(180);
/// Groups that send no message between two polls have quiesced.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One node; dropping it kills it.
#[derive(Debug)]
pub(super) struct Node {
    server: Server,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Node {
    /// Sends a command. [`Node::read_reply`] returns the reply.
    pub(super) fn send(&mut self, what: &str) -> Result<(), BenchError> {
        writeln!(self.input, "{what}")
            .and_then(|()| self.input.flush())
            .context("sending a command to a node")
    }

    pub(super) fn read_reply<T: DeserializeOwned>(&mut self) -> Result<T, BenchError> {
        let line = self.output.next().ok_or_else(|| self.server.failed("exited".to_owned()))?;
        Ok(serde_json::from_str(&line.context("reading a node's reply")?)?)
    }

    pub(super) fn stats(&mut self) -> Result<Stats, BenchError> {
        self.send("stats")?;
        self.read_reply()
    }
}

/// The program that a node runs.
#[derive(Clone, Debug)]
pub(super) enum Program {
    /// The engine, with state machines that keep nothing.
    Empty,
    /// The engine, with state machines that store what is written, in memory or on disk.
    Store { on_disk: bool, has_secret: bool },
    /// The engine, with on-disk state machines that cost nothing, behind a relay with this link.
    Synthetic(Link),
    /// The program in `bench/dragonboat`, with this many workers.
    Dragonboat { path: PathBuf, workers: u64, on_disk: bool },
}

impl Program {
    fn command(&self) -> Result<Command, BenchError> {
        if let Self::Dragonboat { path, workers, on_disk } = self {
            let mut command = Command::new(path);
            command.arg("--workers").arg(workers.to_string());
            command.args(on_disk.then_some("--on-disk"));
            return Ok(command);
        }
        let own = std::env::current_exe().context("locating the bench executable")?;
        let mut command = Command::new(own);
        command.arg("node");
        if let Self::Store { on_disk, has_secret } = self {
            command.arg(if *on_disk { "--on-disk" } else { "--store" });
            command.args(has_secret.then_some("--secret"));
        }
        Ok(command)
    }
}

/// A cluster of three.
#[derive(Debug)]
pub(super) struct Nodes {
    pub(super) nodes: Vec<Node>,
    groups: u64,
    program: Program,
    dir: PathBuf,
    network: Network,
}

impl Nodes {
    /// Starts three nodes with empty state machines, and waits until they run.
    pub(super) fn start(dir: &Path, groups: u64) -> Result<Self, BenchError> {
        Self::launch(dir, groups, Program::Empty)
    }

    /// Like [`Nodes::start`], with another program.
    pub(super) fn launch(dir: &Path, groups: u64, program: Program) -> Result<Self, BenchError> {
        let link = if let Program::Synthetic(link) = program { Some(link) } else { None };
        let (dir, network) = (dir.to_owned(), Network::new(NODES, link)?);
        let mut cluster = Self { nodes: Vec::new(), groups, program, dir, network };
        for at in 0..NODES {
            let node = cluster.spawn(at)?;
            cluster.nodes.push(node);
        }
        for node in &mut cluster.nodes {
            node.stats()?;
        }
        Ok(cluster)
    }

    fn spawn(&self, at: usize) -> Result<Node, BenchError> {
        let addresses = self.network.nodes();
        let ports = Vec::from_iter(addresses.iter().map(|node| node.peer.port().to_string()));
        let log = self.dir.join(format!("node{at}.log"));
        let mut command = self.program.command()?;
        command.arg("--id").arg((at + 1).to_string());
        command.arg("--ports").arg(ports.join(",")).arg("--groups").arg(self.groups.to_string());
        command.arg("--dir").arg(self.data_dir(at));
        if matches!(self.program, Program::Synthetic(_)) {
            command.args(["--synthetic", "--listen", &addresses[at].listen_peer.to_string()]);
        }
        let (server, input, output) = Server::start_piped("a node", &mut command, log)?;
        Ok(Node { server, input, output: BufReader::new(output).lines() })
    }

    fn data_dir(&self, at: usize) -> PathBuf {
        self.dir.join(format!("node{at}"))
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = &Server> {
        self.nodes.iter().map(|node| &node.server)
    }

    pub(super) fn kill(&mut self, at: usize) {
        self.nodes[at].server.kill();
    }

    /// Kills a node and removes its data.
    pub(super) fn wipe(&mut self, at: usize) -> Result<(), BenchError> {
        self.kill(at);
        let dir = self.data_dir(at);
        std::fs::remove_dir_all(&dir).context(format!("removing {}", dir.display()))
    }

    /// Starts a killed node again, from its data.
    pub(super) fn restart(&mut self, at: usize) -> Result<(), BenchError> {
        self.nodes[at] = self.spawn(at)?;
        self.nodes[at].stats().map(drop)
    }

    /// Starts a job on all nodes.
    pub(super) fn start_job(&mut self, job: Job) -> Result<(), BenchError> {
        let mut json = serde_json::json!(job);
        if matches!(self.program, Program::Dragonboat { .. }) {
            json["keys"] = job.draw_keys().into();
            json["repeats"] = job.access.is_some().into();
        }
        self.request_all::<()>(&format!("write {json}")).map(drop)
    }

    pub(super) fn stats(&mut self) -> Result<Vec<Stats>, BenchError> {
        self.nodes.iter_mut().map(Node::stats).collect()
    }

    /// Sends a command to all nodes at once and returns their replies.
    pub(super) fn request_all<T: DeserializeOwned>(
        &mut self,
        what: &str,
    ) -> Result<Vec<T>, BenchError> {
        self.nodes.iter_mut().try_for_each(|node| node.send(what))?;
        self.nodes.iter_mut().map(Node::read_reply).collect()
    }

    /// Waits until all groups have a leader and have quiesced. Returns the seconds until each of
    /// the two events.
    pub(super) fn wait_for_quiescence(&mut self) -> Result<(f64, f64), BenchError> {
        let began = Instant::now();
        let (mut led, mut sent, mut polls) = (None, u64::MAX, 0);
        while began.elapsed() < QUIESCE_TIMEOUT {
            let stats = self.stats()?;
            let seconds = began.elapsed().as_secs_f64();
            if stats.iter().all(|s| s.known == self.groups) {
                led.get_or_insert(seconds);
            }
            let now = sum(&stats, "messages_sent");
            if let Some(led) = led.filter(|_| now == sent) {
                return Ok((led, seconds));
            }
            sent = now;
            if polls % 10 == 9 {
                let known: Vec<u64> = stats.iter().map(|s| s.known).collect();
                let led = sum(&stats, "groups_led");
                println!(
                    "  {seconds:>5.1} s: {led} leaders, known per node {known:?}, {now} messages"
                );
            }
            polls += 1;
            thread::sleep(POLL_INTERVAL);
        }
        let what = "the groups to quiesce".to_owned();
        Err(BenchError::Timeout { what, seconds: QUIESCE_TIMEOUT.as_secs() })
    }
}

/// Waits until the engine's leader balancer has finished, because a write fails if its leader
/// moves. `led` returns the number of groups that each node leads.
pub(super) fn await_balance(
    mut led: impl FnMut() -> Result<Vec<u64>, BenchError>,
) -> Result<(), BenchError> {
    poll("the leaders to be balanced", POLL_INTERVAL, QUIESCE_TIMEOUT, || {
        let mut led = led()?;
        led.sort_unstable();
        let [least, .., most] = led[..] else { return Ok(true) };
        Ok(most - least < (most / 64).max(2))
    })
}

/// Sums a counter over the nodes.
pub(super) fn sum(stats: &[Stats], metric: &str) -> u64 {
    stats.iter().map(|s| s.metrics.get(metric).copied().unwrap_or(0)).sum()
}
