//! The harness of the tests that run `flaredb` processes.

#![allow(dead_code, reason = "each test program uses its part")]

pub(crate) mod background;
pub(crate) mod chaos;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod files;
pub(crate) mod http;
pub(crate) mod import;
pub(crate) mod monitored;
pub(crate) mod node;
pub(crate) mod released;
pub(crate) mod repair;
pub(crate) mod sentinel;
pub(crate) mod site;
pub(crate) mod tools;
pub(crate) mod transactions;
