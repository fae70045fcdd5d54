//! The steady-state tests with `SyncMethod::Flush`. A separate binary, because they measure the
//! whole process.

#[path = "steady.rs"]
mod steady;
