//! Error types, one per operation. None of these errors changes any state.

use std::fmt;

/// The group has no local replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownGroup;

/// A replica was not created. State is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CreateError {
    /// The group already has a local replica.
    Exists,
    /// The group was destroyed, or a later generation has a tombstone. The ID cannot be reused.
    Destroyed,
    /// An earlier local replica was destroyed. Its successor must start in a later term, so that
    /// their messages cannot be confused.
    TermBehind {
        /// The term in the tombstone.
        buried: raft_core::Term,
    },
    /// The replica failed to start from its configuration and storage.
    Boot(raft_core::BootError),
}

/// A message was rejected. State is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepError {
    /// The group has no local replica.
    UnknownGroup,
    /// The replica rejected the request.
    Refused(raft_core::StepError),
}

/// A proposal was rejected. It will never be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// The group has no local replica.
    UnknownGroup,
    /// The replica rejected the request.
    Refused(raft_core::ProposeError),
}

/// A read was rejected. State is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The group has no local replica.
    UnknownGroup,
    /// The replica rejected the request.
    Refused(raft_core::ReadError),
}

/// A membership change was rejected. State is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfChangeError {
    /// The group has no local replica.
    UnknownGroup,
    /// The replica rejected the request.
    Refused(raft_core::ConfChangeError),
}

/// A leadership transfer was rejected. State is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// The group has no local replica.
    UnknownGroup,
    /// The replica rejected the request.
    Refused(raft_core::TransferError),
}

/// Why an input did not reach a replica. State is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InputError {
    /// The group has no local replica.
    Unknown,
    /// The host has stopped the replica.
    Stopped,
}

const UNKNOWN: &str = "the group has no replica on this node";

impl fmt::Display for UnknownGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(UNKNOWN)
    }
}

impl fmt::Display for CreateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exists => f.write_str("the group already has a replica on this node"),
            Self::Destroyed => f.write_str("the group was destroyed"),
            Self::TermBehind { buried } => write!(
                f,
                "the previous local replica was destroyed in term {buried}; a new replica must \
                 start in a later term"
            ),
            Self::Boot(error) => error.fmt(f),
        }
    }
}

macro_rules! refusals {
    ($($error:ident),*) => {$(
        impl fmt::Display for $error {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    Self::UnknownGroup => f.write_str(UNKNOWN),
                    Self::Refused(error) => error.fmt(f),
                }
            }
        }

        impl std::error::Error for $error {}

        impl From<InputError> for $error {
            fn from(why: InputError) -> Self {
                match why {
                    InputError::Unknown => Self::UnknownGroup,
                    InputError::Stopped => Self::Refused(raft_core::$error::Stopped),
                }
            }
        }
    )*};
}

refusals!(StepError, ProposeError, ReadError, ConfChangeError, TransferError);

impl std::error::Error for UnknownGroup {}
impl std::error::Error for CreateError {}
