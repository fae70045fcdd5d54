//! Logs who has made a destructive administrative request.

use std::net::SocketAddr;

use super::context::Context;
use super::status::GrpcError;
use crate::api::request_op::Request;
use crate::api::{DeleteRangeRequest, TxnRequest};
use crate::store::auth::{AuthChange, Caller};

/// The rest of a longer description is left out.
const COMMAND_CHARS_MAX: usize = 1024;
/// A deletion of this many keys is logged whatever its range, as for `del --prefix /`.
const BULK_KEYS_MIN: i64 = 100;

/// The log line of a request. It is written on drop, because a cancelled request may take effect.
pub(super) struct Record {
    command: String,
    caller: Caller,
    client: Option<SocketAddr>,
    outcome: String,
}

impl Record {
    pub(super) fn new(context: &Context, command: &str) -> Self {
        let command = command.chars().take(COMMAND_CHARS_MAX).collect();
        let (caller, client) = (context.caller().clone(), context.client());
        Self { command, caller, client, outcome: "unknown".to_owned() }
    }

    pub(super) fn finish<R>(mut self, result: &Result<R, GrpcError>) {
        self.outcome = result.as_ref().err().map_or("ok", |error| &error.1).to_owned();
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let user = self.caller.identity().map_or("", |identity| &identity.name);
        let (command, outcome) = (&self.command, &self.outcome);
        let client = self.client.map(tracing::field::display);
        tracing::warn!(command, user, client, outcome, "destructive command");
    }
}

/// Describes a deletion without an upper bound, such as that of all keys.
pub(super) fn delete(request: &DeleteRangeRequest) -> Option<String> {
    (request.range_end[..] == [0])
        .then(|| format!("DeleteRange from {}", request.key.escape_ascii()))
}

/// Logs a deletion with an upper bound if it has removed many keys.
pub(super) fn bulk_delete(context: &Context, request: &DeleteRangeRequest, deleted: i64) {
    if deleted >= BULK_KEYS_MIN && delete(request).is_none() {
        let (from, to) = (request.key.escape_ascii(), request.range_end.escape_ascii());
        let command = format!("DeleteRange of {deleted} keys from {from} to {to}");
        Record::new(context, &command).finish(&Ok(()));
    }
}

/// Describes the first deletion without an upper bound in any branch.
pub(super) fn txn(request: &TxnRequest) -> Option<String> {
    request.success.iter().chain(&request.failure).find_map(|op| match op.request.as_ref()? {
        Request::DeleteRange(inner) => delete(inner).map(|text| format!("Txn with {text}")),
        Request::Txn(inner) => txn(inner),
        Request::Range(_) | Request::Put(_) => None,
    })
}

/// Describes a change without its password hash.
pub(super) fn auth(change: &AuthChange) -> String {
    match change {
        AuthChange::Enable(true) => "AuthEnable".to_owned(),
        AuthChange::Enable(false) => "AuthDisable".to_owned(),
        AuthChange::AddUser(it) => format!("UserAdd {}", it.user),
        AuthChange::SetPassword(it) => format!("UserChangePassword {}", it.user),
        AuthChange::DeleteUser(user) => format!("UserDelete {user}"),
        AuthChange::GrantRole(it) => format!("UserGrantRole {} {}", it.user, it.role),
        AuthChange::RevokeRole(it) => format!("UserRevokeRole {} {}", it.user, it.role),
        AuthChange::AddRole(role) => format!("RoleAdd {role}"),
        AuthChange::DeleteRole(role) => format!("RoleDelete {role}"),
        AuthChange::GrantPermission(it) => format!("RoleGrantPermission {}", it.role),
        AuthChange::RevokePermission(it) => format!("RoleRevokePermission {}", it.role),
        AuthChange::Login(it) => format!("Authenticate {}", it.identity.name),
    }
}
