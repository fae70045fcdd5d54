//! The full synchronisation of a new Redis replica.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::POLL;
use super::dataset::Dataset;
use super::results::{FULL_SYNC, Sample};
use crate::error::BenchError;
use crate::load::{Connection, call};
use crate::network::{Link, Network};
use crate::peers::Peer;
use crate::process::{Scratch, Server, free_ports, local};
use crate::wait::poll;

/// A primary behind a relay. It is killed before its directory is removed.
pub(super) struct Redis {
    _primary: Server,
    network: Network,
    scratch: Scratch,
    timeout: Duration,
}

impl Redis {
    /// Starts an empty primary.
    pub(super) fn start(dir: &Path, timeout: Duration) -> Result<Self, BenchError> {
        let scratch = Scratch::new(dir, "redis-server")?;
        let network = Network::new(1, Some(Link::default()))?;
        let primary = spawn(scratch.path(), network.nodes()[0].listen_peer)?;
        Ok(Self { _primary: primary, network, scratch, timeout })
    }

    /// Returns the address at which clients reach the primary without the relay.
    pub(super) fn primary(&self) -> SocketAddr {
        self.network.nodes()[0].listen_peer
    }

    /// Starts an empty replica, measures its synchronisation and removes it.
    pub(super) fn synchronise(
        &mut self,
        link: Link,
        dataset: &Dataset,
    ) -> Result<Sample, BenchError> {
        self.network.set_link(link)?;
        let (relay, address) = (self.network.nodes()[0].peer, local(free_ports(1)?[0]));
        let scratch = Scratch::new(self.scratch.path(), "replica")?;
        let _replica = spawn(scratch.path(), address)?;
        let mut control = Connection::open(address, self.timeout)?;

        let started = Instant::now();
        control.call(&format!("REPLICAOF {} {}", relay.ip(), relay.port()))?;
        poll("the Redis replica to synchronise", POLL, self.timeout, || {
            let info: String = control.query("INFO")?;
            let has = |wanted: &str| info.lines().any(|line| line == wanted);
            Ok(has("master_link_status:up") && has("loading:0"))
        })?;
        let elapsed = started.elapsed();

        let (held, keys) = (control.query::<u64>("DBSIZE")?, dataset.keys());
        if held != keys {
            return Err(BenchError::Reply(format!("the Redis replica has {held} of {keys} keys")));
        }
        Ok(Sample::new(FULL_SYNC, link, dataset.mib(keys), elapsed))
    }
}

/// Starts a server without an append-only file, which is Redis's default.
fn spawn(dir: &Path, address: SocketAddr) -> Result<Server, BenchError> {
    let mut command = Command::new(Peer::Redis.find_program()?);
    command
        .args(["--bind", "127.0.0.1", "--port", &address.port().to_string()])
        .args(["--repl-diskless-sync-delay", "0"])
        // A periodic save would run during some other measurement.
        .args(["--save", ""])
        .arg("--dir")
        .arg(dir);
    let mut server = Server::start("redis-server", &mut command, dir.join("redis.log"))?;
    server.wait_until(|| call(address, "PING").is_ok())?;
    Ok(server)
}
