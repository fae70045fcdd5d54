//! The thread that polls peers and stores the [`IdentityState`]. It sleeps once the UUID is known,
//! unless a peer is lost or must be looked up at its address.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use raft_core::NodeId;

use super::ClusterIdentity;
use super::authenticated::{AUTHENTICATED_FILE, AuthenticatedPeers};
use super::error::HandshakeError;
use super::handshake::Inquiry;
use super::state::{IDENTITY_FILE, IdentityState};
use super::verifier::Verifier;
use crate::inquiry::converse;
use crate::tls::Tls;

/// The time before the first warning about awaited peers, and between warnings.
const WARNING_DELAYS: (Duration, Duration) = (Duration::from_secs(4), Duration::from_secs(60));
/// The time between attempts to store the state, as on a full disk.
const STORE_RETRY: Duration = Duration::from_secs(5);

type Addresses = dyn Fn(NodeId) -> Vec<SocketAddr> + Send + Sync;
type Store = dyn FnMut(Record<'_>) -> io::Result<()> + Send;

/// The contents of a file that the [`Agent`] keeps current.
#[derive(Clone, Copy, Debug)]
pub enum Record<'a> {
    /// Those of [`IDENTITY_FILE`].
    State(&'a IdentityState),
    /// Those of [`AUTHENTICATED_FILE`].
    Peers(&'a AuthenticatedPeers),
}

/// The running thread. Dropping this stops it.
#[derive(Debug)]
pub struct Agent {
    identity: ClusterIdentity,
    is_stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

struct Worker {
    identity: ClusterIdentity,
    tls: Option<Tls>,
    addresses: Arc<Addresses>,
    store: Box<Store>,
    remedy: &'static str,
    store_at: Duration,
    warn_at: Duration,
    /// The node is known to be a copy, and has logged that.
    is_copy: bool,
}

impl Agent {
    /// Starts driving `identity`, whose members must be set. `addresses` returns where to find a
    /// peer or this node, and `store` makes a record durable; both may block. `remedy` ends the
    /// warning of a founder that waits for the others.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(
        identity: ClusterIdentity,
        tls: Option<Tls>,
        addresses: impl Fn(NodeId) -> Vec<SocketAddr> + Send + Sync + 'static,
        store: impl FnMut(Record<'_>) -> io::Result<()> + Send + 'static,
        remedy: &'static str,
    ) -> io::Result<Self> {
        let worker = Worker {
            identity: identity.clone(),
            tls,
            addresses: Arc::new(addresses),
            store: Box::new(store),
            remedy,
            store_at: Duration::ZERO,
            warn_at: WARNING_DELAYS.0,
            is_copy: false,
        };
        let is_stopping = Arc::new(AtomicBool::new(false));
        let (name, stop) =
            (format!("n{}-identity", identity.lock().own().node), is_stopping.clone());
        let thread = thread::Builder::new().name(name).spawn(move || worker.run(&stop))?;
        Ok(Self { identity, is_stopping, thread: Some(thread) })
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.identity.update(|_| self.is_stopping.store(true, Ordering::Relaxed));
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("cluster identity thread exited abnormally");
        }
    }
}

/// Calls `ask` for all addresses at once, so that a dead one delays no other. Returns whether any
/// has replied.
fn ask_all(addrs: &[SocketAddr], ask: &(impl Fn(SocketAddr) -> bool + Sync)) -> bool {
    let Some((first, others)) = addrs.split_first() else { return false };
    thread::scope(|scope| {
        let spawn =
            |addr: SocketAddr| thread::Builder::new().spawn_scoped(scope, move || ask(addr));
        let threads = Vec::from_iter(others.iter().map(|addr| (*addr, spawn(*addr))));
        let mut has_replied = ask(*first);
        for (addr, thread) in threads {
            has_replied |= thread.map_or_else(|_| ask(addr), |it| it.join().unwrap_or(false));
        }
        has_replied
    })
}

impl Worker {
    fn run(mut self, is_stopping: &AtomicBool) {
        let (started, identity) = (Instant::now(), self.identity.clone());
        loop {
            let mut verifier = identity.lock();
            if is_stopping.load(Ordering::Relaxed) {
                return;
            }
            let now = started.elapsed();
            let next = verifier.advance(now).filter(|_| now >= self.store_at);
            let unstored = verifier.unstored_peers();
            let retry = unstored.as_ref().map(|_| STORE_RETRY);
            let peers = unstored.filter(|_| now >= self.store_at);
            let polls = if next.is_none() { verifier.take_polls(now) } else { Vec::new() };
            if next.is_none() && peers.is_none() && polls.is_empty() {
                let was_copy = std::mem::replace(&mut self.is_copy, verifier.is_copy());
                if self.is_copy && !was_copy {
                    tracing::error!("refusing all peers: {}", HandshakeError::Copy);
                }
                if now >= self.warn_at {
                    self.warn(&verifier, now);
                }
                // The lock is held since the work was checked, so no wake-up is lost.
                let wait = verifier.next_wait().or(retry).unwrap_or(Duration::MAX);
                let woken = identity.0.changed.wait_timeout(verifier, wait);
                drop(woken.unwrap_or_else(PoisonError::into_inner));
                continue;
            }
            drop(verifier);
            next.into_iter().for_each(|state| self.store(state, started));
            polls.into_iter().for_each(|peer| self.poll(peer));
            peers.into_iter().for_each(|peers| self.store_peers(peers, started));
        }
    }

    fn store(&mut self, state: IdentityState, started: Instant) {
        if let Err(error) = (self.store)(Record::State(&state)) {
            tracing::warn!(%error, "failed to write {IDENTITY_FILE}; the node has no cluster UUID");
            self.store_at = started.elapsed() + STORE_RETRY;
            return;
        }
        self.identity.stored(state, started.elapsed());
        if let Some(uuid) = state.uuid() {
            tracing::info!(uuid = %format_args!("{uuid:032x}"), "cluster UUID recorded");
        }
    }

    fn store_peers(&mut self, peers: AuthenticatedPeers, started: Instant) {
        let result = (self.store)(Record::Peers(&peers));
        if let Err(error) = &result {
            tracing::warn!(%error, "failed to write {AUTHENTICATED_FILE}; retrying");
            self.store_at = started.elapsed() + STORE_RETRY;
        }
        self.identity.peers_stored(result.is_ok().then_some(peers));
    }

    /// Polls `peer` on a thread of its own, so that a slow peer delays no other.
    fn poll(&self, peer: NodeId) {
        let (identity, tls) = (self.identity.clone(), self.tls.clone());
        let addresses = Arc::clone(&self.addresses);
        let poll = move || {
            let ask = |addr| {
                let begin =
                    |channel, out: &mut Vec<u8>| Inquiry::new(identity.clone(), peer, channel, out);
                let asked = converse((peer, addr), tls.as_ref(), begin, Inquiry::read);
                asked
                    .inspect_err(|error| tracing::debug!(%peer, %addr, %error, "poll failed"))
                    .is_ok()
            };
            // Of several addresses, some may be stale and belong to another cluster.
            let mut addrs = addresses(peer);
            addrs.extend(identity.introduced_addr(peer));
            identity.poll_ended(peer, ask_all(&addrs, &ask));
        };
        if let Err(error) = thread::Builder::new().name("identity-poll".into()).spawn(poll) {
            tracing::warn!(%peer, %error, "failed to start a thread to poll a peer");
            self.identity.poll_ended(peer, false);
        }
    }

    fn warn(&mut self, verifier: &Verifier, now: Duration) {
        self.warn_at = now + WARNING_DELAYS.1;
        let numbers = |nodes: Vec<NodeId>| Vec::from_iter(nodes.into_iter().map(|node| node.0));
        let (nodes, disagreeing) = (numbers(verifier.awaited()), numbers(verifier.disagreeing()));
        if !disagreeing.is_empty() {
            tracing::warn!(
                nodes = ?disagreeing,
                "cannot found a cluster with these nodes: they and this one disagree about the \
                 voters or the number of the initial groups. Give all founders the same nodes, \
                 groups, replicas and cores, and restart them"
            );
        }
        let unlisted = numbers(verifier.unlisted_members());
        if !unlisted.is_empty() {
            tracing::warn!(
                nodes = ?unlisted,
                "not founding a cluster: the data directory is new, but these nodes of a running \
                 cluster remember this one. To join them, add them to the configured nodes, set \
                 `join` and restart. To found a new cluster or run a restored one, stop them and \
                 restart this node"
            );
        }
        let restored = numbers(verifier.restored_otherwise());
        if !restored.is_empty() {
            tracing::warn!(
                nodes = ?restored,
                "cannot share a cluster with these nodes: they and this one were not restored from \
                 the same backup, or they have run since an earlier restore. To join their \
                 cluster, move this node's data directory aside and restart it with `join`. \
                 Otherwise restore the same file with the same flags on each member"
            );
        }
        if verifier.abstains() && !self.is_copy {
            tracing::warn!(
                "not voting on the cluster UUID: neither this node nor a peer can dial this \
                 node's peer address"
            );
        }
        if nodes.is_empty() || self.is_copy {
            return;
        }
        match verifier.state().is_new() {
            true => tracing::warn!(
                ?nodes,
                "waiting for these nodes to start: the data directory is new, and the founders of \
                 a cluster must reach each other's peer ports. {}",
                self.remedy
            ),
            false => tracing::warn!(
                ?nodes,
                "cannot verify that these nodes belong to this cluster, which has no UUID yet; \
                 check that each can dial the other's peer port"
            ),
        }
    }
}
