//! Runs three FlareDB nodes with one shard each, until standard input ends. Unlike `flaredb dev`,
//! it can lengthen the tick, and it starts no HTTP port and no periodic threads, whose work would
//! grow with the slowdown of valgrind.

use std::error::Error;
use std::fmt::Write as _;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engine::{Engine, EngineConfig};
use flaredb::config::{Config, Partial};
use flaredb::{Connection, Server};

const USAGE: &str = "usage: cost-flaredb GROUPS TICK_MS DIR PEER_PORTS CLIENT_PORTS";

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn start(settings: &str, tick: Duration) -> Result<Engine, Box<dyn Error>> {
    let config =
        Config::merge(&toml::from_str(settings)?, &Partial::default(), &Partial::default())?;
    let (server, cluster_id) = (Server::new(config.settings()), config.cluster_id());
    let (machines, connections) = (Arc::clone(&server), Arc::clone(&server));
    let engine = Engine::builder(EngineConfig { tick, ..config.engine() })
        .state_machine(move |id| Box::new(machines.state_machine_with_scripts(id, cluster_id)))
        .protocol(move |info| Box::new(Connection::new(info, Arc::clone(&connections))))
        .start()?;
    Ok(engine)
}

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [groups, tick, dir, peers, clients] = &args[..] else { return Err(USAGE.into()) };
    let mut common = format!("cluster = 'cost'\ncores = 1\npin = false\ngroups = {groups}\n");
    // `auto` benchmarks the disk for a fixed time, which makes the counts vary.
    common.push_str("log_sync = 'dsync'\n");
    for ((peer, client), id) in peers.split(',').zip(clients.split(',')).zip(1..) {
        writeln!(common, "[[nodes]]\nid = {id}")?;
        writeln!(common, "peer = '127.0.0.1:{peer}'\nclient = '127.0.0.1:{client}'")?;
    }
    let mut engines = Vec::new();
    for id in 1..=3 {
        let data = Path::new(dir).join(id.to_string());
        let settings = format!("node = {id}\ndata = '{}'\n{common}", data.display());
        engines.push(start(&settings, Duration::from_millis(tick.parse()?))?);
    }
    io::copy(&mut io::stdin(), &mut io::sink())?;
    engines.into_iter().for_each(Engine::shutdown);
    Ok(())
}
