//! Warns about etcd's environment variables, which ChainFire does not read.

/// Variable name prefixes, after `ETCD_`, and the corresponding settings. The first match applies.
const SETTINGS: [(&[&str], &str); 17] = [
    (&["NAME"], "`node` or --node"),
    (&["DATA_DIR", "WAL_DIR"], "`data` or --data"),
    (&["CONFIG_FILE"], "--config"),
    (&["INITIAL_CLUSTER_TOKEN"], "`cluster`"),
    (&["INITIAL_CLUSTER_STATE"], "`join`"),
    (&["INITIAL_CLUSTER", "DISCOVERY"], "[[nodes]]"),
    (&["LISTEN_PEER_URLS", "INITIAL_ADVERTISE_PEER_URLS"], "`peer` in [[nodes]]"),
    (&["LISTEN_CLIENT_URLS", "ADVERTISE_CLIENT_URLS"], "`client` in [[nodes]]"),
    (&["QUOTA_BACKEND_BYTES"], "`quota_bytes`"),
    (&["SNAPSHOT_COUNT"], "`snapshot_log_bytes`"),
    (&["AUTO_COMPACTION_"], "`auto_compaction_seconds` or `auto_compaction_revisions`"),
    (&["AUTH_TOKEN_TTL"], "`auth_token_seconds`"),
    (&["WATCH_PROGRESS_NOTIFY", "EXPERIMENTAL_WATCH_PROGRESS"], "`watch_progress_seconds`"),
    (&["LOG_LEVEL", "DEBUG"], "`log`"),
    (&["PEER_CERT", "PEER_KEY", "PEER_TRUSTED_CA", "PEER_CLIENT_CERT", "PEER_AUTO_TLS"], "[tls]"),
    (&["CERT_FILE", "KEY_FILE", "TRUSTED_CA", "CLIENT_CERT_AUTH", "AUTO_TLS"], "[client_tls]"),
    (&["FORCE_NEW_CLUSTER"], "`chainfire salvage` and `chainfire restore`"),
];

/// Logs a warning for each `ETCD_*` variable. Values are not logged, since they may be secret.
pub(crate) fn warn() {
    for (name, _) in std::env::vars_os() {
        if let Some(text) = name.to_str().and_then(warning) {
            tracing::warn!("{text}");
        }
    }
}

fn warning(name: &str) -> Option<String> {
    let rest = name.strip_prefix("ETCD_")?;
    // Kubernetes sets these for every service whose name starts with `etcd`.
    if rest.split('_').any(|word| word == "SERVICE" || word == "PORT") {
        return None;
    }
    let found = SETTINGS.iter().find(|(names, _)| names.iter().any(|name| rest.starts_with(name)));
    Some(match found {
        Some((_, setting)) => format!("{name} is ignored; use {setting}"),
        None => format!("{name} is ignored; ChainFire has no such setting"),
    })
}
