//! The user of a session: authentication, and following the changes of the users.

use std::sync::Arc;

use super::CommandError;
use super::session::{Session, is_local};
use crate::acl::log::Refusal;
use crate::acl::{DEFAULT, PasswordHash, Reason, Standing, User, Users};

const LOADING: CommandError = CommandError::of(
    "LOADING this node has not confirmed the cluster's users yet, and does not know these \
     credentials; retry shortly",
);

#[derive(Debug)]
pub(super) struct Login {
    /// `None` until the client has authenticated.
    user: Option<Arc<User>>,
    /// Kept to be checked again, in case the node's users were out of date.
    name: Vec<u8>,
    password: Option<Box<PasswordHash>>,
    /// The standing of the users that these credentials were last checked against.
    standing: Standing,
    /// The client may run every command without a check.
    is_unrestricted: bool,
}

impl Default for Login {
    fn default() -> Self {
        let standing = Standing::Unknown;
        Self { user: None, name: Vec::new(), password: None, standing, is_unrestricted: false }
    }
}

impl Session {
    pub(crate) fn user(&self) -> Option<&Arc<User>> {
        self.login.user.as_ref()
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.login.user.is_some()
    }

    #[inline]
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.login.is_unrestricted
    }

    /// The standing of the users that the session follows.
    pub(crate) fn standing(&self) -> Standing {
        self.login.standing
    }

    /// Becomes the default user if that needs no password, and otherwise unauthenticated.
    pub(super) fn log_out(&mut self) {
        let users = self.server().users();
        (self.login.name, self.login.password) = (DEFAULT.to_vec(), None);
        self.set_user(users.authenticate(DEFAULT, None, is_local(self.addr)), users.standing());
    }

    /// Changes the user if the credentials are valid.
    pub(super) fn authenticate(
        &mut self,
        (name, password): (&[u8], &[u8]),
        command: &[u8],
        now_ms: u64,
    ) -> Result<(), CommandError> {
        let (users, password) = (self.server().users(), Some(PasswordHash::of(password)));
        let Some(user) = users.authenticate(name, password, is_local(self.addr)) else {
            self.log_refusal(Refusal::new(Reason::Auth, self.context(), command, name), now_ms);
            return Err(if users.may_be_stale(name) { LOADING } else { CommandError::WRONG_PASS });
        };
        (self.login.name, self.login.password) = (name.to_vec(), password.map(Box::new));
        self.set_user(Some(user), users.standing());
        Ok(())
    }

    /// Applies changed users, as if they had this standing. Returns `false` if the session's user
    /// was deleted, or if only outdated users accepted its password. Otherwise, as in Redis, it
    /// stays logged in when its user is disabled or loses that password.
    pub(crate) fn follow(&mut self, users: &Users, standing: Standing) -> bool {
        let login = &self.login;
        let password = login.password.as_deref().copied();
        let is_settled = login.standing == standing && matches!(standing, Standing::Confirmed(_));
        let user = match &login.user {
            Some(own) if is_settled => {
                let Some(user) = users.get(own.name()).filter(|user| user.id() == own.id()) else {
                    return false;
                };
                Some(Arc::clone(user))
            }
            None if is_settled => users.authenticate(DEFAULT, None, is_local(self.addr)),
            _ => users.authenticate(&login.name, password, is_local(self.addr)),
        };
        if user.is_none() && password.is_some() {
            return false;
        }
        let [old, new] = [&login.user, &user].map(|it| it.as_ref().map(|it| it.permissions()));
        self.transaction.iter_mut().for_each(|open| open.note_new_users(old != new));
        self.set_user(user, standing);
        true
    }

    fn set_user(&mut self, user: Option<Arc<User>>, standing: Standing) {
        let [old, new] = [&self.login.user, &user].map(|it| it.as_ref().map(|user| user.name()));
        if old != new {
            self.note(|entry| {
                entry.user = new.unwrap_or(DEFAULT).to_vec();
                entry.known |= new.is_some();
            });
        }
        let is_unrestricted = matches!(standing, Standing::Confirmed(_))
            && user.as_ref().is_some_and(|user| user.permissions().allows_everything());
        let login = &mut self.login;
        (login.user, login.standing, login.is_unrestricted) = (user, standing, is_unrestricted);
    }
}
