//! A few seeds of each scenario, and the command line.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod autopilot;
mod cli;
mod cores;
mod repair;
mod seeds;
mod smoke;
