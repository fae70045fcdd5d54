//! `start` and `dev`, which run nodes until a signal stops them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, SystemTime};

use bytes::BytesMut;
use clap::{Args, value_parser};
use engine::{NodeId, TlsFiles, expiry_warning};
use ranges::{Config, Service};
use server_common::log::log_to_stderr;
use server_common::signals::stop_flag;
use server_common::{data_dir, print_line, systemd};

use crate::Result;
use crate::server::{Parts, Server};
use crate::settings::{Choice, InvalidSettings, PORT_OFFSET, Settings};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const DEV_NODES: u16 = 3;
/// `dev` has its first port for remote clients here.
pub(super) const DEV_PORT: u16 = 7700;

#[derive(Debug, Args)]
pub(crate) struct StartOptions {
    /// Configuration file, the same for all nodes; `generate config` prints one
    #[arg(long, env = "RANGES_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// ID of this node [default: the setting `node`]
    #[arg(long, env = "RANGES_NODE", value_name = "ID")]
    node: Option<u64>,
    /// Failure domain of this node [default: the setting `zone`]
    #[arg(long, env = "RANGES_ZONE")]
    zone: Option<String>,
    /// Start without replicas, and wait for `admin add-node`
    #[arg(long)]
    join: bool,
    /// Check the configuration and the files that it names, and exit
    #[arg(long)]
    check: bool,
    /// Log level, or a list of MODULE=LEVEL
    #[arg(long, env = "RUST_LOG", default_value = "info", value_name = "FILTER")]
    log: String,
    /// Log in JSON
    #[arg(long, env = "RANGES_LOG_JSON")]
    log_json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DevOptions {
    /// Directory for the data [default: a temporary one, which is deleted at the end]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// First port for Rust clients. Those for peers are 100 higher, and those for HTTP 200
    #[arg(long, default_value_t = DEV_PORT, value_parser = value_parser!(u16).range(1..=65_000))]
    port: u16,
    /// Log level, or a list of MODULE=LEVEL
    #[arg(long, env = "RUST_LOG", default_value = "warn", value_name = "FILTER")]
    log: String,
}

pub(super) fn start<S: Service>(parts: &Parts<S>, options: StartOptions) -> Result {
    log_to_stderr(&options.log, options.log_json);
    let mut settings = Settings::read(&options.config, Choice::Own(options.node))?;
    let config = &mut settings.config;
    config.join |= options.join;
    // A variable that refers to a missing label is empty.
    config.zone = options.zone.filter(|zone| !zone.is_empty()).or(config.zone.take());
    config.validate().map_err(|error| InvalidSettings(error.to_string()))?;
    let node = config.node;
    for warning in settings
        .check_ports(&parts.name)?
        .into_iter()
        .chain(data_dir::warning(&settings.config.data))
    {
        tracing::warn!("{warning}");
    }
    if options.check {
        settings.read_tokens(&parts.name)?;
        for warning in check_files(&settings).map_err(InvalidSettings)? {
            tracing::warn!("{warning}");
        }
        print_line!("the configuration of node {node} is valid");
        return Ok(());
    }
    let stop = stop_flag(&parts.name);
    let server = Server::start(parts, &settings)?;
    print_line!("node {node} is up: {}", server.describe());
    if let Err(error) = systemd::notify_ready() {
        tracing::warn!(%error, "failed to notify systemd of the start");
    }
    serve_until(&stop, vec![server])
}

/// Checks the secret and the certificates. Returns a warning for each that expires soon.
fn check_files(settings: &Settings) -> Result<Vec<String>, String> {
    settings.config.read_cluster_secret().map_err(|error| error.to_string())?;
    let mut warnings = Vec::new();
    if let Some(ranges::Tls { cert, key, ca, domain, .. }) = settings.config.tls.clone() {
        let (files, node) = (TlsFiles { cert, key, ca, domain }, NodeId(settings.config.node));
        let expiry = shake_hands(&files, node).map_err(|error| format!("[tls]: {error}"))?;
        warnings.extend(expiry.and_then(|at| expiry_warning("peer", at)));
    }
    if let Some(files) = settings.client_tls() {
        let tls = files.load().map_err(|error| format!("[client_tls]: {error}"))?;
        warnings.extend(tls.expires_at().and_then(|at| expiry_warning("client", at)));
    }
    Ok(warnings)
}

/// Connects to the node in memory, as a peer with the same CA would. Returns the expiry.
fn shake_hands(files: &TlsFiles, node: NodeId) -> Result<Option<SystemTime>> {
    let tls = files.load()?;
    let (mut sender, mut receiver) = (tls.dial(node)?, tls.accept()?);
    while sender.wants_seal() {
        let mut records = Vec::new();
        sender.seal(&[], &mut records)?;
        receiver.open(&records, &mut BytesMut::new())?;
        (sender, receiver) = (receiver, sender);
    }
    Ok(tls.expires_at())
}

pub(super) fn dev<S: Service>(parts: &Parts<S>, options: &DevOptions) -> Result {
    log_to_stderr(&options.log, false);
    let stop = stop_flag(&parts.name);
    let temporary;
    let data = match &options.data {
        Some(data) => data,
        None => {
            // `/tmp` is often in memory, where the WAL cannot bypass the page cache.
            temporary = tempfile::tempdir_in("/var/tmp").or_else(|_| tempfile::tempdir())?;
            temporary.path()
        }
    };
    let peer =
        |node| SocketAddr::from((Ipv4Addr::LOCALHOST, options.port + PORT_OFFSET + node - 1));
    let mut servers = Vec::new();
    for node in 1..=DEV_NODES {
        let nodes = (1..=DEV_NODES).map(|node| (node.into(), peer(node)));
        let mut config = Config::new(node.into(), data.join(format!("node-{node}")), nodes);
        (config.cluster, config.cores, config.cache_bytes) = ("dev".to_owned(), 1, 64 << 20);
        let mut settings = Settings::new(config);
        (settings.server.client_connections_max, settings.server.http_connections_max) =
            (1000, 1000);
        let server = Server::start(parts, &settings)?;
        print_line!("node {node} is up: {}", server.describe());
        servers.push(server);
    }
    let http = options.port + 2 * PORT_OFFSET;
    print_line!(
        "the status page is http://127.0.0.1:{http}/, and the data is in {}",
        data.display()
    );
    serve_until(&stop, servers)
}

fn serve_until<S: Service>(stop: &AtomicBool, servers: Vec<Server<S>>) -> Result {
    while !stop.load(Relaxed) {
        if !servers.iter().all(Server::is_running) {
            return Err("a core has failed; see the log above".into());
        }
        thread::sleep(POLL_INTERVAL);
    }
    drop(servers);
    print_line!("stopped");
    Ok(())
}
