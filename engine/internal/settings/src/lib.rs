//! The values in settings and the limits on memory, so that the libraries and the servers read them
//! alike. It is internal to them, and its API may change in any release.
//!
//! ```
//! use flaredb_settings::values::parse_size;
//!
//! assert_eq!(parse_size::<u64>("64MB"), Ok(64 << 20));
//! ```

#![forbid(unsafe_code)]

pub mod address;
mod cgroup;
pub mod memory;
pub mod ordinal;
pub mod text;
pub mod values;
