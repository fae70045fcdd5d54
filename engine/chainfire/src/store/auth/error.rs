//! Authentication errors. The messages are etcd's, because clients match on them.

/// A request was rejected, and had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuthError {
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    Failed,
    #[error("auth: authentication failed, password was given for no password user")]
    NoPassword,
    /// Makes a client with a password authenticate again.
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    /// Also the error for an anonymous request, after which a client with a password authenticates.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    #[error("etcdserver: permission denied")]
    Denied,
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    #[error("etcdserver: user name already exists")]
    UserExists,
    #[error("etcdserver: user name not found")]
    UserNotFound,
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    #[error("etcdserver: role name already exists")]
    RoleExists,
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    #[error("etcdserver: permission not given")]
    NoPermission,
    #[error("etcdserver: permission is not granted to the role")]
    NotGranted,
    /// A permission has an empty range, or the change would remove root's access.
    #[error("etcdserver: invalid auth management")]
    Invalid,
    /// ChainFire's own: etcd serves such a client.
    #[error(
        "chainfire: refusing a client on another machine, because authentication is disabled. Set \
         `root_password_file`, or run `etcdctl user add root`, `etcdctl user grant-role root root` \
         and `etcdctl auth enable` on a member's machine, or set `ca` in [client_tls]. To serve \
         everyone, set `insecure_clients`"
    )]
    LocalOnly,
}
