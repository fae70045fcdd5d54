//! Snapshot files and the worker thread that reads and writes them.

pub(crate) mod dir;
mod outgoing;
mod pace;
mod queue;
pub(crate) mod restore;
pub(crate) mod worker;
mod writeback;
