//! The `Auth` service. Authentication is always disabled, and etcd's error for that lets clients
//! with credentials continue without them.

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

/// Serves `AuthStatus`, `AuthDisable`, `UserList` and `RoleList` with an empty response.
pub(super) async fn disabled(
    shared: Arc<Shared>,
    _: AuthRequest,
) -> Result<AuthResponse, GrpcError> {
    let revision = shared.node.local(|machine| machine.store.revision()).await?;
    Ok(AuthResponse { header: shared.header_at(revision) })
}
