//! Valkey: an atomic slot migration between two primaries.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::MOVING;
use super::measure::{REPLY_TIMEOUT, Stage, System, call};
use crate::error::{BenchError, Tried};
use crate::load::{Conversation, Reply, SLOTS, ask};
use crate::process::{Server, free_ports, local};

/// The first version with `CLUSTER MIGRATESLOTS`.
const MAJOR_VERSION_MIN: u32 = 9;
/// Positions of the primaries in the list of nodes. Their replicas follow, alternating.
const SOURCE: usize = 0;
const TARGET: usize = 1;

/// A valkey-server that supports atomic slot migration.
pub(super) struct Program {
    path: PathBuf,
    version: String,
}

/// Returns the program at `path`, or why it cannot be used.
pub(super) fn check(path: Option<PathBuf>) -> Result<Program, String> {
    let install = "install Valkey 9 with `micromamba create -p DIR -c conda-forge valkey-server` \
                   and pass --valkey DIR/bin/valkey-server";
    let path = path.ok_or(format!("valkey-server is not on PATH; {install}"))?;
    let output = Command::new(&path).arg("--version").output();
    let output = output.map_err(|error| format!("cannot run {}: {error}", path.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    match supported_version(&text) {
        Some(version) => Ok(Program { path, version: version.to_owned() }),
        None => Err(format!("{} is {:?}; {install}", path.display(), text.trim())),
    }
}

fn supported_version(text: &str) -> Option<&str> {
    let version = text.strip_prefix("Valkey server v=")?.split(' ').next()?;
    let major: u32 = version.split('.').next()?.parse().ok()?;
    (major >= MAJOR_VERSION_MIN).then_some(version)
}

struct Node {
    server: Server,
    address: SocketAddr,
    control: Conversation,
    id: String,
}

impl Node {
    fn start(program: &Path, dir: &Path, port: u16, bus: u16) -> Result<Self, BenchError> {
        let dir = dir.join(format!("valkey-{port}"));
        std::fs::create_dir(&dir).tried(format!("creating {}", dir.display()))?;
        let mut command = Command::new(program);
        command
            .args(["--bind", "127.0.0.1", "--port", &port.to_string()])
            .args(["--cluster-enabled", "yes", "--cluster-port", &bus.to_string()])
            .args(["--appendonly", "yes", "--appendfsync", "always"])
            .args(["--save", "", "--auto-aof-rewrite-percentage", "0"])
            // Replicas stay with the empty target, and stay connected during the bulk load.
            .args(["--cluster-allow-replica-migration", "no", "--repl-diskless-sync-delay", "0"])
            .args(["--client-output-buffer-limit", "replica 0 0 0"])
            .arg("--dir")
            .arg(&dir);
        let mut server = Server::start("valkey-server", &mut command, dir.join("valkey.log"))?;
        let address = local(port);
        server.wait_until(|| ask(address, &[b"PING"]).is_ok_and(|reply| reply.text().is_some()))?;
        let mut control = Conversation::open(address, REPLY_TIMEOUT)?;
        let id = call(&mut control, "CLUSTER MYID")?.text().unwrap_or_default();
        Ok(Self { server, address, control, id })
    }

    /// Repeats a command until its reply contains `wanted`.
    fn wait_for(&mut self, line: &str, wanted: &str) -> Result<(), BenchError> {
        self.server.wait_until(|| {
            let text = call(&mut self.control, line).ok().and_then(|reply| reply.text());
            text.is_some_and(|text| text.contains(wanted))
        })
    }

    fn keys(&mut self) -> Result<u64, BenchError> {
        match call(&mut self.control, "DBSIZE")? {
            Reply::Integer(keys) => Ok(keys.unsigned_abs()),
            other => Err(BenchError::Answer(format!("DBSIZE: {other:?}"))),
        }
    }
}

pub(super) struct Valkey {
    version: String,
    nodes: Vec<Node>,
}

impl Valkey {
    /// Starts two primaries with `replicas` replicas each. The first owns all slots.
    pub(super) fn start(
        program: &Program,
        dir: &Path,
        replicas: usize,
    ) -> Result<Self, BenchError> {
        let ports = free_ports(4 * (1 + replicas))?;
        let start = |pair: &[u16]| Node::start(&program.path, dir, pair[0], pair[1]);
        let mut nodes = ports.chunks(2).map(start).collect::<Result<Vec<_>, _>>()?;
        call(&mut nodes[SOURCE].control, &format!("CLUSTER ADDSLOTSRANGE 0 {}", SLOTS - 1))?;
        for (place, node) in nodes.iter_mut().enumerate() {
            for pair in ports.chunks(2).take(place) {
                call(
                    &mut node.control,
                    &format!("CLUSTER MEET 127.0.0.1 {} {}", pair[0], pair[1]),
                )?;
            }
        }
        let primaries = [SOURCE, TARGET].map(|place| nodes[place].id.clone());
        for (node, primary) in nodes[2..].iter_mut().zip(primaries.iter().cycle()) {
            node.wait_for(&format!("CLUSTER REPLICATE {primary}"), "OK")?;
        }
        for node in &mut nodes[2..] {
            node.wait_for("INFO replication", "master_link_status:up")?;
        }
        for node in &mut nodes {
            node.wait_for("CLUSTER INFO", "cluster_state:ok")?;
        }
        nodes[SOURCE].wait_for("CLUSTER NODES", &primaries[TARGET])?;
        Ok(Self { version: program.version.clone(), nodes })
    }
}

impl System for Valkey {
    fn description(&self) -> String {
        format!(
            "Valkey {}: 2 primaries with {} asynchronous replicas each; a write is acknowledged \
             once it is durable on the primary (appendfsync always, no AOF rewrite)",
            self.version,
            self.nodes.len() / 2 - 1
        )
    }

    fn nodes(&self) -> Vec<SocketAddr> {
        vec![self.nodes[SOURCE].address, self.nodes[TARGET].address]
    }

    fn prepare(&mut self) -> Result<(), BenchError> {
        let keys = self.nodes[SOURCE].keys()?;
        for replica in self.nodes.iter_mut().skip(2).step_by(2) {
            replica.wait_for("INFO keyspace", &format!("keys={keys},"))?;
        }
        Ok(())
    }

    fn start_move(&mut self) -> Result<(), BenchError> {
        let ((first, last), target) = (MOVING, &self.nodes[TARGET].id);
        let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {target}");
        call(&mut self.nodes[SOURCE].control, &line).map(drop)
    }

    fn stage(&mut self) -> Result<Stage, BenchError> {
        let jobs = call(&mut self.nodes[SOURCE].control, "CLUSTER GETSLOTMIGRATIONS")?;
        match job_field(&jobs, "state").as_deref() {
            Some("success") => Ok(Stage::Moved),
            Some("failover-paused" | "failover-granted") => Ok(Stage::Switching),
            Some("failed" | "cancelled") | None => {
                let message = job_field(&jobs, "message").unwrap_or_else(|| format!("{jobs:?}"));
                Err(BenchError::Answer(format!("the slot migration failed: {message}")))
            }
            Some(_) => Ok(Stage::Copying),
        }
    }

    fn target_keys(&mut self) -> Result<u64, BenchError> {
        self.nodes[TARGET].keys()
    }
}

/// Returns a field of the first job in a reply to `CLUSTER GETSLOTMIGRATIONS`.
fn job_field(jobs: &Reply, name: &str) -> Option<String> {
    let Reply::List(jobs) = jobs else { return None };
    let Reply::List(fields) = jobs.first()? else { return None };
    fields.chunks_exact(2).find(|pair| pair[0].text().as_deref() == Some(name))?[1].text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valkey_9_and_later_are_supported() {
        assert_eq!(supported_version("Valkey server v=10.0.1 sha=0:0"), Some("10.0.1"));
        assert_eq!(supported_version("Valkey server v=8.1.3 sha=0:0"), None);
        assert_eq!(supported_version("Redis server v=9.0.0 sha=0:0"), None);
    }
}
