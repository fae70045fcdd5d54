//! Code that FlareDB, ChainFire and `ranges-server` share, so that they treat their settings and
//! their host alike. It is internal to them, and its API may change in any release.
//!
//! ```
//! assert_eq!(server_common::log::LogFilter::parse("Warning").directives(), "warn");
//! ```

#![deny(unsafe_code)]

pub use flaredb_settings::{address, ordinal, text, values};

pub mod atomic_file;
pub mod backup_names;
pub mod backup_pace;
pub mod browsers;
#[cfg(feature = "engine")]
pub mod certs;
pub mod cluster_name;
pub mod config_file;
pub mod connections;
pub mod data_dir;
pub mod files;
#[cfg(feature = "engine")]
pub mod http;
pub mod http_client;
pub mod kubernetes;
pub mod log;
mod output;
pub mod password;
pub mod ports;
#[cfg(feature = "mimalloc")]
pub mod reclaim;
pub mod secret;
#[cfg(feature = "engine")]
pub mod signals;
pub mod systemd;
pub mod threads;
