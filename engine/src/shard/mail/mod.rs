//! The commands that a leader submits without a caller.

pub(super) mod deadlines;
pub(super) mod outbox;
