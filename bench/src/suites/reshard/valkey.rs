//! Valkey: an atomic slot migration between two primaries.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use super::MOVING;
use super::measure::{REPLY_TIMEOUT, Stage, System};
use crate::error::BenchError;
use crate::load::{Connection, Reply};
use crate::peers::{Cluster, Setup};
use crate::process::on_path;

/// The first version with `CLUSTER MIGRATESLOTS`.
const MAJOR_VERSION_MIN: u32 = 9;
/// The asynchronous replicas of each primary.
const REPLICAS: usize = 2;
/// Positions of the primaries in the list of nodes. Their replicas follow, alternating.
const SOURCE: usize = 0;
const TARGET: usize = 1;

/// A valkey-server that supports atomic slot migration.
pub(super) struct Program {
    path: PathBuf,
    version: String,
}

/// Returns the program on PATH, or why it cannot be used.
pub(super) fn find() -> Result<Program, String> {
    let install = "install Valkey 9 with `micromamba create -p DIR -c conda-forge valkey-server` \
                   and add DIR/bin to PATH";
    let path =
        on_path("valkey-server").ok_or(format!("valkey-server is not on PATH; {install}"))?;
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

pub(super) struct Valkey {
    version: String,
    cluster: Cluster,
    source: Connection,
    target: Connection,
    target_id: String,
}

impl Valkey {
    /// Starts two primaries with their replicas. The first owns all slots.
    pub(super) fn start(program: &Program, setup: Setup) -> Result<Self, BenchError> {
        let nodes = 2 * (1 + REPLICAS);
        let cluster =
            Cluster::start(Setup { program: Some(program.path.clone()), nodes, ..setup })?;
        let source = Connection::open(cluster.client(SOURCE), REPLY_TIMEOUT)?;
        let mut target = Connection::open(cluster.client(TARGET), REPLY_TIMEOUT)?;
        let target_id = target.query("CLUSTER MYID")?;
        Ok(Self { version: program.version.clone(), cluster, source, target, target_id })
    }
}

impl System for Valkey {
    fn description(&self) -> String {
        format!(
            "Valkey {}: 2 primaries with {} asynchronous replicas each; a write is acknowledged \
             once it is durable on the primary (appendfsync always, no AOF rewrite)",
            self.version,
            self.cluster.clients().len() / 2 - 1
        )
    }

    fn nodes(&self) -> Vec<SocketAddr> {
        vec![self.cluster.client(SOURCE), self.cluster.client(TARGET)]
    }

    fn prepare(&mut self) -> Result<(), BenchError> {
        let keys: u64 = self.source.query("DBSIZE")?;
        for replica in (2..self.cluster.clients().len()).step_by(2) {
            self.cluster.wait_for_reply(replica, "INFO keyspace", &format!("keys={keys},"))?;
        }
        Ok(())
    }

    fn start_move(&mut self) -> Result<(), BenchError> {
        let ((first, last), target) = (MOVING, &self.target_id);
        let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {target}");
        self.source.call(&line).map(drop)
    }

    fn stage(&mut self) -> Result<Stage, BenchError> {
        let jobs = self.source.call("CLUSTER GETSLOTMIGRATIONS")?;
        match job_field(&jobs, "state").as_deref() {
            Some("success") => Ok(Stage::Moved),
            Some("failover-paused" | "failover-granted") => Ok(Stage::Switching),
            Some("failed" | "cancelled") | None => {
                let message = job_field(&jobs, "message").unwrap_or_else(|| format!("{jobs:?}"));
                Err(BenchError::Reply(format!("the slot migration failed: {message}")))
            }
            Some(_) => Ok(Stage::Copying),
        }
    }

    fn target_keys(&mut self) -> Result<u64, BenchError> {
        self.target.query("DBSIZE")
    }
}

/// Returns a field of the first job in a reply to `CLUSTER GETSLOTMIGRATIONS`.
fn job_field(jobs: &Reply, name: &str) -> Option<String> {
    let Reply::List(jobs) = jobs else { return None };
    let Reply::List(fields) = jobs.first()? else { return None };
    let [_, value] =
        fields.as_chunks().0.iter().find(|[key, _]| key.text().as_deref() == Some(name))?;
    value.text()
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
