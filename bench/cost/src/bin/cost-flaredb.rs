//! Runs FlareDB nodes until standard input ends, and prints their loop iterations and frames.
//! Unlike `flaredb dev`, it can lengthen the tick, and it starts no HTTP port and no periodic
//! threads, whose work would grow with the slowdown of valgrind.

use std::error::Error;
use std::fmt::Write as _;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engine::{Engine, EngineConfig};
use flaredb::config::Config;
use flaredb::{Connection, Server};

const USAGE: &str =
    "usage: cost-flaredb GROUPS TICK_MS DIR PEER_PORTS CLIENT_PORTS STANDALONE_PORTS CORES";

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn start(settings: &str, tick: Duration, standalone_port: u16) -> Result<Engine, Box<dyn Error>> {
    let config = Config::from_toml(&[settings])?;
    let (server, cluster_id) = (Server::new(config.settings()), config.cluster_id());
    let (machines, connections) = (Arc::clone(&server), Arc::clone(&server));
    let standalone = engine::bind_listener(([127, 0, 0, 1], standalone_port).into())?;
    let engine = Engine::builder(EngineConfig { tick, ..config.engine() })
        .state_machine(move |id| Box::new(machines.state_machine_with_scripts(id, cluster_id)))
        .protocol(move |info| Box::new(Connection::new(info, Arc::clone(&connections))))
        .listener(standalone, move |info| {
            Box::new(Connection::standalone(info, Arc::clone(&server)))
        })
        .start()?;
    Ok(engine)
}

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [groups, tick, dir, peers, clients, standalone, cores] = &args[..] else {
        return Err(USAGE.into());
    };
    let mut common = format!("cluster = 'cost'\ncores = {cores}\npin = false\ngroups = {groups}\n");
    // `auto` benchmarks the disk for a fixed time, which makes the counts vary.
    common.push_str("log_sync = 'dsync'\n");
    for ((peer, client), id) in peers.split(',').zip(clients.split(',')).zip(1..) {
        writeln!(common, "[[nodes]]\nid = {id}")?;
        writeln!(common, "peer = '127.0.0.1:{peer}'\nclient = '127.0.0.1:{client}'")?;
    }
    let mut engines = Vec::new();
    for (port, id) in standalone.split(',').zip(1..) {
        let data = Path::new(dir).join(id.to_string());
        let settings = format!("node = {id}\ndata = '{}'\n{common}", data.display());
        engines.push(start(&settings, Duration::from_millis(tick.parse()?), port.parse()?)?);
    }
    io::copy(&mut io::stdin(), &mut io::sink())?;
    for name in ["loop_iterations", "frames_sent"] {
        let total: Option<u64> = engines.iter().map(|it| it.metrics().total(name)).sum();
        println!("{}", total.ok_or(name)?);
    }
    engines.into_iter().for_each(Engine::shutdown);
    Ok(())
}
