//! The payload of a log entry: a bare [`Command`], or a request on behalf of a caller.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use raft_core::Index;

use super::auth::{AuthChange, AuthError, Caller, Identity};
use super::command::What;
use super::{Command, Reply, Store, StoreError};

/// A superset of [`Command`]. A release without authentication finds no operation in a request,
/// and stops instead of applying it unchecked.
#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(oneof = "What", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10")]
    what: Option<What>,
    #[prost(message, optional, tag = "11")]
    request: Option<CallerRequest>,
}

/// Holds either `command` or `change`.
#[derive(Clone, PartialEq, Message)]
struct CallerRequest {
    #[prost(message, optional, tag = "1")]
    identity: Option<Identity>,
    #[prost(message, optional, tag = "2")]
    command: Option<Command>,
    #[prost(oneof = "AuthChange", tags = "3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13")]
    change: Option<AuthChange>,
}

/// The store rejected a request, and is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Auth(#[from] AuthError),
}

impl Caller {
    /// Encodes an entry that runs `command` with this caller's rights.
    pub(crate) fn command_entry(&self, command: Command) -> Vec<u8> {
        self.entry(Some(command), None)
    }

    /// Encodes an entry that applies `change` with this caller's rights.
    pub(crate) fn change_entry(&self, change: AuthChange) -> Vec<u8> {
        self.entry(None, Some(change))
    }

    fn entry(&self, command: Option<Command>, change: Option<AuthChange>) -> Vec<u8> {
        let identity = self.identity().cloned();
        let request = Some(CallerRequest { identity, command, change });
        Entry { what: None, request }.encode_to_vec()
    }
}

impl Store {
    /// Like [`Store::apply`], with authentication. The caller of a bare command is anonymous.
    pub(crate) fn apply_entry(&mut self, at: Index, entry: &Bytes) -> Result<Reply, Rejection> {
        let Entry { what, request } =
            Entry::decode(entry.clone()).map_err(|_| StoreError::Unknown)?;
        let CallerRequest { identity, command, change } = request.unwrap_or_default();
        let caller = identity.map(Arc::new).map_or(Caller::Anonymous, Caller::User);
        if let Some(change) = change {
            self.auth.apply(at.0, &caller, change)?;
            return Ok(Reply::Done(self.revision()));
        }
        let what = what.or_else(|| command?.what).ok_or(StoreError::Unknown)?;
        self.permit(&caller, &what)?;
        Ok(self.execute(at, what)?)
    }
}
