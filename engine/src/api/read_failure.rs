//! The error with which an on-disk state machine asks for another attempt.

use std::error::Error;

/// Failures travel as text, because a panic or a whole batch of groups may share one.
const PREFIX: &str = "cannot read its state";

/// The error of a [`DiskStore`](crate::DiskStore) or a
/// [`DiskStateMachine`](crate::DiskStateMachine) that could not read its database.
///
/// Any other error of `open`, `apply` or `commit_applied` stops the replica. After this one, the
/// replica keeps voting and logging entries, and gives up its leadership. The engine opens the
/// state machine again, with pauses of 1 to 8 election timeouts, and repeats the entries after its
/// applied index. So return it only if the stored state is still that of the stored index.
#[derive(Debug, thiserror::Error)]
#[error("{PREFIX}: {0}")]
pub struct ReadFailure(Box<dyn Error + Send + Sync>);

impl ReadFailure {
    /// Wraps the error of the database.
    pub fn new(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(cause.into())
    }
}

/// Whether the text of an error is that of a [`ReadFailure`].
pub(crate) fn is_read_failure(cause: &str) -> bool {
    cause.starts_with(PREFIX)
}
