//! The `Auth` service.

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::Message;
use tonic::Code;

use super::audit::{self, Record};
use super::comparison::COMPARISON_TTL;
use super::context::Context;
use super::status::GrpcError;
use crate::api::{AuthRequest, AuthResponse, ResponseHeader};
use crate::machine::Machine;
use crate::store::auth::{
    Auth, AuthChange, AuthError, Caller, Permission, Rights, RolePermission, UserOptions,
    UserPassword, UserRole,
};

type Done = Result<AuthResponse, GrpcError>;

/// A request that names a user or a role.
#[derive(Clone, PartialEq, Message)]
pub(super) struct NameRequest {
    #[prost(string, tag = "1")]
    name: String,
}

/// The request of `Authenticate` and `UserChangePassword`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PasswordRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    password: String,
    /// A bcrypt hash in Base64, used if `password` is empty.
    #[prost(string, tag = "3")]
    hashed_password: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct UserAddRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    password: String,
    #[prost(message, optional, tag = "3")]
    options: Option<UserOptions>,
    #[prost(string, tag = "4")]
    hashed_password: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RevokePermissionRequest {
    #[prost(string, tag = "1")]
    role: String,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    range_end: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    enabled: bool,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TokenResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(string, tag = "2")]
    token: String,
}

/// A list of users or roles.
#[derive(Clone, PartialEq, Message)]
pub(super) struct NamesResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(string, repeated, tag = "2")]
    names: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RoleResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<Permission>,
}

pub(super) async fn authenticate(
    context: Context,
    PasswordRequest { name, password, .. }: PasswordRequest,
) -> Result<TokenResponse, GrpcError> {
    let find = move |machine: &Machine| {
        (machine.store.revision(), machine.store.auth().password_hash(&name))
    };
    context.confirm_auth_state().await?;
    let (authenticator, can_write) = (&context.authenticator, context.check_disks().is_ok());
    let (revision, found) = match authenticator.is_enabled() && can_write {
        true => context.read(false, find).await?,
        false => context.read_if_possible(find).await?,
    };
    let (hash, identity) = found?;
    if !authenticator.verify(password, hash).await? {
        tracing::warn!(user = identity.name, "authentication failed: wrong password");
        return Err(AuthError::Failed.into());
    }
    let (token, login) = authenticator.issue(identity)?;
    if can_write {
        let entry = Caller::Anonymous.change_entry(AuthChange::Login(login));
        let mut reply = context.propose(entry.clone()).await;
        // Clients log in when the leader fails, and end their watches if that fails too.
        if matches!(reply, Err(GrpcError(Code::Unavailable, _))) {
            reply = context.propose(entry).await;
        }
        reply??;
    } else {
        // The token is valid only on this member, which is enough to save a backup.
        authenticator.remember(login.digest, login.identity);
    }
    Ok(TokenResponse { header: context.header_at(revision), token })
}

/// Reads the authentication state, also without a quorum.
async fn read<R: Send + 'static>(
    context: &Context,
    read: impl FnOnce(&Rights<'_>, &Auth) -> Result<R, AuthError> + Clone + Send + 'static,
) -> Result<(Option<ResponseHeader>, R), GrpcError> {
    context.confirm_auth_state().await?;
    let read =
        context.with_rights(|rights, store| Ok((store.revision(), read(rights, store.auth())?)));
    let (revision, found) = context.read_if_possible(read).await??;
    Ok((context.header_at(revision), found))
}

pub(super) async fn status(context: Context, _: AuthRequest) -> Result<StatusResponse, GrpcError> {
    let status =
        read(&context, |rights, auth| rights.root().map(|()| (auth.is_enabled(), auth.revision())));
    let (header, (enabled, auth_revision)) = status.await?;
    Ok(StatusResponse { header, enabled, auth_revision })
}

pub(super) async fn users(context: Context, _: AuthRequest) -> Result<NamesResponse, GrpcError> {
    let list = read(&context, |rights, auth| {
        rights.root().map(|()| auth.users().keys().cloned().collect())
    });
    list.await.map(|(header, names)| NamesResponse { header, names })
}

pub(super) async fn roles(context: Context, _: AuthRequest) -> Result<NamesResponse, GrpcError> {
    let list = read(&context, |rights, auth| {
        rights.root().map(|()| auth.roles().keys().cloned().collect())
    });
    list.await.map(|(header, names)| NamesResponse { header, names })
}

pub(super) async fn user(context: Context, user: NameRequest) -> Result<NamesResponse, GrpcError> {
    let roles = read(&context, move |rights, auth| {
        rights.view_user(&user.name)?;
        Ok(auth.users().get(&user.name).ok_or(AuthError::UserNotFound)?.roles().to_vec())
    });
    roles.await.map(|(header, names)| NamesResponse { header, names })
}

pub(super) async fn role(context: Context, role: NameRequest) -> Result<RoleResponse, GrpcError> {
    let found = read(&context, move |rights, auth| {
        rights.view_role(&role.name)?;
        auth.permissions(&role.name)
    });
    found.await.map(|(header, permissions)| RoleResponse { header, permissions })
}

/// Replicates a change.
async fn change(context: &Context, change: AuthChange) -> Done {
    context.require_root(false).await?;
    let may_revoke = match change {
        AuthChange::Enable(is_enabled) => is_enabled,
        AuthChange::AddUser(_) | AuthChange::AddRole(_) | AuthChange::GrantRole(_) => false,
        _ => context.authenticator.is_enabled(),
    };
    let record = Record::new(context, &audit::auth(&change));
    let reply = context.propose(context.caller().change_entry(change)).await;
    let header = reply.and_then(|reply| context.header_of(&reply?));
    record.finish(&header);
    if may_revoke && header.is_ok() {
        // Members store the commit index with the next entry, and need it to apply this one after
        // a restart without a quorum. The store always rejects this entry.
        let next = Caller::Anonymous.change_entry(AuthChange::AddRole(String::new()));
        let _ = context.propose(next).await;
        tokio::time::sleep(COMPARISON_TTL).await;
    }
    Ok(AuthResponse { header: header? })
}

pub(super) async fn enable(context: Context, _: AuthRequest) -> Done {
    change(&context, AuthChange::Enable(true)).await
}

pub(super) async fn disable(context: Context, _: AuthRequest) -> Done {
    change(&context, AuthChange::Enable(false)).await
}

/// Returns the hash to store. If neither argument is given, no password matches it.
async fn hash(context: &Context, password: String, hashed: &str) -> Result<String, GrpcError> {
    if !password.is_empty() {
        return context.authenticator.hash(password).await;
    }
    let hash = BASE64_STANDARD.decode(hashed).ok().and_then(|hash| String::from_utf8(hash).ok());
    let is_valid = |hash: &String| hash.is_empty() || hash.parse::<bcrypt::HashParts>().is_ok();
    Ok(hash.filter(is_valid).ok_or(AuthError::Invalid)?)
}

pub(super) async fn add_user(context: Context, request: UserAddRequest) -> Done {
    let UserAddRequest { name: user, password, options, hashed_password } = request;
    let hash = hash(&context, password, &hashed_password).await?;
    change(&context, AuthChange::AddUser(UserPassword { user, hash, options })).await
}

pub(super) async fn set_password(context: Context, request: PasswordRequest) -> Done {
    let PasswordRequest { name: user, password, hashed_password } = request;
    let hash = hash(&context, password, &hashed_password).await?;
    change(&context, AuthChange::SetPassword(UserPassword { user, hash, options: None })).await
}

pub(super) async fn delete_user(context: Context, user: NameRequest) -> Done {
    change(&context, AuthChange::DeleteUser(user.name)).await
}

pub(super) async fn grant_role(context: Context, request: UserRole) -> Done {
    change(&context, AuthChange::GrantRole(request)).await
}

pub(super) async fn revoke_role(context: Context, request: UserRole) -> Done {
    change(&context, AuthChange::RevokeRole(request)).await
}

pub(super) async fn add_role(context: Context, role: NameRequest) -> Done {
    change(&context, AuthChange::AddRole(role.name)).await
}

pub(super) async fn delete_role(context: Context, role: NameRequest) -> Done {
    change(&context, AuthChange::DeleteRole(role.name)).await
}

pub(super) async fn grant_permission(context: Context, request: RolePermission) -> Done {
    change(&context, AuthChange::GrantPermission(request)).await
}

pub(super) async fn revoke_permission(context: Context, request: RevokePermissionRequest) -> Done {
    let RevokePermissionRequest { role, key, range_end } = request;
    let permission = Some(Permission { key, range_end, ..Permission::default() });
    change(&context, AuthChange::RevokePermission(RolePermission { role, permission })).await
}
