//! The caller of a request, and what is checked before and while it runs.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use prost::Message;
use tonic::codegen::http::HeaderMap;

use super::Shared;
use super::authenticator::token_digest;
use super::status::GrpcError;
use crate::machine::Machine;
use crate::store::auth::{AuthError, Caller, Rights};
use crate::store::command::What;
use crate::store::{Command, Rejection, Reply, Store};

/// The metadata keys that may hold a token.
pub(super) const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];

/// The two ends of a client's connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) client: SocketAddr,
    pub(crate) server: SocketAddr,
    /// The request has a host name that another site could have pointed at this machine.
    pub(crate) may_be_web_page: bool,
}

impl Origin {
    /// Returns whether the client is on this machine. One that connects to an address of its own
    /// machine gets that address too.
    fn is_local(self) -> bool {
        let client = self.client.ip().to_canonical();
        !self.may_be_web_page && (client.is_loopback() || client == self.server.ip().to_canonical())
    }
}

/// Who may make a call while authentication is enabled. While it is disabled, a local client may
/// make all, and a [remote](Caller::Remote) one only the public ones.
#[derive(Clone, Copy, Debug)]
pub(super) enum Access {
    /// Everyone. A token is ignored.
    Public,
    /// The handler decides, because that depends on the request.
    PerRequest,
    /// Any caller that this member knows, even if it lacks a revocation. Only for diagnostic calls,
    /// which show no keys, leases or users, and must work while the disk hangs.
    User,
    /// The root role, according to this member. Needs no quorum.
    Root,
    /// The root role, according to a linearizable read. For commands that the store does not check.
    RootWithQuorum,
}

/// The member's shared state, and the caller of one request or stream.
#[derive(Clone)]
pub(super) struct Context {
    shared: Arc<Shared>,
    caller: Caller,
    client: Option<SocketAddr>,
    /// The digest of the caller's token.
    token: Option<Arc<str>>,
}

impl Deref for Context {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// Lets a handler that does not need the caller take `Arc<Shared>`.
impl From<Context> for Arc<Shared> {
    fn from(context: Context) -> Self {
        context.shared
    }
}

impl Context {
    /// Identifies the caller by its token, or else as the connection's.
    pub(super) async fn identify(
        shared: Arc<Shared>,
        mut caller: Caller,
        origin: Option<Origin>,
        headers: &HeaderMap,
        access: Access,
    ) -> Result<Self, GrpcError> {
        let token = TOKEN_KEYS.iter().find_map(|key| headers.get(*key).filter(|v| !v.is_empty()));
        let token = token.filter(|_| !matches!(access, Access::Public)).map(|value| {
            let value = value.as_bytes();
            Arc::<str>::from(token_digest(value.strip_prefix(b"Bearer ").unwrap_or(value)))
        });
        if let Some(digest) = &token {
            caller = shared.token_owner(digest).await?;
        }
        if !shared.client_port.admits_remote_clients() && !origin.is_some_and(Origin::is_local) {
            caller = Caller::Remote(Arc::new(caller));
        }
        Ok(Self { shared, caller, client: origin.map(|origin| origin.client), token })
    }

    pub(super) async fn check(&self, access: Access) -> Result<(), GrpcError> {
        if self.is_shut_out() && !matches!(access, Access::Public) {
            // A member that has just started may not know yet that authentication is enabled.
            self.confirm_auth_state().await?;
            self.read_as_caller(true, |_, _| Ok(())).await?;
        }
        match access {
            Access::Public | Access::PerRequest => Ok(()),
            Access::User => self.read_as_caller(true, |_, _| Ok(())).await,
            Access::Root => self.require_root(true).await,
            Access::RootWithQuorum => self.require_root(false).await,
        }
    }

    /// Returns whether the caller is remote, and authentication seems to be disabled.
    fn is_shut_out(&self) -> bool {
        self.caller.is_remote() && !self.authenticator.is_enabled()
    }

    pub(super) const fn caller(&self) -> &Caller {
        &self.caller
    }

    pub(super) const fn client(&self) -> Option<SocketAddr> {
        self.client
    }

    /// Keeps the caller's token from expiring while its stream is active.
    pub(super) fn touch_token(&self) {
        self.token.as_ref().inspect(|digest| drop(self.authenticator.touch(digest)));
    }

    /// Binds `read` to the caller. The result fails if the caller is not authenticated.
    pub(super) fn with_rights<R, F>(
        &self,
        read: F,
    ) -> impl FnOnce(&Machine) -> Result<R, AuthError> + Clone + use<R, F>
    where
        F: FnOnce(&Rights<'_>, &Store) -> Result<R, AuthError> + Clone,
    {
        let caller = self.caller.clone();
        move |machine| read(&machine.store.auth().rights(&caller)?, &machine.store)
    }

    pub(super) async fn read_as_caller<R: Send + 'static>(
        &self,
        serializable: bool,
        read: impl FnOnce(&Rights<'_>, &Store) -> Result<R, AuthError> + Clone + Send + 'static,
    ) -> Result<R, GrpcError> {
        Ok(self.read(serializable, self.with_rights(read)).await??)
    }

    pub(super) async fn require_root(&self, serializable: bool) -> Result<(), GrpcError> {
        if serializable {
            self.confirm_auth_state().await?;
        }
        self.read_as_caller(serializable, |rights, _| rights.root()).await
    }

    /// Proposes a command, which the store checks against the caller's rights when it applies it.
    pub(super) async fn write(&self, what: What) -> Result<Reply, GrpcError> {
        let command = Command { what: Some(what) };
        let is_enabled = self.authenticator.is_enabled();
        let is_user = self.caller.identity().is_some();
        if !is_user && (is_enabled || self.caller.is_remote()) || self.is_shut_out() {
            // Keep unauthenticated requests out of the log.
            self.read_as_caller(false, |_, _| Ok(())).await?;
        }
        if !is_enabled || !is_user {
            // A bare command names no caller, so it is rejected if authentication is enabled.
            match (self.propose(command.encode_to_vec()).await?, &self.caller) {
                (Err(Rejection::Auth(_)), _) if is_user => {}
                (Err(Rejection::Auth(_)), Caller::InvalidToken) => {
                    return Err(AuthError::InvalidToken.into());
                }
                (reply, _) => return Ok(reply?),
            }
        }
        Ok(self.propose(self.caller.command_entry(command)).await??)
    }
}
