//! The rolling upgrade that every server must pass: from the last release in plaintext to this
//! build with a cluster secret, under load and kills.
//!
//! Without `OLD_BIN_DIR`, the old program is this build too, and only the secret is new.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::process::Process;
use crate::release::old_program;
use crate::temp_dir;
use crate::wait::{TIMEOUT, wait_for};

/// How long a node without the secret is watched. One that is admitted serves keys sooner.
const WATCH_TIME: Duration = Duration::from_secs(5);

/// How long a request to such a node waits for its reply.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// Three nodes of a server, numbered from 1, with clients that keep writing.
pub trait Nodes {
    /// Whether the old program still starts on the data of a cluster that is wholly upgraded.
    const CAN_ROLL_BACK: bool = true;

    /// Writes a node's configuration with these further lines, and returns the command to start it.
    fn command(&mut self, node: usize, program: &Path, settings: &str) -> Command;

    /// Returns a node's data directory.
    fn data(&self, node: usize) -> PathBuf;

    /// Returns a node's peer address.
    fn peer(&self, node: usize) -> SocketAddr;

    /// Waits until these nodes serve clients, and further writes have been acknowledged.
    fn wait_for_writes(&mut self, running: &[usize]);

    /// Returns whether `node` has a connection to `peer`.
    fn is_connected(&self, node: usize, peer: usize) -> bool;

    /// Sends a read and a write to a node. Returns whether either has succeeded in time.
    fn is_serving(&self, node: usize, timeout: Duration) -> bool;
}

/// Writes a cluster secret into `dir`, and returns the line of configuration that names it.
#[must_use]
pub fn secret_setting(dir: &Path) -> String {
    let path = dir.join("cluster.secret");
    fs::write(&path, "4be1c07d92a35f68e0d1b7a4c6938f25d07e6b1a49c8f3527a0e5d6c1b94f382\n").unwrap();
    format!("cluster_secret_file = {path:?}\n")
}

/// The processes of a cluster that is being upgraded. Dropping it kills them.
#[derive(Debug)]
pub struct Upgrade {
    /// Declared before `dir`, so that the logs still exist when a failing test prints them.
    processes: [Option<Process>; 3],
    is_upgraded: [bool; 3],
    old: PathBuf,
    new: PathBuf,
    dir: tempfile::TempDir,
}

impl Upgrade {
    /// Starts a cluster of the old program, and upgrades it to `new` with one restart of each node.
    /// Old and upgraded nodes are killed in between. The caller then checks that no write is lost.
    pub fn run<N: Nodes>(nodes: &mut N, new: &str) -> Self {
        let mut upgrade = Self {
            processes: [None, None, None],
            is_upgraded: [false; 3],
            old: old_program(Path::new(new)),
            new: new.into(),
            dir: temp_dir(),
        };
        (1..=3).for_each(|node| upgrade.start(nodes, node));
        wait_until_whole(nodes);
        // The last old node is neither the lowest nor the highest, so it dials and is dialled.
        for (node, victims) in [(3, [1, 3]), (1, [2, 1])] {
            upgrade.stop(nodes, node, Process::terminate);
            upgrade.is_upgraded[node - 1] = true;
            upgrade.rejoin(nodes, node);
            for victim in victims {
                upgrade.stop(nodes, victim, Process::kill);
                upgrade.rejoin(nodes, victim);
            }
        }

        upgrade.stop(nodes, 2, Process::terminate);
        upgrade.assert_empty_nodes_are_refused(nodes, 2);
        upgrade.is_upgraded[1] = true;
        upgrade.rejoin(nodes, 2);

        // The others must remember that node 2 has the secret.
        upgrade.stop(nodes, 1, Process::kill);
        upgrade.rejoin(nodes, 1);
        upgrade.stop(nodes, 2, Process::kill);
        upgrade.assert_empty_nodes_are_refused(nodes, 2);
        let program = if N::CAN_ROLL_BACK { &upgrade.old } else { &upgrade.new };
        upgrade.assert_is_refused(nodes, 2, program);
        upgrade.rejoin(nodes, 2);
        upgrade
    }

    fn start(&mut self, nodes: &mut impl Nodes, node: usize) {
        let command = match self.is_upgraded[node - 1] {
            true => nodes.command(node, &self.new, &secret_setting(self.dir.path())),
            false => nodes.command(node, &self.old, ""),
        };
        let log = self.dir.path().join(format!("node-{node}.log"));
        self.processes[node - 1] = Some(Process::spawn_appending(command, &log));
    }

    fn rejoin(&mut self, nodes: &mut impl Nodes, node: usize) {
        self.start(nodes, node);
        wait_until_whole(nodes);
    }

    fn stop(&mut self, nodes: &mut impl Nodes, node: usize, how: fn(&mut Process)) {
        how(self.processes[node - 1].as_mut().unwrap());
        wait_until_gone(nodes, node);
        nodes.wait_for_writes(&others(node));
    }

    /// Starts each program in place of a stopped node, on an empty directory.
    fn assert_empty_nodes_are_refused(&self, nodes: &mut impl Nodes, node: usize) {
        let data = nodes.data(node);
        let kept = data.with_extension("kept");
        fs::rename(&data, &kept).unwrap();
        let mut programs = vec![&self.old, &self.new];
        programs.dedup();
        for program in programs {
            fs::create_dir(&data).unwrap();
            self.assert_is_refused(nodes, node, program);
            fs::remove_dir_all(&data).unwrap();
        }
        fs::rename(kept, data).unwrap();
    }

    /// Starts a program without the secret in place of a stopped node.
    fn assert_is_refused(&self, nodes: &mut impl Nodes, node: usize, program: &Path) {
        let command = nodes.command(node, program, "");
        let mut process = Process::spawn(command, &self.dir.path().join("refused.log"));
        wait_for("the node without the secret listens", || {
            assert!(process.is_running(), "{program:?} has not started");
            TcpStream::connect(nodes.peer(node))
        });
        let started = Instant::now();
        while started.elapsed() < WATCH_TIME {
            for member in others(node) {
                assert!(!nodes.is_connected(member, node), "node {member} admits {program:?}");
            }
            let is_serving = nodes.is_serving(node, REPLY_TIMEOUT);
            assert!(!is_serving, "{program:?} serves keys without the secret");
            nodes.wait_for_writes(&others(node));
        }
        process.kill();
        wait_until_gone(nodes, node);
    }
}

fn others(node: usize) -> Vec<usize> {
    (1..=3).filter(|other| *other != node).collect()
}

/// Also shows that the checks of a refused node can succeed.
fn wait_until_whole(nodes: &mut impl Nodes) {
    for node in 1..=3 {
        wait_for(&format!("node {node} is connected"), || {
            others(node).into_iter().all(|peer| nodes.is_connected(node, peer))
        });
        wait_for(&format!("node {node} serves keys"), || nodes.is_serving(node, TIMEOUT));
    }
    nodes.wait_for_writes(&[1, 2, 3]);
}

/// The kernel closes the sockets of a killed process later, when it tears down its io_uring.
fn wait_until_gone(nodes: &impl Nodes, node: usize) {
    wait_for(&format!("node {node} is gone"), || {
        TcpStream::connect(nodes.peer(node)).is_err()
            && !others(node).into_iter().any(|member| nodes.is_connected(member, node))
    });
}
