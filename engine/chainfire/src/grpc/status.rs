//! Maps errors to the gRPC codes and messages that etcd clients match on.

use tonic::{Code, Status};

use crate::node::{ChangeError, ChangeRefusal, ReadError, TransferError, WriteError};
use crate::store::auth::AuthError;
use crate::store::{Rejection, StoreError};

/// A gRPC status code and message.
#[derive(Debug)]
pub(crate) struct GrpcError(pub(crate) Code, pub(crate) String);

impl GrpcError {
    pub(crate) fn new(code: Code, text: &str) -> Self {
        Self(code, text.to_owned())
    }

    pub(crate) fn unknown(text: &str) -> Self {
        Self::new(Code::Unknown, text)
    }
}

/// The error for a request that is too large to be read. Like etcd's, it states the limit of a
/// write, 2 MiB.
pub(super) fn too_large(bytes: usize) -> Status {
    let text = format!("grpc: received message larger than max ({bytes} vs. {})", 2 << 20);
    Status::resource_exhausted(text)
}

impl From<GrpcError> for Status {
    fn from(GrpcError(code, text): GrpcError) -> Self {
        Self::new(code, text)
    }
}

impl From<StoreError> for GrpcError {
    fn from(error: StoreError) -> Self {
        let code = match error {
            StoreError::EmptyKey
            | StoreError::KeyNotFound
            | StoreError::ValueProvided
            | StoreError::LeaseProvided
            | StoreError::DuplicateKey
            | StoreError::TooManyOps => Code::InvalidArgument,
            StoreError::Compacted | StoreError::FutureRevision | StoreError::LeaseTtlTooLarge => {
                Code::OutOfRange
            }
            StoreError::LeaseNotFound | StoreError::MemberNotFound => Code::NotFound,
            StoreError::LeaseExists => Code::FailedPrecondition,
            StoreError::TooLong => Code::ResourceExhausted,
            StoreError::Unknown => Code::Unimplemented,
        };
        Self(code, error.to_string())
    }
}

impl From<AuthError> for GrpcError {
    fn from(error: AuthError) -> Self {
        let code = match error {
            AuthError::InvalidToken => Code::Unauthenticated,
            AuthError::Denied | AuthError::LocalOnly => Code::PermissionDenied,
            AuthError::NoPassword => Code::Unknown,
            AuthError::Failed
            | AuthError::UserEmpty
            | AuthError::RoleEmpty
            | AuthError::NoPermission
            | AuthError::Invalid => Code::InvalidArgument,
            AuthError::NotEnabled
            | AuthError::NoRootUser
            | AuthError::NoRootRole
            | AuthError::UserExists
            | AuthError::UserNotFound
            | AuthError::RoleExists
            | AuthError::RoleNotFound
            | AuthError::RoleNotGranted
            | AuthError::NotGranted => Code::FailedPrecondition,
        };
        Self(code, error.to_string())
    }
}

impl From<Rejection> for GrpcError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Store(error) => error.into(),
            Rejection::Auth(error) => error.into(),
        }
    }
}

impl From<WriteError> for GrpcError {
    fn from(error: WriteError) -> Self {
        // Clients do not automatically retry a write that may have been applied.
        match error {
            WriteError::NotTaken => Self::new(Code::Unavailable, "etcdserver: no leader"),
            WriteError::Overloaded => {
                Self::new(Code::ResourceExhausted, "etcdserver: too many requests")
            }
            WriteError::TooLarge => {
                Self::new(Code::InvalidArgument, "etcdserver: request is too large")
            }
            WriteError::Stopped => Self::new(Code::Unavailable, "etcdserver: server stopped"),
            WriteError::Uncertain => Self::new(Code::Unavailable, "etcdserver: request timed out"),
        }
    }
}

/// Converts the error of a write. A leader that has not taken it in time was overloaded.
pub(super) fn write_failure(error: WriteError, has_leader: bool) -> GrpcError {
    match error {
        WriteError::NotTaken if has_leader => WriteError::Overloaded.into(),
        _ => error.into(),
    }
}

impl From<ReadError> for GrpcError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotConfirmed => Self::new(Code::Unavailable, "etcdserver: no leader"),
            ReadError::Stopped => Self::new(Code::Unavailable, "etcdserver: server stopped"),
            ReadError::Panicked => Self(Code::Internal, error.to_string()),
        }
    }
}

/// Converts the error of a linearizable read, which can also time out behind a busy leader.
pub(super) fn read_failure(error: ReadError, has_leader: bool) -> GrpcError {
    if error == ReadError::NotConfirmed && has_leader {
        GrpcError::new(Code::Unavailable, "etcdserver: request timed out")
    } else {
        error.into()
    }
}

/// Converts the error of a membership change.
pub(super) fn change_failure(error: ChangeError, has_leader: bool) -> GrpcError {
    let text = match error {
        ChangeError::Failed(error) => return write_failure(error, has_leader),
        ChangeError::Refused(ChangeRefusal::NotAMember) => {
            return GrpcError::new(Code::NotFound, "etcdserver: member not found");
        }
        ChangeError::Refused(ChangeRefusal::Behind) => {
            "etcdserver: can only promote a learner member which is in sync with leader"
        }
        ChangeError::Refused(ChangeRefusal::Unchanged) => {
            "etcdserver: can only promote a learner member"
        }
        ChangeError::Refused(ChangeRefusal::LastVoter | ChangeRefusal::TooMany) => {
            "etcdserver: re-configuration failed due to not enough started members"
        }
    };
    GrpcError::new(Code::FailedPrecondition, text)
}

impl From<TransferError> for GrpcError {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::NotLeader => {
                Self::new(Code::FailedPrecondition, "etcdserver: not leader")
            }
            TransferError::NotAVoter(_) => {
                Self::new(Code::FailedPrecondition, "etcdserver: bad leader transferee")
            }
            TransferError::Aborted(_) => Self::new(
                Code::Unavailable,
                "etcdserver: request timed out, waiting for the leader transfer took too long",
            ),
            TransferError::Stopped => Self::new(Code::Unavailable, "etcdserver: server stopped"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_reports_no_leader_only_if_there_is_none() {
        let write = |has_leader| write_failure(WriteError::NotTaken, has_leader).1;
        let read = |has_leader| read_failure(ReadError::NotConfirmed, has_leader).1;
        let change = |has_leader| change_failure(WriteError::NotTaken.into(), has_leader).1;
        assert_eq!([write(false), read(false), change(false)], ["etcdserver: no leader"; 3]);
        assert_eq!([write(true), change(true)], ["etcdserver: too many requests"; 2]);
        assert_eq!(read(true), "etcdserver: request timed out");
        assert_eq!(write_failure(WriteError::Uncertain, true).1, "etcdserver: request timed out");
    }
}
