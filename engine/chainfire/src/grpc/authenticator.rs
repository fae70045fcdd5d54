//! Passwords and tokens.
//!
//! A token is a random string. Its digest is replicated with an expiry time, so every member
//! accepts it until then. A member on which it is in use keeps accepting it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};
use tokio::sync::{Semaphore, watch};
use tonic::Code;

use super::Shared;
use super::comparison::{Comparison, Read};
use super::status::GrpcError;
use crate::machine::Machine;
use crate::node::Condition;
use crate::peer_queries::{AuthVersion, leader_auth_enabled, missing_auth_index};
use crate::store::auth::{Caller, Identity, Login};

/// etcd's default, which takes about 60 ms of a core.
pub(crate) const BCRYPT_COST: u32 = 10;
/// bcrypt ignores the rest of a longer password.
pub(crate) const PASSWORD_BYTES_MAX: usize = 72;
/// How long after its start a member that knows no leader expects to find one.
const STARTUP: Duration = Duration::from_secs(3);
/// How long a request waits for this member to apply a change of the users.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// A member's local authentication state.
pub(crate) struct Authenticator {
    /// Follows the store. It selects code paths, but never grants access.
    enabled: Arc<AtomicBool>,
    /// Whether this member has learned, since its start, if authentication is enabled.
    is_confirmed: AtomicBool,
    /// The leader and a majority have answered the last comparison.
    has_quorum: AtomicBool,
    comparison: watch::Sender<Comparison>,
    started: Instant,
    token_ttl: Duration,
    /// The owner and last use of each token in use here, by digest.
    tokens: Mutex<HashMap<String, (Arc<Identity>, Instant)>>,
    /// Limits bcrypt to half of the cores.
    hashers: Arc<Semaphore>,
}

pub(super) fn token_digest(token: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, token))
}

fn unix_millis() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

fn internal(error: impl std::fmt::Display) -> GrpcError {
    GrpcError(Code::Internal, format!("chainfire: cannot process the credentials: {error}"))
}

impl Authenticator {
    pub(crate) fn new(enabled: Arc<AtomicBool>, token_ttl: Duration) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            enabled,
            is_confirmed: AtomicBool::new(false),
            has_quorum: AtomicBool::new(true),
            comparison: watch::Sender::new(Comparison::default()),
            started: Instant::now(),
            token_ttl,
            tokens: Mutex::default(),
            hashers: Arc::new(Semaphore::new(cores.div_ceil(2))),
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    async fn run_bcrypt<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, GrpcError> {
        let permit = Arc::clone(&self.hashers).acquire_owned().await.map_err(internal)?;
        // The thread holds the permit, because it keeps running if the request is cancelled.
        let done = tokio::task::spawn_blocking(move || (work(), drop(permit)).0);
        done.await.map_err(internal)
    }

    pub(super) async fn hash(&self, password: String) -> Result<String, GrpcError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(GrpcError::new(Code::Unknown, "bcrypt: password length exceeds 72 bytes"));
        }
        self.run_bcrypt(|| bcrypt::hash(password, BCRYPT_COST)).await?.map_err(internal)
    }

    /// Returns whether the password matches. None matches a malformed hash.
    pub(super) async fn verify(&self, password: String, hash: String) -> Result<bool, GrpcError> {
        self.run_bcrypt(move || bcrypt::verify(password, &hash).unwrap_or(false)).await
    }

    /// Returns a new token, and the record that makes it valid.
    pub(super) fn issue(&self, identity: Identity) -> Result<(String, Login), GrpcError> {
        let random: [u8; 24] = generate(&SystemRandom::new()).map_err(internal)?.expose();
        let (token, issued) = (BASE64_URL_SAFE_NO_PAD.encode(random), unix_millis());
        let expires = issued + self.token_ttl.as_millis() as u64;
        let login = Login { digest: token_digest(token.as_bytes()), identity, issued, expires };
        Ok((token, login))
    }

    fn tokens(&self) -> MutexGuard<'_, HashMap<String, (Arc<Identity>, Instant)>> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts to accept a token on this member.
    pub(super) fn remember(&self, digest: String, identity: Identity) -> Arc<Identity> {
        let (mut tokens, identity, now) = (self.tokens(), Arc::new(identity), Instant::now());
        tokens.retain(|_, (_, used)| now - *used < self.token_ttl);
        tokens.insert(digest, (Arc::clone(&identity), now));
        identity
    }

    /// Extends the life of a token that is in use here, and returns its owner.
    pub(super) fn touch(&self, digest: &str) -> Option<Arc<Identity>> {
        let mut tokens = self.tokens();
        let (identity, used) = tokens.get_mut(digest)?;
        (used.elapsed() < self.token_ttl).then(|| {
            *used = Instant::now();
            Arc::clone(identity)
        })
    }
}

impl Shared {
    /// Returns the caller that presents the token with this digest. It may have been revoked.
    pub(super) async fn token_owner(&self, digest: &str) -> Result<Caller, GrpcError> {
        if let Some(identity) = self.authenticator.touch(digest) {
            return Ok(Caller::User(identity));
        }
        let (key, now) = (digest.to_owned(), unix_millis());
        let find = move |machine: &Machine| machine.store.auth().token_owner(&key, now).cloned();
        self.confirm_disabled().await?;
        let mut owner = self.read(true, find.clone()).await?;
        if owner.is_none() && (self.authenticator.is_enabled() || self.has_leader()) {
            // This member may not have applied the login yet.
            owner = self.read(false, find).await?;
        }
        let remember = |owner| Caller::User(self.authenticator.remember(digest.to_owned(), owner));
        Ok(owner.map_or(Caller::InvalidToken, remember))
    }

    /// Call it before serving keys or users from the local state. If this member may have missed
    /// a revocation, or that authentication was enabled, it waits until the member has caught up.
    pub(super) async fn confirm_auth_state(&self) -> Result<(), GrpcError> {
        self.confirm_disabled().await?;
        self.confirm_users().await
    }

    /// Fails if authentication is enabled, and a peer has a change that this member cannot apply.
    pub(super) async fn confirm_users(&self) -> Result<(), GrpcError> {
        if !self.authenticator.is_enabled() {
            return Ok(());
        }
        let (required, mut status) = (self.compare_users().await?, self.status.clone());
        let applied = async { status.wait_for(|it| it.applied.0 >= required).await.is_ok() };
        if tokio::time::timeout(CATCH_UP_TIMEOUT, applied).await == Ok(true) {
            return Ok(());
        }
        let text = "etcdserver: request timed out, this member has not applied the latest change \
                    of users or roles; use another member";
        Err(GrpcError::new(Code::Unavailable, text))
    }

    /// Returns the log index that this member must apply to have the users and roles of its peers.
    async fn compare_users(&self) -> Result<u64, GrpcError> {
        let (arrived, comparison) = (Instant::now(), &self.authenticator.comparison);
        self.find_leader().await;
        let read = {
            let status = self.status.borrow();
            Read::new(arrived, status.node, &status.members.voters, status.leader)
        };
        let mut changes = comparison.subscribe();
        loop {
            if comparison.borrow().due(&read).is_some() {
                let own = self.node.local(|machine| AuthVersion::of(machine.store.auth())).await?;
                self.ask_peers(&read, own);
            }
            let deadline = changes.borrow_and_update().wait_until(&read, Instant::now());
            let Some(deadline) = deadline else { break };
            let _ = tokio::time::timeout_at(deadline.into(), changes.changed()).await;
        }
        let has_quorum = comparison.borrow().has_quorum(&read);
        if self.authenticator.has_quorum.swap(has_quorum, Ordering::Relaxed) && !has_quorum {
            tracing::warn!(
                "the leader or a majority does not answer; local reads are checked against this \
                 member's users, which may be out of date"
            );
        }
        Ok(comparison.borrow().required())
    }

    /// Starts the queries that `read` needs. They outlive it.
    fn ask_peers(&self, read: &Read, own: AuthVersion) {
        let shared = &self.authenticator.comparison;
        shared.send_if_modified(|comparison| {
            while let Some(peer) = comparison.due(read) {
                comparison.start(peer, Instant::now());
                let (node, shared) = (self.node.clone(), shared.clone());
                tokio::spawn(async move {
                    let answer = missing_auth_index(&node, peer, own).await;
                    shared.send_modify(|comparison| comparison.finish(peer, &answer));
                });
            }
            // Only the end of a query wakes other reads.
            false
        });
    }

    /// Returns whether a leader is known. A member that has just started waits for one.
    async fn find_leader(&self) -> bool {
        let (mut status, deadline) = (self.status.clone(), self.authenticator.started + STARTUP);
        let led = async { status.wait_for(|status| status.leader.is_some()).await.is_ok() };
        tokio::time::timeout_at(deadline.into(), led).await.is_ok()
    }

    /// Catches up if authentication is disabled here, but may be enabled on the leader.
    async fn confirm_disabled(&self) -> Result<(), GrpcError> {
        let is_confirmed = &self.authenticator.is_confirmed;
        let condition = || self.node.inspect_health(|health| health.condition);
        let is_behind = matches!(
            condition(),
            Condition::CatchingUp
                | Condition::Lagging
                | Condition::DiskFull
                | Condition::DiskStalled
        );
        if self.authenticator.is_enabled() || is_confirmed.load(Ordering::Relaxed) && !is_behind {
            return Ok(());
        }
        let has_leader = self.find_leader().await;
        let on_leader = leader_auth_enabled(&self.node).await;
        // A member that is cut off may serve its own log: those keys were public when written.
        let must_catch_up = on_leader == Some(true) || condition() == Condition::CatchingUp;
        if on_leader != Some(false) {
            if !has_leader && !must_catch_up {
                return Ok(());
            }
            if let Err(error) = self.read(false, |_| ()).await {
                return if must_catch_up { Err(error) } else { Ok(()) };
            }
        }
        is_confirmed.store(true, Ordering::Relaxed);
        Ok(())
    }
}
