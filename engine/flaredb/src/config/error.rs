//! Configuration errors.

use std::path::PathBuf;

/// Why the configuration is invalid. The node was not started.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read configuration file {path}: {error}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        error: std::io::Error,
    },
    /// The file has a syntax error, an unknown or duplicate key, or a value of the wrong type.
    #[error("invalid configuration file {path}: {message}")]
    Toml {
        /// The file.
        path: PathBuf,
        /// The error and its location.
        message: String,
    },
    /// A required setting is missing.
    #[error(
        "required setting `{0}` is missing: set it in the --config file, in the environment or \
         with --{0}"
    )]
    Missing(&'static str),
    /// A normally optional setting is required in this situation.
    #[error("setting `{key}` is missing: {why}")]
    Needed {
        /// The setting.
        key: &'static str,
        /// The reason the default cannot be used.
        why: &'static str,
    },
    /// A `FLAREDB_` environment variable does not name a setting.
    #[error("unknown environment variable {0}; unset it, or see `flaredb start --help`")]
    UnknownVariable(String),
    /// The value of a `FLAREDB_` environment variable is not UTF-8.
    #[error("environment variable {0} is not UTF-8; correct it or unset it")]
    NotText(String),
    /// A value is invalid.
    #[error("invalid value `{value}` for `{key}`: {why}")]
    Value {
        /// The setting.
        key: &'static str,
        /// The rejected value.
        value: String,
        /// The requirement that it violates.
        why: &'static str,
    },
    /// The engine rejects these settings.
    #[error(transparent)]
    Engine(#[from] engine::StartError),
}
