//! Short runs of each scenario, and the detection of planted bugs.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod autopilot;
mod cores;
mod on_disk;
mod plants;
mod repair;
mod seeds;
mod smoke;
mod stalls;
