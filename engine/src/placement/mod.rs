//! Plans changes of the members of groups.
//!
//! [`goals`] computes target placements, [`plan`] the next step for one group, and [`conductor`]
//! schedules steps across groups, all without I/O. [`reach_from`] and [`drain`] execute them. Most
//! embedders need only [`ClusterAdmin`](crate::ClusterAdmin).

pub mod conductor;
pub mod goals;
mod joins;
pub mod plan;
mod run;

pub(crate) use run::POLL_INTERVAL;
pub use run::{Executor, Unfinished, drain, reach, reach_from};
