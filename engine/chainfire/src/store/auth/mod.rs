//! Users, roles and tokens. The types are also the formats of log entries and snapshots, and have
//! etcd's field numbers where it has such a message.

mod coverage;
mod error;
mod rights;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use prost::Message;

pub(crate) use error::AuthError;
pub(crate) use rights::{Caller, READ, READ_WRITE, Rights};

/// The name of the user that authentication requires, and of the role that permits everything.
pub(crate) const ROOT: &str = "root";

/// The replicated authentication state.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Auth {
    #[prost(bool, tag = "1")]
    enabled: bool,
    /// The number of changes to users and roles.
    #[prost(uint64, tag = "2")]
    changes: u64,
    #[prost(btree_map = "string, message", tag = "3")]
    users: BTreeMap<String, User>,
    #[prost(btree_map = "string, message", tag = "4")]
    roles: BTreeMap<String, Role>,
    /// Recent logins by the digest of their token.
    #[prost(btree_map = "string, message", tag = "5")]
    logins: BTreeMap<String, Login>,
    /// The log index of the last command that succeeded.
    #[prost(uint64, tag = "6")]
    index: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct User {
    /// A bcrypt hash.
    #[prost(string, tag = "2")]
    password_hash: String,
    /// Sorted role names.
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    options: Option<UserOptions>,
    /// The log index at which this user's earlier tokens became invalid.
    #[prost(uint64, tag = "15")]
    generation: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct UserOptions {
    /// The user can authenticate only with a client certificate.
    #[prost(bool, tag = "1")]
    pub(crate) no_password: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Role {
    /// Sorted by key.
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<Permission>,
}

/// Access to a key or a range of keys.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Permission {
    /// 0 to read, 1 to write and 2 for both.
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) range_end: Vec<u8>,
}

/// An authenticated user.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Identity {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// The user's generation when the password was checked. A client certificate has none.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) generation: Option<u64>,
}

/// A token's owner and lifetime, in Unix milliseconds of the member that issued it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Login {
    #[prost(string, tag = "1")]
    pub(crate) digest: String,
    #[prost(message, required, tag = "2")]
    pub(crate) identity: Identity,
    #[prost(uint64, tag = "3")]
    pub(crate) issued: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) expires: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UserPassword {
    #[prost(string, tag = "1")]
    pub(crate) user: String,
    #[prost(string, tag = "2")]
    pub(crate) hash: String,
    #[prost(message, optional, tag = "3")]
    pub(crate) options: Option<UserOptions>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UserRole {
    #[prost(string, tag = "1")]
    pub(crate) user: String,
    #[prost(string, tag = "2")]
    pub(crate) role: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RolePermission {
    #[prost(string, tag = "1")]
    pub(crate) role: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) permission: Option<Permission>,
}

/// A replicated change of [`Auth`].
#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum AuthChange {
    #[prost(bool, tag = "3")]
    Enable(bool),
    #[prost(message, tag = "4")]
    AddUser(UserPassword),
    #[prost(message, tag = "5")]
    SetPassword(UserPassword),
    #[prost(string, tag = "6")]
    DeleteUser(String),
    #[prost(message, tag = "7")]
    GrantRole(UserRole),
    #[prost(message, tag = "8")]
    RevokeRole(UserRole),
    #[prost(string, tag = "9")]
    AddRole(String),
    #[prost(string, tag = "10")]
    DeleteRole(String),
    #[prost(message, tag = "11")]
    GrantPermission(RolePermission),
    #[prost(message, tag = "12")]
    RevokePermission(RolePermission),
    #[prost(message, tag = "13")]
    Login(Login),
}

fn ensure(holds: bool, error: AuthError) -> Result<(), AuthError> {
    if holds { Ok(()) } else { Err(error) }
}

impl User {
    pub(crate) fn roles(&self) -> &[String] {
        &self.roles
    }

    fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|own| own == role)
    }

    fn has_password(&self) -> bool {
        !self.options.is_some_and(|options| options.no_password)
    }
}

impl Permission {
    fn has_range_of(&self, other: &Self) -> bool {
        self.key == other.key && self.range_end == other.range_end
    }

    fn is_valid(&self) -> bool {
        let is_range = matches!(self.range_end[..], [] | [0]) || self.key < self.range_end;
        (READ..=READ_WRITE).contains(&self.kind) && !self.key.is_empty() && is_range
    }
}

impl Auth {
    /// Builds the state from etcd's records. Returns `None` if it would lock out every client.
    pub(crate) fn import(
        enabled: bool,
        revision: u64,
        users: BTreeMap<String, User>,
        roles: BTreeMap<String, Role>,
    ) -> Option<Self> {
        let changes = revision.saturating_sub(1);
        let auth = Self { enabled, changes, users, roles, ..Self::default() };
        let has_root = auth.users.get(ROOT).is_some_and(|root| root.has_role(ROOT));
        if auth.is_empty() && !enabled {
            return Some(Self::default());
        }
        (has_root || !enabled).then_some(auth)
    }

    /// Removes the permissions that a grant would refuse, and returns each with its role.
    /// Older releases of etcd store them and let them match no key. Here, an empty key would start
    /// a range before all keys.
    pub(crate) fn remove_invalid_permissions(&mut self) -> Vec<(String, Permission)> {
        let mut removed = Vec::new();
        for (name, role) in &mut self.roles {
            let (valid, invalid): (_, Vec<_>) =
                role.permissions.drain(..).partition(Permission::is_valid);
            role.permissions = valid;
            removed.extend(invalid.into_iter().map(|permission| (name.clone(), permission)));
        }
        removed
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Returns whether there is no user and no role.
    pub(crate) fn is_empty(&self) -> bool {
        self.users.is_empty() && self.roles.is_empty()
    }

    /// Returns etcd's auth revision.
    pub(crate) const fn revision(&self) -> u64 {
        self.changes + 1
    }

    /// Returns a number that is equal on two members only if their state should be.
    pub(crate) const fn index(&self) -> u64 {
        self.index
    }

    pub(crate) const fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    pub(crate) const fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }

    pub(crate) fn permissions(&self, role: &str) -> Result<Vec<Permission>, AuthError> {
        let found = self.roles.get(role).ok_or(AuthError::RoleNotFound)?;
        let all = || vec![Permission { kind: READ_WRITE, key: Vec::new(), range_end: vec![0] }];
        Ok(if role == ROOT { all() } else { found.permissions.clone() })
    }

    /// Returns a user's password hash, and the identity of a client that knows the password.
    pub(crate) fn password_hash(&self, name: &str) -> Result<(String, Identity), AuthError> {
        ensure(self.enabled, AuthError::NotEnabled)?;
        let user = self.users.get(name).ok_or(AuthError::Failed)?;
        ensure(user.has_password(), AuthError::NoPassword)?;
        let identity = Identity { name: name.to_owned(), generation: Some(user.generation) };
        Ok((user.password_hash.clone(), identity))
    }

    /// Returns the owner of the token with this digest, unless it has expired at `now`.
    pub(crate) fn token_owner(&self, digest: &str, now: u64) -> Option<&Identity> {
        self.logins.get(digest).filter(|login| now < login.expires).map(|login| &login.identity)
    }

    /// Applies the change at log index `index`. After an error, the state is unchanged.
    pub(crate) fn apply(
        &mut self,
        index: u64,
        caller: &Caller,
        change: AuthChange,
    ) -> Result<(), AuthError> {
        if !matches!(change, AuthChange::Login(_)) {
            self.rights(caller)?.root()?;
        }
        self.changes += u64::from(self.change(index, change)?);
        self.index = index;
        if self.is_empty() {
            // Snapshots then have no chunk of users and roles again.
            *self = Self::default();
        }
        Ok(())
    }

    /// Returns whether the change advances the revision.
    fn change(&mut self, index: u64, change: AuthChange) -> Result<bool, AuthError> {
        let keeps_root = |name: &str| ensure(!self.enabled || name != ROOT, AuthError::Invalid);
        match change {
            AuthChange::Enable(true) => {
                let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
                ensure(root.has_role(ROOT), AuthError::NoRootRole)?;
                self.enabled = true;
                return Ok(false);
            }
            AuthChange::Enable(false) => {
                self.logins.clear();
                self.users.values_mut().for_each(|user| user.generation = index);
                return Ok(std::mem::take(&mut self.enabled));
            }
            AuthChange::AddUser(UserPassword { user, hash, options }) => {
                ensure(!user.is_empty(), AuthError::UserEmpty)?;
                ensure(!self.users.contains_key(&user), AuthError::UserExists)?;
                let new = User { password_hash: hash, options, generation: index, roles: vec![] };
                self.users.insert(user, new);
            }
            AuthChange::SetPassword(UserPassword { user, hash, .. }) => {
                let user = self.users.get_mut(&user).ok_or(AuthError::UserNotFound)?;
                (user.password_hash, user.generation) = (hash, index);
            }
            AuthChange::DeleteUser(user) => {
                keeps_root(&user)?;
                self.users.remove(&user).ok_or(AuthError::UserNotFound)?;
            }
            AuthChange::GrantRole(UserRole { user, role }) => {
                let user = self.users.get_mut(&user).ok_or(AuthError::UserNotFound)?;
                ensure(role == ROOT || self.roles.contains_key(&role), AuthError::RoleNotFound)?;
                let Err(at) = user.roles.binary_search(&role) else { return Ok(false) };
                user.roles.insert(at, role);
            }
            AuthChange::RevokeRole(UserRole { user, role }) => {
                keeps_root(&user).or(keeps_root(&role))?;
                let user = self.users.get_mut(&user).ok_or(AuthError::UserNotFound)?;
                ensure(user.has_role(&role), AuthError::RoleNotGranted)?;
                user.roles.retain(|own| *own != role);
            }
            AuthChange::AddRole(role) => {
                ensure(!role.is_empty(), AuthError::RoleEmpty)?;
                ensure(!self.roles.contains_key(&role), AuthError::RoleExists)?;
                self.roles.insert(role, Role::default());
            }
            AuthChange::DeleteRole(role) => {
                keeps_root(&role)?;
                self.roles.remove(&role).ok_or(AuthError::RoleNotFound)?;
                self.users.values_mut().for_each(|user| user.roles.retain(|own| *own != role));
            }
            AuthChange::GrantPermission(RolePermission { role, permission }) => {
                let new = permission.ok_or(AuthError::NoPermission)?;
                ensure(new.is_valid(), AuthError::Invalid)?;
                let all =
                    &mut self.roles.get_mut(&role).ok_or(AuthError::RoleNotFound)?.permissions;
                all.retain(|old| !old.has_range_of(&new));
                all.insert(all.partition_point(|old| old.key <= new.key), new);
            }
            AuthChange::RevokePermission(RolePermission { role, permission }) => {
                let range = permission.unwrap_or_default();
                let all =
                    &mut self.roles.get_mut(&role).ok_or(AuthError::RoleNotFound)?.permissions;
                ensure(all.iter().any(|old| old.has_range_of(&range)), AuthError::NotGranted)?;
                all.retain(|old| !old.has_range_of(&range));
            }
            AuthChange::Login(login) => {
                // The password may have changed since it was checked.
                let (_, current) = self.password_hash(&login.identity.name)?;
                ensure(current == login.identity, AuthError::Failed)?;
                self.logins.retain(|_, old| old.expires > login.issued);
                self.logins.insert(login.digest.clone(), login);
                return Ok(false);
            }
        }
        Ok(true)
    }
}
