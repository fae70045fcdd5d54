//! The service `Auth`: there are no users, which clients learn in etcd's words. Those that come
//! with a name and a password go on without.

use std::sync::Arc;

use tonic::Code;

use super::Shared;
use super::status::Refused;
use crate::api::{AuthRequest, AuthResponse};

pub(super) async fn authenticate(_: Arc<Shared>, _: AuthRequest) -> Result<AuthResponse, Refused> {
    let text = "etcdserver: authentication is not enabled";
    Err(Refused::new(Code::FailedPrecondition, text))
}

/// Whether there are users, or which, or that there are to be none any more.
pub(super) async fn nobody(door: Arc<Shared>, _: AuthRequest) -> Result<AuthResponse, Refused> {
    let revision = door.node.local(|machine| machine.store.revision()).await?;
    Ok(AuthResponse { header: door.header_at(revision) })
}
