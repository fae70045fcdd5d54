//! Server settings beyond [`Config`], read from the same file.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use server_common::address::{NodeAddresses, optional_listen};
use toml::Spanned;
use toml::de::{DeTable, Deserializer, Error};
use wal::scrub::ScrubConfig;

use crate::config::{Config, ConfigError};
use crate::node::{NodeOptions, OnLogDamage};

/// The keys of [`ServerOptions`].
const KEYS: [&str; 7] = [
    "listen_peer",
    "listen_client",
    "on_log_damage",
    "auto_compaction_seconds",
    "auto_compaction_revisions",
    "scrub_bytes_per_second",
    "scrub_interval_seconds",
];

/// Optional settings for [`Server::start_with`](crate::Server::start_with).
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServerOptions {
    /// The response to corruption found at startup. Default: [`OnLogDamage::Fail`].
    pub on_log_damage: OnLogDamage,
    /// Compacts history that is older than this many seconds. Default: off.
    pub auto_compaction_seconds: Option<NonZeroU64>,
    /// Compacts all but this many revisions. If both limits are set, history that either one covers
    /// is retained. Default: off.
    pub auto_compaction_revisions: Option<NonZeroU64>,
    /// Read rate of the scrub of the WAL and snapshots; 0 disables it. Default: 8 MiB.
    pub scrub_bytes_per_second: Option<u64>,
    /// Pause before each scrub pass. Default: six hours.
    pub scrub_interval_seconds: Option<NonZeroU64>,
    /// The address to bind for peers instead of this node's `peer`, which is then only advertised.
    #[serde(deserialize_with = "optional_listen")]
    pub listen_peer: Option<SocketAddr>,
    /// The address to bind for clients instead of this node's `client`, likewise.
    #[serde(deserialize_with = "optional_listen")]
    pub listen_client: Option<SocketAddr>,
    /// The `[[nodes]]` entries with their host names.
    pub(crate) nodes: Vec<NodeAddresses>,
}

impl ServerOptions {
    /// Reads the options from a configuration file, which [`Config::read`] also accepts.
    ///
    /// # Errors
    /// [`ConfigError`] if the file cannot be read or parsed.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let wrong = |error| ConfigError::Toml { path: path.to_owned(), error: Box::new(error) };
        let text = std::fs::read_to_string(path)
            .map_err(|error| ConfigError::Read { path: path.to_owned(), error })?;
        toml::from_str(&text).map_err(wrong)
    }

    pub(crate) fn node(&self) -> NodeOptions {
        let default = ScrubConfig::default();
        let interval =
            self.scrub_interval_seconds.map(|seconds| Duration::from_secs(seconds.get()));
        let rate = self.scrub_bytes_per_second.unwrap_or(default.bytes_per_second);
        let scrub = ScrubConfig::new(rate, interval.unwrap_or(default.interval));
        NodeOptions { on_log_damage: self.on_log_damage, scrub, ..NodeOptions::default() }
    }
}

/// Parses a configuration file. The keys of [`ServerOptions`] are validated and left out.
pub(crate) fn parse_config(text: &str) -> Result<Config, Error> {
    toml::from_str::<ServerOptions>(text)?;
    let table = DeTable::parse(text)?;
    let span = table.span();
    let is_option = |key: &str| KEYS.contains(&key);
    let rest = table.into_inner().into_iter().filter(|(key, _)| !is_option(key.get_ref()));
    Config::deserialize(Deserializer::from(Spanned::new(span, rest.collect()))).map_err(
        |mut error| {
            error.set_input(Some(text));
            error
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_repairs_and_invalid_options_are_located() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("node.example.toml");
        assert_eq!(ServerOptions::read(&path).unwrap().on_log_damage, OnLogDamage::Repair);
        for line in ["on_log_damage = 'drop'", "auto_compaction_seconds = 0", "unknown = 1"] {
            let text = format!("cluster = 'a'\n{line}\ndata = 'b'\nnodes = []");
            let error = parse_config(&text).unwrap_err().to_string();
            assert!(error.contains("line 2"), "{error}");
        }
    }
}
