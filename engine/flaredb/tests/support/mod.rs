//! The harness of the tests that run `flaredb` processes.

#![allow(dead_code, reason = "each test program uses its part")]

pub(crate) mod background;
pub(crate) mod chaos;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod files;
pub(crate) mod node;
pub(crate) mod released;
pub(crate) mod tools;
