//! The path of a write on its leader, up to its entry in the log. `apply` then replies to it.
//!
//! - `proposals`: admits a request and proposes its command.
//! - `evaluation`: lets the state machine compute the command from its current state.
//! - `staging`: proposes a large command in parts.
//! - `versions`: refuses a command that a member cannot apply.
//! - `outcomes`: finds the caller of an entry, or fails it if the entry was lost.
//! - `stalls`: fails the requests of a group that commits nothing.

pub(super) mod evaluation;
pub(super) mod outcomes;
mod proposals;
pub(super) mod staging;
pub(super) mod stalls;
mod versions;
