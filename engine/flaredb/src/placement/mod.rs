//! Placement decisions without I/O, shared by `flaredb admin` and the autopilot.
//!
//! [`goals`] computes target placements, [`plan`] the next step for one group, and [`conductor`]
//! schedules steps across groups.

pub mod conductor;
pub mod goals;
pub mod plan;
pub(crate) mod split;
