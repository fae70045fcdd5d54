//! Short runs of each scenario, and the detection of some planted bugs.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod autopilot;
mod cores;
mod on_disk;
mod repair;
mod seeds;
mod smoke;
mod stalls;
