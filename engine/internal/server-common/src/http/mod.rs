//! The HTTP port of a server on the engine: its connections, credentials and readiness probe.

pub mod access;
pub mod listener;
pub mod readiness;
