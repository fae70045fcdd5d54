//! A PostgreSQL primary with two standbys, of which one must have flushed each commit.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use super::{Cluster, Peer};
use crate::error::{BenchError, Context};
use crate::load::{POSTGRES_TABLES, POSTGRES_USER, Protocol, Target};
use crate::process::Server;

/// PostgreSQL refuses to run as root, so root runs it as this user and group.
const NOBODY: u32 = 65534;
const SETTINGS: [&str; 8] = [
    "synchronous_standby_names=ANY 1 (*)",
    "max_connections=1024",
    // No checkpoint falls into a measurement.
    "max_wal_size=8GB",
    "checkpoint_timeout=1h",
    "jit=off",
    // It leaves nothing outside of its directory.
    "dynamic_shared_memory_type=mmap",
    "unix_socket_directories=",
    "listen_addresses=127.0.0.1",
];

/// A server has one port. Clients use it directly, and the standbys through the relay.
pub(super) fn start(cluster: &mut Cluster) -> Result<Target, BenchError> {
    create_data_dirs(cluster)?;
    let nodes = cluster.network.nodes().to_vec();
    let primary = format!("host=127.0.0.1 port={} user={POSTGRES_USER}", nodes[0].peer.port());
    for (index, node) in nodes.iter().enumerate() {
        let own_settings = [
            format!("port={}", node.listen_peer.port()),
            format!("shared_buffers={}kB", cluster.setup.cache_bytes >> 10),
            format!("primary_conninfo={primary}"),
        ];
        let (mut command, dir) = (tool("postgres")?, cluster.data_dir(index));
        let settings = SETTINGS.into_iter().chain(own_settings.iter().map(String::as_str));
        command.arg("-D").arg(&dir).args(settings.flat_map(|setting| ["-c", setting]));
        let server = Server::start_forking("postgres", &mut command, dir.with_extension("log"))?;
        cluster.servers.push(server);
    }
    let mut count =
        psql(cluster, "SELECT count(*) FROM pg_stat_replication WHERE flush_lsn > '0/0'")?;
    let standbys = (nodes.len() - 1).to_string();
    cluster.servers[0].wait_until(|| output(&mut count).is_ok_and(|it| it.trim() == standbys))?;
    output(&mut psql(cluster, POSTGRES_TABLES)?)?;
    Ok(Target::spread(vec![nodes[0].listen_peer], Protocol::Postgres))
}

/// Gives the planner its statistics after a load, and leaves no work for the autovacuum.
pub(super) fn vacuum(cluster: &Cluster) -> Result<(), BenchError> {
    output(&mut psql(cluster, "VACUUM ANALYZE")?).map(drop)
}

/// A standby starts as a copy of the stopped primary.
fn create_data_dirs(cluster: &Cluster) -> Result<(), BenchError> {
    if let Some(user) = other_user() {
        chown(cluster.dir(), Some(user), Some(user)).context("giving PostgreSQL its directory")?;
    }
    let primary = cluster.data_dir(0);
    let options = ["--auth=trust", "--no-locale", "--no-sync", "--username", POSTGRES_USER];
    output(tool("initdb")?.args(options).arg(&primary))?;
    for standby in (1..cluster.setup.nodes).map(|node| cluster.data_dir(node)) {
        output(Command::new("cp").arg("-a").args([&primary, &standby]))?;
        let signal = standby.join("standby.signal");
        std::fs::write(&signal, "")
            .and_then(|()| chown(&signal, other_user(), other_user()))
            .context(format!("creating {}", signal.display()))?;
    }
    Ok(())
}

fn psql(cluster: &Cluster, sql: &str) -> Result<Command, BenchError> {
    let port = cluster.network.nodes()[0].listen_peer.port();
    let mut command = tool("psql")?;
    command.args(["--no-psqlrc", "--tuples-only", "--command", sql]);
    command.arg(format!("host=127.0.0.1 port={port} user={POSTGRES_USER} sslmode=disable"));
    Ok(command)
}

/// Returns the command for a program of the installation whose `postgres` is on PATH.
fn tool(name: &str) -> Result<Command, BenchError> {
    let server = Peer::Postgres.find_program()?.canonicalize().context("finding postgres")?;
    let mut command = Command::new(server.with_file_name(name));
    if let Some(user) = other_user() {
        command.uid(user).gid(user);
    }
    Ok(command)
}

fn other_user() -> Option<u32> {
    rustix::process::geteuid().is_root().then_some(NOBODY)
}

/// Runs a command, and returns its standard output.
fn output(command: &mut Command) -> Result<String, BenchError> {
    let what = format!("running {}", Path::new(command.get_program()).display());
    let output = command.output().context(&what)?;
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr);
        return Err(BenchError::Usage(format!("{what}: {}", cause.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
