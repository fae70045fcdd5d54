//! The network-facing layer: node startup, client connections and the HTTP port.

mod autopilot;
pub(crate) mod connection;
pub(crate) mod health;
mod home;
pub(crate) mod http;
mod idle;
mod job;
mod listings;
pub mod maintenance;
pub mod node;
pub(crate) mod periodic;
mod render;
mod script_runner;
mod sentinel_events;
pub(crate) mod sequencer;
pub(crate) mod users;
