//! The service `Auth`: there are no users, which clients learn in etcd's words. Those that come
//! with a name and a password go on without.

use std::sync::Arc;

use tonic::Code;

use super::Shared;
use super::status::GrpcError;
use crate::api::{AuthRequest, AuthResponse};

pub(super) async fn authenticate(
    _: Arc<Shared>,
    _: AuthRequest,
) -> Result<AuthResponse, GrpcError> {
    let text = "etcdserver: authentication is not enabled";
    Err(GrpcError::new(Code::FailedPrecondition, text))
}

/// Whether there are users, or which, or that there are to be none any more.
pub(super) async fn disabled(
    shared: Arc<Shared>,
    _: AuthRequest,
) -> Result<AuthResponse, GrpcError> {
    let revision = shared.node.local(|machine| machine.store.revision()).await?;
    Ok(AuthResponse { header: shared.header_at(revision) })
}
