//! Differential tests of `raft-core` against the `raft` crate (raft-rs).
//!
//! This package has only tests, in `tests/system`. They are separate so that `raft-core` has
//! no dependency that its users do not need.
//!
//! - `single`: one replica of each, in equal states, gets equal inputs. The replies and resulting
//!   states must be equal.
//! - `changes`: equal configurations get equal changes.
//! - `cluster`: a cluster of each runs the same fault schedule. Both must keep Raft's invariants,
//!   and produce the same history while the same node leads both.
//!
//! Intentional differences are declared and explained in `divergence`, and counted. The tests fail
//! if one no longer occurs.
#![forbid(unsafe_code)]
