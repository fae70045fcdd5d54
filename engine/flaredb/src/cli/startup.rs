//! Prepares the process for a node: warnings about settings, and files and memory.

use engine::{StartError, TlsError};
use server_common::address::is_unresolved;
use server_common::http::listener::connections_max;
use server_common::log::LogFilter;
use server_common::reclaim::Reclaimer;
use server_common::{cluster_name, data_dir, files, password, systemd};

use crate::config::{Config, ConfigError};
use crate::server::node::Node;

/// Open files of a node beside those of its cores: standard streams, listeners, TLS files.
const NODE_FILES: usize = 32;
/// Open files of a core beside its peer connections: rings, eventfds, WAL segments, snapshots.
const CORE_FILES: usize = 48;

/// Prints the warnings about `config` that a start would log, and those about placeholders.
pub(super) fn print_warnings(config: &Config) {
    let (filter, data) = (LogFilter::parse(&config.values.log), data_dir::warning(&config.data));
    let mut ports = config.certificate_warnings();
    ports.extend(config.peer_listen_addr().and_then(|addr| config.peer_port_warning(addr)));
    let mut placeholders = Vec::from_iter(cluster_name::warning(&config.cluster, &config.data));
    placeholders.extend(config.password_warnings(password::warning));
    for warning in filter.warnings().iter().chain(&data).chain(&ports).chain(&placeholders) {
        eprintln!("flaredb: warning: {warning}");
    }
}

/// Returns the exit code of a start without valid settings. A name or a file may appear later.
pub(super) fn config_exit_code(error: &ConfigError) -> u8 {
    let is_unreadable = matches!(
        error,
        ConfigError::Read { .. }
            | ConfigError::Value {
                key: "password_file" | "http_password_file" | "cluster_secret_file",
                ..
            }
    );
    if is_unresolved(error) || is_unreadable && systemd::is_managed() { 1 } else { 2 }
}

/// Returns the exit code of a failed start. systemd retries unless the settings are at fault.
pub(super) fn exit_code(error: &StartError) -> u8 {
    match error {
        // Another service may not have written it yet.
        StartError::Tls(TlsError::File { .. }) => 1,
        StartError::Config(_)
        | StartError::Foreign { .. }
        | StartError::Shards { .. }
        | StartError::KeyGroups { .. }
        | StartError::OpenPeerPort(_)
        | StartError::Tls(_)
        | StartError::Memlock { .. } => systemd::config_error_code(),
        _ => 1,
    }
}

/// Raises the open file limit, and lowers the client limit of `config` until it leaves files for
/// the WAL, snapshots and peers. The process runs `nodes_in_process` such nodes.
pub(super) fn fit_file_limit(config: &mut Config, nodes_in_process: usize) {
    files::raise_limit();
    // A reconnecting peer may briefly have two connections.
    let per_core = CORE_FILES + 2 * config.nodes.len();
    let http = config.values.http.map_or(0, |_| connections_max());
    let reserve = NODE_FILES + http + config.cores * per_core;
    let fitting = files::client_limit(files::limit() / nodes_in_process, reserve);
    let configured = config.values.limits.limits().connections;
    if fitting < configured {
        tracing::warn!(
            open_files = files::limit(),
            "connections_max is reduced from {configured} to {fitting} to keep files for the WAL; \
             raise the hard open file limit (ulimit -Hn, or LimitNOFILE= in the systemd unit)"
        );
        config.values.limits.connections_max = Some(fitting);
    }
}

/// Starts returning the freed memory of the process, which runs these nodes, to the system.
pub(super) fn reclaim_memory<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Option<Reclaimer> {
    let (clients, servers): (Vec<_>, Vec<_>) = nodes.into_iter().map(Node::handles).unzip();
    let data_bytes = move || servers.iter().map(|server| server.data_bytes()).sum();
    // A shard that was left out takes part in the next pass.
    let defragment = move || clients.iter().for_each(|client| _ = client.defragment());
    Reclaimer::start(data_bytes, defragment)
}
