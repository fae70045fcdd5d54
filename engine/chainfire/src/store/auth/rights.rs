//! Decides whether a caller may make a request.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use super::coverage::{Coverage, End};
use super::{Auth, AuthError, Identity, Permission, ROOT, User, ensure};
use crate::api::request_op::Request;
use crate::api::{DeleteRangeRequest, PutRequest, TxnRequest};
use crate::store::command::What;
use crate::store::keys::is_within;
use crate::store::{Lease, Store};

/// The values of [`Permission::kind`].
pub(crate) const READ: i32 = 0;
pub(super) const WRITE: i32 = 1;
pub(crate) const READ_WRITE: i32 = 2;

/// The sender of a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Caller {
    Anonymous,
    /// The request has a token that is unknown or has expired.
    InvalidToken,
    User(Arc<Identity>),
    /// One of the others, on another machine. It has no rights while authentication is disabled.
    /// Only the member that it has called knows that; a log entry has just its identity.
    Remote(Arc<Caller>),
}

impl Caller {
    /// Returns the user that the caller has proved to be.
    pub(crate) fn identity(&self) -> Option<&Identity> {
        match self {
            Self::User(identity) => Some(identity),
            Self::Remote(caller) => caller.identity(),
            Self::Anonymous | Self::InvalidToken => None,
        }
    }

    pub(crate) const fn is_remote(&self) -> bool {
        matches!(self, Self::Remote(_))
    }
}

/// What a caller may do in one state of the store.
pub(crate) struct Rights<'a> {
    auth: &'a Auth,
    name: &'a str,
    /// `None` if a certificate names no user, or if authentication is disabled.
    user: Option<&'a User>,
    is_unrestricted: bool,
    has_scanned: Cell<bool>,
    readable: OnceCell<Coverage<'a>>,
    writable: OnceCell<Coverage<'a>>,
    /// The leases whose keys have been found writable.
    writable_leases: RefCell<BTreeSet<i64>>,
}

impl Auth {
    /// Returns the caller's rights. Fails if it has none.
    pub(crate) fn rights<'a>(&'a self, caller: &'a Caller) -> Result<Rights<'a>, AuthError> {
        let identity = match caller {
            Caller::Remote(caller) if self.enabled => return self.rights(caller),
            Caller::Remote(_) => return Err(AuthError::LocalOnly),
            _ if !self.enabled => {
                return Ok(Rights::new(self, "", None, true));
            }
            Caller::Anonymous => return Err(AuthError::UserEmpty),
            Caller::InvalidToken => return Err(AuthError::InvalidToken),
            Caller::User(identity) => identity,
        };
        let user = self.users.get(&identity.name);
        let is_current = identity.generation == user.map(|user| user.generation);
        ensure(is_current || identity.generation.is_none(), AuthError::InvalidToken)?;
        let is_unrestricted = user.is_some_and(|user| user.has_role(ROOT));
        Ok(Rights::new(self, &identity.name, user, is_unrestricted))
    }
}

impl<'a> Rights<'a> {
    fn new(auth: &'a Auth, name: &'a str, user: Option<&'a User>, is_unrestricted: bool) -> Self {
        let (has_scanned, readable, writable, writable_leases) = Default::default();
        Self { auth, name, user, is_unrestricted, has_scanned, readable, writable, writable_leases }
    }

    /// Requires the root role.
    pub(crate) fn root(&self) -> Result<(), AuthError> {
        let error = if self.user.is_some() { AuthError::Denied } else { AuthError::UserNotFound };
        ensure(self.is_unrestricted, error)
    }

    /// Requires the root role, unless the caller is this user.
    pub(crate) fn view_user(&self, name: &str) -> Result<(), AuthError> {
        self.root().or_else(|error| ensure(self.name == name, error))
    }

    /// Requires the root role or this one.
    pub(crate) fn view_role(&self, role: &str) -> Result<(), AuthError> {
        self.root().or_else(|error| ensure(self.user.is_some_and(|u| u.has_role(role)), error))
    }

    fn permissions(&self, kind: i32) -> impl Iterator<Item = &'a Permission> {
        let roles = self.user.into_iter().flat_map(|user| &user.roles);
        let all = roles.filter_map(|role| self.auth.roles.get(role)).flat_map(|r| &r.permissions);
        all.filter(move |permission| [kind, READ_WRITE].contains(&permission.kind))
    }

    /// Returns how far the permitted keys continue from `key`.
    fn reach(&self, kind: i32, key: &[u8]) -> Result<&End<'a>, AuthError> {
        let coverage = if kind == READ { &self.readable } else { &self.writable };
        let coverage = coverage.get_or_init(|| Coverage::of(self.permissions(kind)));
        coverage.end_after(key).ok_or(AuthError::Denied)
    }

    /// Requires that the permissions together cover a range, whichever keys exist in it.
    fn range(&self, kind: i32, key: &[u8], range_end: &[u8]) -> Result<(), AuthError> {
        if self.is_unrestricted {
            return Ok(());
        }
        let end = End::of(key, range_end);
        let covers = |it: &Permission| {
            is_within(key, &it.key, &it.range_end) && end <= End::of(&it.key, &it.range_end)
        };
        // Most requests have one range within one permission, and need no index.
        if !self.has_scanned.replace(true) && self.permissions(kind).any(covers) {
            return Ok(());
        }
        ensure(end <= *self.reach(kind, key)?, AuthError::Denied)
    }

    pub(crate) fn read(&self, key: &[u8], range_end: &[u8]) -> Result<(), AuthError> {
        self.range(READ, key, range_end)
    }

    /// Requires access to every key of a lease. Takes one step per permission, not per key.
    pub(crate) fn lease(&self, kind: i32, lease: Option<&Lease>) -> Result<(), AuthError> {
        let Some(Lease { keys, .. }) = lease.filter(|_| !self.is_unrestricted) else {
            return Ok(());
        };
        let mut next = keys.first();
        while let Some(key) = next {
            let End::Before(end) = self.reach(kind, key)? else { break };
            next = keys.range::<[u8], _>((Bound::Included(&**end), Bound::Unbounded)).next();
        }
        Ok(())
    }

    fn put(&self, store: &Store, put: &PutRequest) -> Result<(), AuthError> {
        self.range(WRITE, &put.key, &[])?;
        let lease = store.leases().get(&put.lease);
        if lease.is_some() && !self.writable_leases.borrow().contains(&put.lease) {
            self.lease(WRITE, lease)?;
            self.writable_leases.borrow_mut().insert(put.lease);
        }
        if put.prev_kv { self.read(&put.key, &[]) } else { Ok(()) }
    }

    fn delete(&self, delete: &DeleteRangeRequest) -> Result<(), AuthError> {
        self.range(WRITE, &delete.key, &delete.range_end)?;
        if delete.prev_kv { self.read(&delete.key, &delete.range_end) } else { Ok(()) }
    }

    /// Checks the comparisons and both branches, at every depth.
    pub(crate) fn txn(&self, store: &Store, txn: &TxnRequest) -> Result<(), AuthError> {
        txn.compare.iter().try_for_each(|compare| self.read(&compare.key, &compare.range_end))?;
        txn.done(true).chain(txn.done(false)).try_for_each(|request| match request {
            Request::Range(range) => self.read(&range.key, &range.range_end),
            Request::Put(put) => self.put(store, put),
            Request::DeleteRange(delete) => self.delete(delete),
            Request::Txn(txn) => self.txn(store, txn),
        })
    }
}

impl Store {
    /// Checks a command when it is applied.
    pub(in crate::store) fn permit(&self, caller: &Caller, what: &What) -> Result<(), AuthError> {
        if !self.auth.enabled {
            return Ok(());
        }
        let rights = self.auth.rights(caller);
        match what {
            What::Put(put) => rights?.put(self, put),
            What::Delete(delete) => rights?.delete(delete),
            What::Txn(txn) => rights?.txn(self, txn),
            What::Grant(_) => rights.map(drop),
            What::Renew(id) | What::Revoke(id) => rights?.lease(WRITE, self.leases().get(id)),
            // Members propose these themselves. For a client, they first require the root role.
            What::Compact(_) | What::Expire(_) | What::Introduce(_) | What::Forget(_) => Ok(()),
        }
    }
}
