//! Server settings beyond [`Config`], read from the same file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use server_common::address::{NodeAddresses, optional_listen};
use server_common::config_file::{self, Place};
use server_common::values::{boolean, optional_duration, optional_number, optional_size};
use toml::Spanned;
use toml::de::{DeTable, Deserializer, Error};
use wal::scrub::ScrubConfig;

use crate::config::{Config, ConfigError};
use crate::node::{NodeOptions, OnWalCorruption, StartError};

/// The keys of [`Config`].
const CONFIG_KEYS: [&str; 12] = [
    "node",
    "cluster",
    "data",
    "nodes",
    "join",
    "quota_bytes",
    "snapshot_log_bytes",
    "log",
    "cluster_secret_file",
    "insecure_peers",
    "tls",
    "client_tls",
];
/// The keys of [`ServerOptions`].
const KEYS: [&str; 15] = [
    "node_from_hostname",
    "listen_peer",
    "listen_client",
    "on_wal_corruption",
    "auto_compaction_seconds",
    "auto_compaction_revisions",
    "scrub_bytes_per_second",
    "scrub_interval_seconds",
    "auth_token_seconds",
    "watch_progress_seconds",
    "root_password_file",
    "insecure_clients",
    "backup_dir",
    "backup_interval",
    "backup_keep",
];

/// Optional settings for [`Server::start_with`](crate::Server::start_with).
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServerOptions {
    /// The response to corruption found at startup. Default: [`OnWalCorruption::Fail`].
    pub on_wal_corruption: OnWalCorruption,
    /// Compacts history that is older than this many seconds. Default: off.
    #[serde(deserialize_with = "optional_number")]
    pub auto_compaction_seconds: Option<NonZeroU64>,
    /// Compacts all but this many revisions. If both limits are set, history that either one covers
    /// is retained. Default: off.
    #[serde(deserialize_with = "optional_number")]
    pub auto_compaction_revisions: Option<NonZeroU64>,
    /// Read rate of the scrub of the WAL and snapshots; 0 disables it. Default: 8 MiB.
    #[serde(deserialize_with = "optional_size")]
    pub scrub_bytes_per_second: Option<u64>,
    /// Pause before each scrub pass. Default: six hours.
    #[serde(deserialize_with = "optional_number")]
    pub scrub_interval_seconds: Option<NonZeroU64>,
    /// How long an unused authentication token stays valid. Default: five minutes.
    #[serde(deserialize_with = "optional_number")]
    pub auth_token_seconds: Option<NonZeroU32>,
    /// Interval between progress notifications, for watches that request them. Default: ten
    /// minutes.
    #[serde(deserialize_with = "optional_number")]
    pub watch_progress_seconds: Option<NonZeroU32>,
    /// A file with one line. If authentication is disabled when the server starts, it creates the
    /// user `root` with this password, and enables authentication. Default: none.
    pub root_password_file: Option<PathBuf>,
    /// Serves clients on other machines also without authentication or a client CA, so that anyone
    /// who reaches the port can read and change all data. Default: `false`.
    #[serde(deserialize_with = "boolean")]
    pub insecure_clients: bool,
    /// The directory in which this member saves scheduled backups. Default: no backups.
    pub backup_dir: Option<PathBuf>,
    /// Time between scheduled backups; at least a second. Default: one day.
    #[serde(deserialize_with = "optional_duration")]
    pub backup_interval: Option<Duration>,
    /// Number of scheduled backups that this member keeps. Default: 7.
    #[serde(deserialize_with = "optional_number")]
    pub backup_keep: Option<NonZeroUsize>,
    /// See [`NodeOptions::bootstrap_with_majority`]. It is no key of the file, where it would stay
    /// after the first start. Default: `false`.
    #[serde(skip)]
    pub bootstrap_with_majority: bool,
    /// The address to bind for peers instead of this node's `peer`, which is then only advertised.
    #[serde(deserialize_with = "optional_listen")]
    pub listen_peer: Option<SocketAddr>,
    /// The address to bind for clients instead of this node's `client`, likewise.
    #[serde(deserialize_with = "optional_listen")]
    pub listen_client: Option<SocketAddr>,
    /// Whether the command line takes the node ID from the ordinal of the host name.
    #[serde(deserialize_with = "boolean")]
    pub(crate) node_from_hostname: bool,
    /// The `[[nodes]]` entries with their host names.
    pub(crate) nodes: Vec<NodeAddresses>,
}

impl ServerOptions {
    /// Reads the options from a configuration file, which [`Config::read`] also accepts.
    ///
    /// # Errors
    /// [`ConfigError`] if the file cannot be read or parsed.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        read_file(path, |text| toml::from_str(text))
    }

    pub(crate) fn root_password(&self) -> Result<Option<String>, StartError> {
        self.root_password_file.as_deref().map(crate::root_user::read_password).transpose()
    }

    pub(crate) fn token_ttl(&self) -> Duration {
        Duration::from_secs(self.auth_token_seconds.map_or(300, NonZeroU32::get).into())
    }

    pub(crate) fn progress_interval(&self) -> Duration {
        Duration::from_secs(self.watch_progress_seconds.map_or(600, NonZeroU32::get).into())
    }

    pub(crate) fn node(&self) -> NodeOptions {
        let default = ScrubConfig::default();
        let interval =
            self.scrub_interval_seconds.map(|seconds| Duration::from_secs(seconds.get()));
        let rate = self.scrub_bytes_per_second.unwrap_or(default.bytes_per_second);
        let scrub = ScrubConfig::new(rate, interval.unwrap_or(default.interval));
        let Self { on_wal_corruption, bootstrap_with_majority, .. } = *self;
        NodeOptions { on_wal_corruption, scrub, bootstrap_with_majority, ..NodeOptions::default() }
    }
}

/// A top-level key. The error for any other lists the keys of both structs.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(try_from = "String")]
struct KnownKey;

impl TryFrom<String> for KnownKey {
    type Error = String;

    fn try_from(key: String) -> Result<Self, String> {
        let known = [&CONFIG_KEYS[..], &KEYS].concat();
        if known.contains(&key.as_str()) {
            return Ok(Self);
        }
        Err(format!("unknown field `{key}`, expected one of `{}`", known.join("`, `")))
    }
}

/// Reads a configuration file with `parse`, and names the cause of a common mistake.
pub(crate) fn read_file<T>(
    path: &Path,
    parse: fn(&str) -> Result<T, Error>,
) -> Result<T, ConfigError> {
    let text = config_file::read(path)
        .map_err(|error| ConfigError::Read { path: path.to_owned(), error })?;
    parse(&text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let cause = config_file::explain(&text, offset, error.message(), |name| {
            KnownKey::try_from(name.to_owned()).is_ok().then(|| Place::TopLevel(name.into()))
        });
        let error = Box::new(cause.map_or(error, <Error as serde::de::Error>::custom));
        ConfigError::Toml { path: path.to_owned(), error }
    })
}

/// Parses a configuration file. The keys of [`ServerOptions`] are validated and left out.
pub(crate) fn parse_config(text: &str) -> Result<Config, Error> {
    toml::from_str::<BTreeMap<KnownKey, IgnoredAny>>(text)?;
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
        assert_eq!(ServerOptions::read(&path).unwrap().on_wal_corruption, OnWalCorruption::Repair);
        for line in ["on_wal_corruption = 'drop'", "auto_compaction_seconds = 0", "unknown = 1"] {
            let text = format!("cluster = 'a'\n{line}\ndata = 'b'\nnodes = []");
            let error = parse_config(&text).unwrap_err().to_string();
            assert!(error.contains("line 2"), "{error}");
        }
    }

    #[test]
    fn values_take_units_and_quotes_and_an_unknown_key_lists_all_others() {
        let text = "scrub_bytes_per_second = '2MB'\nauto_compaction_revisions = '5'";
        let options: ServerOptions = toml::from_str(text).unwrap();
        assert_eq!(options.scrub_bytes_per_second, Some(2 << 20));
        assert_eq!(options.auto_compaction_revisions, NonZeroU64::new(5));

        let error = parse_config("unknown = 1").unwrap_err();
        let of_config = toml::from_str::<Config>("unknown = 1").unwrap_err();
        assert_eq!(error.message(), format!("{}, `{}`", of_config.message(), KEYS.join("`, `")));
    }

    #[test]
    fn a_mistake_in_the_file_is_named_by_its_cause() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, cause) in [
            ("node\u{a0}= 1", "line 1: column 5 has a no-break space"),
            ("[[nodes]]\nquota_bytes = 4", "line 2: `quota_bytes` is misplaced"),
            ("quota-bytes = 4", "line 1: `quota-bytes` must be written `quota_bytes`"),
        ] {
            std::fs::write(&file, text).unwrap();
            let error = Config::read(file.path()).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
