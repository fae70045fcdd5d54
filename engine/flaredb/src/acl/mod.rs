//! Users and their permissions, as in Redis's ACLs. Performs no I/O. See `docs/flaredb/USERS.md`.
//!
//! The replicated [`Table`] holds each user as text. A [`Change`] edits it, [`replication`] commits
//! the result and brings it to every node, and [`Users`] is its parsed form, which a node enforces.

mod change;
pub(crate) mod log;
mod matcher;
pub(crate) mod replication;
mod selector;
#[cfg(test)]
mod tests;
mod user;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use self::change::{Change, ChangeResult};
pub(crate) use self::matcher::Matcher;
pub(crate) use self::selector::{KeyAccess, Selector};
pub(crate) use self::user::{PasswordHash, Permissions, User};
use crate::kv::users::Table;

/// The user of connections that have not named one.
pub(crate) const DEFAULT: &[u8] = b"default";
/// The permissions that `flaredb admin node add` needs of a node that has not joined its cluster
/// yet.
const GUEST_RULES: &[u8] = b"on nopass +ping +flare.admin|me";

/// Why a command is refused. With several selectors, the greatest reason is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Auth,
    Command,
    Key,
    Channel,
}

/// How far a node can rely on its copy of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It does not know whether the cluster has users.
    Unknown,
    /// The users may have changed while it was down.
    Unconfirmed,
    /// The copy has been current since the node started. A different number means that it was
    /// outdated meanwhile, so logins must be checked again.
    Confirmed(u32),
}

/// The users that a node enforces. Immutable, so that connections need no lock.
#[derive(Clone, Debug)]
pub(crate) struct Users {
    by_name: BTreeMap<Vec<u8>, Arc<User>>,
    /// The hash of the node's `password` setting.
    configured: Option<PasswordHash>,
    standing: Standing,
    has_table: bool,
    is_joining: bool,
}

impl Users {
    /// Creates the users of a cluster that has none but the default one.
    pub(crate) fn new(password: Option<&str>) -> Self {
        Self {
            by_name: [(DEFAULT.to_vec(), Arc::new(User::initial_default()))].into(),
            configured: password.map(|password| PasswordHash::of(password.as_bytes())),
            standing: Standing::Confirmed(0),
            has_table: false,
            is_joining: false,
        }
    }

    /// Returns the users of another table. Unchanged users are shared with `self`.
    pub(crate) fn with_table(&self, table: &Table, standing: Standing, is_joining: bool) -> Self {
        let rows = table.rows.iter().map(|(name, row)| {
            let known = self.get(name).filter(|it| it.id() == row.id && it.rules() == row.rules);
            let parse = || Arc::new(User::from_row(name, row.id, &row.rules));
            (name.clone(), known.cloned().unwrap_or_else(parse))
        });
        let mut by_name = BTreeMap::from_iter(rows);
        by_name.entry(DEFAULT.to_vec()).or_insert_with(|| Arc::new(User::initial_default()));
        let has_table = table.version().is_set();
        Self { by_name, configured: self.configured, standing, has_table, is_joining }
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// Returns the caller of a script, with the [permissions](User::permission_rules) that its own
    /// node has sent. They are parsed only if this node has other ones.
    pub(crate) fn caller(&self, name: &[u8], rules: &[u8]) -> Arc<User> {
        let known = self.get(name).filter(|user| user.permission_rules() == rules);
        known.cloned().unwrap_or_else(|| Arc::new(User::from_row(name, 0, rules)))
    }

    /// In ascending order of name.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// Returns the lines of ACL LIST.
    pub(crate) fn lines(&self) -> impl Iterator<Item = Vec<u8>> {
        self.iter().map(|user| [b"user", user.name(), user.rules()].join(&b' '))
    }

    pub(crate) fn standing(&self) -> Standing {
        self.standing
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        matches!(self.standing, Standing::Confirmed(_))
    }

    /// Whether the cluster may know credentials for this name that the node lacks.
    pub(crate) fn may_be_stale(&self, name: &[u8]) -> bool {
        !self.is_confirmed() && (self.standing != Standing::Unknown || name != DEFAULT)
    }

    /// Whether the default user has no password, even if it is disabled.
    pub(crate) fn is_default_passwordless(&self) -> bool {
        self.get(DEFAULT).is_some_and(|user| user.is_passwordless(self.configured))
    }

    /// Whether only local clients are served, because anybody could be the default user.
    pub(crate) fn is_protected(&self) -> bool {
        self.authenticate(DEFAULT, None, true).is_some()
    }

    /// Returns the user that these credentials identify.
    pub(crate) fn authenticate(
        &self,
        name: &[u8],
        password: Option<PasswordHash>,
        is_local: bool,
    ) -> Option<Arc<User>> {
        let Some(user) = self.get(name) else {
            let is_outside = self.is_joining && !self.has_table && !self.is_confirmed();
            return (is_outside && user::is_valid_name(name))
                .then(|| Arc::new(User::from_row(name, u64::MAX, GUEST_RULES)));
        };
        let is_valid = match user.is_passwordless(self.configured) {
            true => is_local || name != DEFAULT,
            false => password.is_some_and(|it| user.has_password(it, self.configured)),
        };
        (is_valid && user.is_enabled()).then(|| Arc::clone(user))
    }
}
