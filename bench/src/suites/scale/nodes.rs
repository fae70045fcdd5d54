//! Starts and queries the three node child processes.

use std::fs::File;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use super::node::Stats;
use super::writer::Job;
use crate::error::{BenchError, Tried};
use crate::machine;
use crate::process::free_ports;

/// Nodes of a cluster, and replicas of a group.
pub(super) const NODES: usize = 3;
/// Groups come to rest within this time, or never.
const REST_MAX: Duration = Duration::from_secs(180);
/// How often nodes are asked whether they rest, and how long they must have.
const LOOK: Duration = Duration::from_millis(500);

/// One node; dropping it kills it.
#[derive(Debug)]
pub(super) struct Node {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    log: PathBuf,
}

impl Node {
    /// Asks for something; the answer is read with [`Node::answer`].
    pub(super) fn ask(&mut self, what: &str) -> Result<(), BenchError> {
        writeln!(self.input, "{what}")
            .and_then(|()| self.input.flush())
            .tried("sending a command to a node")
    }

    /// Waits for the next answer.
    pub(super) fn answer<T: DeserializeOwned>(&mut self) -> Result<T, BenchError> {
        let ended = |log: &Path| BenchError::Server {
            server: "a node",
            what: "exited unexpectedly".to_owned(),
            log: log.to_owned(),
        };
        let line = self.output.next().ok_or_else(|| ended(&self.log))?;
        let line = line.tried("reading a node's reply")?;
        serde_json::from_str(&line).map_err(|error| BenchError::Answer(error.to_string()))
    }

    pub(super) fn stats(&mut self) -> Result<Stats, BenchError> {
        self.ask("stats")?;
        self.answer()
    }

    pub(super) fn cpu_seconds(&self) -> f64 {
        machine::cpu_seconds(self.child.id())
    }

    /// Memory that the process has in use, in bytes.
    pub(super) fn resident_bytes(&self) -> u64 {
        machine::resident_bytes(self.child.id())
    }

    pub(super) fn written_bytes(&self) -> u64 {
        machine::written_bytes(self.child.id())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Its data is thrown away, or meant to survive just this.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The program that a node runs.
#[derive(Clone, Debug)]
pub(super) enum Program {
    /// The engine, with state machines that keep nothing.
    Empty,
    /// The engine, with state machines that store what is written.
    Store,
    /// The engine, with on-disk state machines.
    FileStore,
    /// The program in `bench/dragonboat`, with this many workers and this heartbeat interval.
    Dragonboat { path: PathBuf, workers: u64, tick_millis: u64, on_disk: bool },
}

impl Program {
    fn command(&self) -> Result<Command, BenchError> {
        if let Self::Dragonboat { path, workers, tick_millis, on_disk } = self {
            let mut command = Command::new(path);
            command.arg("--workers").arg(workers.to_string());
            command.arg("--tick-millis").arg(tick_millis.to_string());
            command.args(on_disk.then_some("--on-disk"));
            return Ok(command);
        }
        let own = std::env::current_exe().tried("locating the bench executable")?;
        let mut command = Command::new(own);
        command.arg("node").args(matches!(self, Self::Store).then_some("--store"));
        command.args(matches!(self, Self::FileStore).then_some("--on-disk"));
        Ok(command)
    }
}

/// A cluster of three.
#[derive(Debug)]
pub(super) struct Nodes {
    pub(super) nodes: Vec<Node>,
    groups: u64,
    program: Program,
    folder: PathBuf,
    ports: Vec<u16>,
}

impl Nodes {
    /// Starts three nodes with so many groups, and waits until they run.
    pub(super) fn start(folder: &Path, groups: u64) -> Result<Self, BenchError> {
        Self::launch(folder, groups, Program::Empty)
    }

    /// Like [`Nodes::start`], with another program.
    pub(super) fn launch(folder: &Path, groups: u64, program: Program) -> Result<Self, BenchError> {
        let (folder, ports) = (folder.to_owned(), free_ports(NODES)?);
        let mut cluster = Self { nodes: Vec::new(), groups, program, folder, ports };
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
        let ports: Vec<String> = self.ports.iter().map(u16::to_string).collect();
        let log = self.folder.join(format!("node{at}.log"));
        let file = File::create(&log).tried(format!("creating {}", log.display()))?;
        let mut command = self.program.command()?;
        command.arg("--id").arg((at + 1).to_string());
        command.arg("--ports").arg(ports.join(",")).arg("--groups").arg(self.groups.to_string());
        command.arg("--dir").arg(self.folder.join(format!("node{at}")));
        let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(file);
        let mut child = pipes.spawn().tried("starting a node")?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(BenchError::Usage("failed to open pipes to a node".to_owned()));
        };
        Ok(Node { child, input, output: BufReader::new(output).lines(), log })
    }

    /// Kills a node, as `kill -9` does.
    pub(super) fn kill(&mut self, at: usize) -> Result<(), BenchError> {
        let node = &mut self.nodes[at];
        node.child.kill().tried("killing a node")?;
        node.child.wait().tried("waiting for a killed node").map(drop)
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
        self.ask_all::<()>(&format!("write {json}")).map(drop)
    }

    pub(super) fn stats(&mut self) -> Result<Vec<Stats>, BenchError> {
        self.nodes.iter_mut().map(Node::stats).collect()
    }

    /// Sends a command to all nodes at once and returns their replies.
    pub(super) fn ask_all<T: DeserializeOwned>(
        &mut self,
        what: &str,
    ) -> Result<Vec<T>, BenchError> {
        self.nodes.iter_mut().try_for_each(|node| node.ask(what))?;
        self.nodes.iter_mut().map(Node::answer).collect()
    }

    /// Waits until all groups are led and no group says anything of its own any more. Returns when
    /// all were led, and when all rested, in seconds from now.
    pub(super) fn rest(&mut self) -> Result<(f64, f64), BenchError> {
        let began = Instant::now();
        let (mut led, mut sent, mut looks) = (None, u64::MAX, 0);
        while began.elapsed() < REST_MAX {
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
            if looks % 10 == 9 {
                let known: Vec<u64> = stats.iter().map(|s| s.known).collect();
                let led = sum(&stats, "groups_led");
                println!(
                    "  {seconds:>5.1} s: {led} leaders, known per node {known:?}, {now} messages"
                );
            }
            looks += 1;
            thread::sleep(LOOK);
        }
        Err(BenchError::Stalled { seconds: REST_MAX.as_secs(), waiting: self.groups as usize })
    }
}

/// Waits until the engine's leader balancer has finished, because a write fails if its leader
/// moves. `led` returns the number of groups that each node leads.
pub(super) fn await_balance(
    mut led: impl FnMut() -> Result<Vec<u64>, BenchError>,
) -> Result<(), BenchError> {
    let began = Instant::now();
    loop {
        let mut led = led()?;
        led.sort_unstable();
        let [least, .., most] = led[..] else { return Ok(()) };
        if most - least < (most / 64).max(2) {
            return Ok(());
        } else if began.elapsed() > REST_MAX {
            let waiting = (most - least) as usize;
            return Err(BenchError::Stalled { seconds: REST_MAX.as_secs(), waiting });
        }
        thread::sleep(LOOK);
    }
}

/// A counter of all these nodes together.
pub(super) fn sum(stats: &[Stats], metric: &str) -> u64 {
    stats.iter().map(|s| s.metrics.get(metric).copied().unwrap_or(0)).sum()
}
