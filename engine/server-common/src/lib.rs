//! Code that the FlareDB and ChainFire servers share, so that they treat their settings and their
//! host alike. It is internal to them, and its API may change in any release.
//!
//! ```
//! use server_common::values::parse_size;
//!
//! assert_eq!(parse_size::<u64>("64MB"), Ok(64 << 20));
//! ```

#![deny(unsafe_code)]

pub mod address;
pub mod atomic_file;
pub mod cgroup;
pub mod cluster_name;
pub mod config_file;
pub mod connections;
pub mod data_dir;
pub mod files;
pub mod kubernetes;
pub mod log;
pub mod memory;
pub mod ordinal;
mod output;
pub mod password;
pub mod ports;
pub mod reclaim;
pub mod systemd;
pub mod values;
