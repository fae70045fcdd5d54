//! Enables authentication with the password in `root_password_file`.
//!
//! Every member that has the setting tries at its start. Its changes are anonymous, so the store
//! rejects them once any member has succeeded.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::grpc::{BCRYPT_COST, PASSWORD_BYTES_MAX};
use crate::machine::Machine;
use crate::node::{RaftNode, ReadError, StartError};
use crate::store::auth::{AuthChange, Caller, ROOT, UserPassword, UserRole};

/// A shorter password could be guessed over the network.
const PASSWORD_BYTES_MIN: usize = 16;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Reads the password, and checks its length.
pub(crate) fn read_password(path: &Path) -> Result<String, StartError> {
    let invalid = |cause| StartError::RootPassword { path: path.to_owned(), cause };
    let password = server_common::password::read(path).map_err(invalid)?;
    let bytes = password.len();
    if !(PASSWORD_BYTES_MIN..=PASSWORD_BYTES_MAX).contains(&bytes) {
        return Err(invalid(format!(
            "the password has {bytes} bytes, and needs {PASSWORD_BYTES_MIN} to \
             {PASSWORD_BYTES_MAX}; create one with `chainfire generate secret FILE`"
        )));
    }
    Ok(password)
}

/// Runs until authentication is enabled, and then clears `is_enabling`.
pub(crate) async fn enable_auth(
    node: RaftNode<Machine>,
    password: String,
    is_enabling: Arc<AtomicBool>,
) {
    loop {
        match node.read(|machine| machine.store.auth().is_enabled()).await {
            Ok(true) => return is_enabling.store(false, Ordering::Relaxed),
            Ok(false) => {
                if let Err(error) = replace_root(&node, password.clone()).await {
                    tracing::warn!(%error, "failed to enable authentication; retrying");
                }
            }
            Err(ReadError::NotConfirmed) => {}
            Err(_) => return,
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Creates `root` anew, because anyone may have chosen the password of an existing one.
async fn replace_root(
    node: &RaftNode<Machine>,
    password: String,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let hash = tokio::task::spawn_blocking(|| bcrypt::hash(password, BCRYPT_COST)).await?;
    let hash = hash.map_err(|error| error.to_string())?;
    let propose = |change| node.propose(Caller::Anonymous.change_entry(change));
    for change in [
        AuthChange::DeleteUser(ROOT.into()),
        AuthChange::AddUser(UserPassword { user: ROOT.into(), hash, options: None }),
        AuthChange::GrantRole(UserRole { user: ROOT.into(), role: ROOT.into() }),
    ] {
        // The store rejects a step that is not needed, or that another member has overtaken.
        let _ = propose(change).await?;
    }
    if propose(AuthChange::Enable(true)).await?.is_ok() {
        tracing::warn!("enabled authentication; root has the password in `root_password_file`");
        let others = node.local(|machine| {
            let users = machine.store.auth().users().iter();
            let roots = users.filter(|(name, user)| {
                *name != ROOT && user.roles().iter().any(|role| role == ROOT)
            });
            Vec::from_iter(roots.map(|(name, _)| name.clone()))
        });
        let users = others.await?;
        if !users.is_empty() {
            tracing::warn!(
                ?users,
                "these users also have the role root; delete those that you do not know"
            );
        }
    }
    Ok(())
}
