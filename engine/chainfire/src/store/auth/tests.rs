//! Permissions against a model that tries every key, and the recorded formats.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};
use raft_core::Index;

use super::rights::WRITE;
use super::*;
use crate::api::request_op::Request;
use crate::api::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::store::command::What;
use crate::store::{
    Command, LeaseTerms, Rejection, Store, StoreError, edit_for_restore, is_within,
};

const KEYS: [&str; 6] = ["a", "a\0", "aa", "b", "bb", "c"];
const ENDS: [&str; 8] = ["", "", "\0", "a\0", "aa", "b", "c", "d"];

fn caller(name: &str, generation: Option<u64>) -> Caller {
    Caller::User(Arc::new(Identity { name: name.to_owned(), generation }))
}

fn password(user: &str) -> UserPassword {
    UserPassword { user: user.to_owned(), hash: "hash".to_owned(), options: None }
}

fn member(user: &str, role: &str) -> UserRole {
    UserRole { user: user.to_owned(), role: role.to_owned() }
}

fn permission(role: &str, kind: i32, key: &str, end: &str) -> RolePermission {
    let permission = Some(Permission { kind, key: key.into(), range_end: end.into() });
    RolePermission { role: role.to_owned(), permission }
}

fn login(name: &str, generation: u64, issued: u64) -> AuthChange {
    let identity = Identity { name: name.to_owned(), generation: Some(generation) };
    AuthChange::Login(Login { digest: issued.to_string(), identity, issued, expires: issued + 10 })
}

/// A store that numbers its entries from 1 and keeps them.
#[derive(Default)]
struct Log(Store, Vec<Vec<u8>>);

impl Log {
    /// Enables authentication, with the user `u` (generation 2) and the roles `x` and `y`.
    fn enabled() -> Self {
        let mut log = Self::default();
        for change in [
            AuthChange::AddUser(password(ROOT)),
            AuthChange::AddUser(password("u")),
            AuthChange::GrantRole(member(ROOT, ROOT)),
            AuthChange::AddRole("x".to_owned()),
            AuthChange::AddRole("y".to_owned()),
            AuthChange::Enable(true),
        ] {
            log.change(change).unwrap();
        }
        log
    }

    fn apply(&mut self, entry: Vec<u8>) -> Result<(), Rejection> {
        self.1.push(entry.clone());
        self.0.apply_entry(Index(self.1.len() as u64), &entry.into()).map(drop)
    }

    fn change(&mut self, change: AuthChange) -> Result<(), Rejection> {
        self.apply(caller(ROOT, None).change_entry(change))
    }

    fn run(&mut self, caller: &Caller, what: What) -> Result<(), Rejection> {
        self.apply(caller.command_entry(Command { what: Some(what) }))
    }

    /// Replaces the store with one restored from its backup, and returns the chunks.
    fn restore(&mut self) -> Vec<Vec<u8>> {
        let (mut old, mut chunks, mut more) = (std::mem::take(&mut self.0), Vec::new(), true);
        old.begin_snapshot();
        while more {
            let mut chunk = Vec::new();
            more = old.snapshot_chunk(1000, &mut chunk);
            edit_for_restore(&mut chunk, None).unwrap();
            self.0.restore_chunk(&chunk).unwrap();
            chunks.push(chunk);
        }
        assert_eq!(self.0.auth, old.auth);
        chunks
    }
}

/// The roles of `u`, and the permissions by role, key and range end.
struct Model {
    rng: TestRng,
    roles: BTreeSet<&'static str>,
    permissions: BTreeMap<[&'static str; 3], i32>,
}

impl Model {
    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.next_u32() as usize % all.len()]
    }

    fn allows(&self, kind: i32, key: &[u8], end: &[u8]) -> bool {
        let has = |probe: &[u8]| {
            self.permissions.iter().any(|([role, key, end], granted)| {
                let applies = self.roles.contains(role) && [kind, READ_WRITE].contains(granted);
                applies && is_within(probe, key.as_bytes(), end.as_bytes())
            })
        };
        // Every range starts and ends at one of these.
        let probes = KEYS.iter().chain(&ENDS).flat_map(|key| [key.to_string(), format!("{key}\0")]);
        has(key) && probes.filter(|p| is_within(p.as_bytes(), key, end)).all(|p| has(p.as_bytes()))
    }

    fn allows_lease(&self, store: &Store, id: i64) -> bool {
        let mut keys = store.leases().get(&id).into_iter().flat_map(|lease| &lease.keys);
        keys.all(|key| self.allows(WRITE, key, &[]))
    }

    /// Returns a random operation, and whether `u` may run it.
    fn request(&mut self, store: &Store, depth: u32) -> (Request, bool) {
        let [key, range_end] = [self.pick(&KEYS), self.pick(&ENDS)].map(Bytes::from);
        let (prev_kv, lease) = (self.pick(&[false, true]), self.pick(&[0, 7]));
        let may_read = self.allows(READ, &key, &range_end);
        match self.pick(&[0, 1, 2, 3]) {
            0 => {
                let allowed = self.allows(WRITE, &key, &[]) && self.allows_lease(store, lease);
                let allowed = allowed && (!prev_kv || self.allows(READ, &key, &[]));
                (Request::Put(PutRequest { key, lease, prev_kv, ..Default::default() }), allowed)
            }
            1 => {
                let allowed = self.allows(WRITE, &key, &range_end) && (!prev_kv || may_read);
                (Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv }), allowed)
            }
            2 if depth > 0 => {
                let (success, failure) = (self.request(store, depth - 1), self.request(store, 0));
                let allowed = may_read && success.1 && failure.1;
                let [success, failure] =
                    [success, failure].map(|(op, _)| vec![RequestOp { request: Some(op) }]);
                let compare = vec![Compare { key, range_end, ..Default::default() }];
                (Request::Txn(TxnRequest { compare, success, failure }), allowed)
            }
            _ => (Request::Range(RangeRequest { key, range_end, ..Default::default() }), may_read),
        }
    }

    fn change(&mut self, log: &mut Log) {
        let (role, key, end) = (self.pick(&["x", "y"]), self.pick(&KEYS), self.pick(&ENDS));
        let kind = self.pick(&[READ, WRITE, READ_WRITE, READ_WRITE]);
        let range = permission(role, kind, key, end);
        let (change, succeeds) = match self.rng.next_u32() % 16 {
            0 => {
                self.roles.remove(role);
                self.permissions.retain(|[of, ..], _| *of != role);
                log.change(AuthChange::DeleteRole(role.to_owned())).unwrap();
                (AuthChange::AddRole(role.to_owned()), true)
            }
            1 => (AuthChange::RevokeRole(member("u", role)), self.roles.remove(role)),
            2..6 => {
                self.roles.insert(role);
                (AuthChange::GrantRole(member("u", role)), true)
            }
            6..11 => {
                let is_valid = ["", "\0"].contains(&end) || key < end;
                self.permissions.extend(is_valid.then_some(([role, key, end], kind)));
                (AuthChange::GrantPermission(range), is_valid)
            }
            _ => {
                let existed = self.permissions.remove(&[role, key, end]).is_some();
                (AuthChange::RevokePermission(range), existed)
            }
        };
        assert_eq!(log.change(change).is_ok(), succeeds);
    }
}

#[test]
fn requests_are_permitted_as_in_the_model() {
    let (user, root, mut verdicts) = (caller("u", Some(2)), caller(ROOT, None), [0, 0]);
    for seed in 1..=8 {
        let rng = TestRng::from_seed(RngAlgorithm::XorShift, &[seed; 16]);
        let mut model = Model { rng, roles: BTreeSet::new(), permissions: BTreeMap::new() };
        let mut log = Log::enabled();
        for step in 0..400 {
            model.change(&mut log);
            let _ = log.run(&root, What::Grant(LeaseTerms { id: 7, ttl: 60 }));
            let put = PutRequest { key: model.pick(&KEYS).into(), lease: 7, ..Default::default() };
            log.run(&root, What::Put(put)).unwrap();
            let (what, allowed) = match model.request(&log.0, 2) {
                _ if step % 8 == 0 => (What::Revoke(7), model.allows_lease(&log.0, 7)),
                (Request::Put(put), allowed) => (What::Put(put), allowed),
                (Request::DeleteRange(delete), allowed) => (What::Delete(delete), allowed),
                (request, allowed) => {
                    let success = vec![RequestOp { request: Some(request) }];
                    (What::Txn(TxnRequest { success, ..Default::default() }), allowed)
                }
            };
            let bare = Command { what: Some(what.clone()) }.encode_to_vec();
            assert_eq!(log.apply(bare), Err(AuthError::UserEmpty.into()));
            let (revision, result) = (log.0.revision(), log.run(&user, what));
            let expected = if allowed { Ok(()) } else { Err(AuthError::Denied.into()) };
            assert_eq!(result, expected, "seed {seed}, step {step}");
            assert!(allowed || log.0.revision() == revision);
            verdicts[usize::from(allowed)] += 1;
            if step % 100 == 99 {
                log.restore();
            }
        }
    }
    assert!(verdicts.iter().all(|count| *count > 500), "{verdicts:?}");
}

#[test]
fn tokens_end_with_their_time_their_password_and_their_user() {
    let mut log = Log::enabled();
    log.change(login("u", 2, 100)).unwrap();
    let owners = [109, 110].map(|now| log.0.auth.token_owner("100", now).is_some());
    assert_eq!(owners, [true, false]);
    log.change(login("u", 2, 110)).unwrap();
    assert_eq!(Vec::from_iter(log.0.auth.logins.keys()), ["110"]);

    for changes in [
        vec![AuthChange::SetPassword(password("u"))],
        vec![AuthChange::DeleteUser("u".to_owned()), AuthChange::AddUser(password("u"))],
        vec![AuthChange::Enable(false), AuthChange::Enable(true)],
    ] {
        let generation = log.0.auth.users["u"].generation;
        let user = caller("u", Some(generation));
        assert!(log.0.auth.rights(&user).is_ok());
        changes.into_iter().for_each(|change| log.change(change).unwrap());
        assert_eq!(log.0.auth.rights(&user).err(), Some(AuthError::InvalidToken));
        assert_eq!(log.change(login("u", generation, 120)), Err(AuthError::Failed.into()));
    }
}

/// `format.hex` has one entry per line, and then the first chunk of the snapshot that follows them.
#[test]
fn formats_are_as_recorded_and_unknown_to_earlier_versions() {
    let mut log = Log::enabled();
    let options = Some(UserOptions { no_password: true });
    for change in [
        AuthChange::AddUser(UserPassword { options, ..password("v") }),
        AuthChange::SetPassword(password("u")),
        AuthChange::GrantRole(member("u", "x")),
        AuthChange::GrantRole(member("u", "y")),
        AuthChange::RevokeRole(member("u", "y")),
        AuthChange::GrantPermission(permission("x", WRITE, "a", "b")),
        AuthChange::GrantPermission(permission("x", READ, "c", "")),
        AuthChange::RevokePermission(permission("x", READ, "c", "")),
        AuthChange::DeleteRole("y".to_owned()),
        AuthChange::AddUser(password("w")),
        AuthChange::DeleteUser("w".to_owned()),
        login("u", 8, 100),
    ] {
        log.change(change).unwrap();
    }
    let put = PutRequest { key: "a".into(), ..PutRequest::default() };
    log.run(&caller("u", Some(8)), What::Put(put)).unwrap();
    let chunk = log.restore().remove(0);
    let hex = |bytes: &Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let lines: Vec<_> = log.1.iter().chain([&chunk]).map(hex).collect();
    assert_eq!(lines.join("\n"), include_str!("format.hex").trim_end());

    // Earlier versions decode an entry as `Store::apply` does, and a chunk as a protobuf message.
    for entry in &log.1 {
        assert_eq!(log.0.apply(Index(0), &entry.clone().into()), Err(StoreError::Unknown));
    }
    assert!(<()>::decode(&chunk[..]).is_err());

    log.change(AuthChange::Enable(false)).unwrap();
    log.change(AuthChange::DeleteRole("x".to_owned())).unwrap();
    for user in [ROOT, "u", "v"] {
        log.change(AuthChange::DeleteUser(user.to_owned())).unwrap();
    }
    assert!(log.restore().iter().all(|chunk| <()>::decode(&chunk[..]).is_ok()));
}

/// A scan of all permissions for each step would take 10^12 comparisons here.
#[test]
fn many_permissions_are_indexed_once_for_a_request() {
    let (mut log, key) = (Log::enabled(), |n: u32| format!("{n:05}"));
    log.change(AuthChange::GrantRole(member("u", "x"))).unwrap();
    let adjacent =
        (0..10_000).filter_map(|n| permission("x", READ, &key(n), &key(n + 1)).permission);
    log.0.auth.roles.get_mut("x").unwrap().permissions = adjacent.collect();
    let caller = caller("u", None);
    let rights = log.0.auth.rights(&caller).unwrap();
    for _ in 0..10_000 {
        assert_eq!(rights.read(b"00000", b"10000"), Ok(()));
    }
    assert_eq!(rights.read(b"00000", b"10000\0"), Err(AuthError::Denied));
}
