//! Compares node-local state with the peers: lease timers, and checksums of the keys and users.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use raft_core::NodeId;
use ring::digest::{SHA256, digest};
use tokio::time::{sleep, timeout};

use crate::machine::Machine;
use crate::node::RaftNode;
use crate::store::auth::Auth;
use crate::store::{Expiry, Hashed};

/// Interval between checks whether there is anything to compare.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which a silent peer is asked again for its users, in case a message was dropped.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);
/// Lease timers per answer.
const TIMERS_MAX: u32 = 2048;
/// Bytes hashed per step, and the pause between steps.
const HASH_BYTES: usize = 256 << 10;
const HASH_PAUSE: Duration = Duration::from_millis(5);
/// Interval between checksum comparisons, after one that every voter passed and after any other.
const HASH_INTERVAL: Duration = Duration::from_secs(3600);
const HASH_RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// Attempts to reach a peer that is not yet connected or has not yet applied the revision.
const HASH_ATTEMPTS: u32 = 10;

#[derive(Clone, PartialEq, Message)]
struct Query {
    /// Requests up to `timers_max` lease timers, from this lease ID on.
    #[prost(int64, tag = "1")]
    first_lease: i64,
    #[prost(uint32, tag = "2")]
    timers_max: u32,
    /// Requests the next step of a checksum.
    #[prost(message, optional, tag = "3")]
    hash: Option<HashStep>,
    /// Requests a digest of the authentication state, if that has this index.
    #[prost(uint64, optional, tag = "4")]
    auth_index: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct Answer {
    #[prost(message, repeated, tag = "1")]
    timers: Vec<Timer>,
    /// Absent if the revision is not readable on this member.
    #[prost(message, optional, tag = "2")]
    hash: Option<HashStep>,
    #[prost(bytes = "vec", optional, tag = "3")]
    auth_digest: Option<Vec<u8>>,
    /// Absent if authentication is disabled here, but this member may be behind.
    #[prost(bool, optional, tag = "4")]
    auth_enabled: Option<bool>,
    #[prost(message, required, tag = "5")]
    auth_version: AuthVersion,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct AuthVersion {
    /// See [`Auth::index`]. A login also advances it.
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    revision: u64,
}

impl AuthVersion {
    pub(crate) const fn of(auth: &Auth) -> Self {
        Self { index: auth.index(), revision: auth.revision() }
    }

    /// Returns whether it has a change of users or roles that `other` lacks.
    const fn supersedes(self, other: Self) -> bool {
        self.index > other.index && self.revision != other.revision
    }
}

#[derive(Clone, PartialEq, Message)]
struct Timer {
    /// Identifies the lease and its last renewal.
    #[prost(message, required, tag = "1")]
    renewal: Expiry,
    #[prost(uint64, tag = "2")]
    millis_left: u64,
}

#[derive(Clone, PartialEq, Message)]
struct HashStep {
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(uint32, tag = "2")]
    hash: u32,
    #[prost(bytes = "bytes", optional, tag = "3")]
    next: Option<Bytes>,
}

/// Answers an encoded query.
pub(crate) fn answer(machine: &mut Machine, query: &[u8]) -> Vec<u8> {
    let (query, store, now) =
        (Query::decode(query).unwrap_or_default(), &machine.store, Instant::now());
    let leases = store.leases().range(query.first_lease..);
    let timers =
        leases.take(query.timers_max.min(TIMERS_MAX) as usize).filter_map(|(id, lease)| {
            let millis_left = machine.time_left(*id, now)?.as_nanos().div_ceil(1_000_000) as u64;
            Some(Timer { renewal: lease.expiry(*id), millis_left })
        });
    let is_readable = |step: &HashStep| (store.swept()..=store.revision()).contains(&step.revision);
    let hash = query.hash.filter(is_readable).map(|HashStep { revision, hash, next }| {
        let Hashed { hash, next } = store.hash_part(revision, Hashed { hash, next }, HASH_BYTES);
        HashStep { revision, hash, next }
    });
    let auth = store.auth();
    let auth_digest = (query.auth_index == Some(auth.index())).then(|| digest_of(auth));
    // The timers are synchronized after a linearizable read.
    let is_known = auth.is_enabled() || machine.timers_synced.is_some();
    let auth_enabled = is_known.then_some(auth.is_enabled());
    let auth_version = AuthVersion::of(auth);
    Answer { timers: timers.collect(), hash, auth_digest, auth_enabled, auth_version }
        .encode_to_vec()
}

fn digest_of(auth: &Auth) -> Vec<u8> {
    digest(&SHA256, &auth.encode_to_vec()).as_ref().to_vec()
}

/// Queries any member, including this one.
async fn ask(node: &RaftNode<Machine>, member: NodeId, query: Query) -> Option<Answer> {
    let query = query.encode_to_vec();
    let data = if member == node.status().node {
        node.local(move |machine| answer(machine, &query)).await.ok()?.into()
    } else {
        timeout(ANSWER_TIMEOUT, node.query(member, query)).await.ok()??
    };
    Answer::decode(data).ok()
}

fn other_voters(node: &RaftNode<Machine>) -> Vec<NodeId> {
    let status = node.status();
    status.members.voters.into_iter().filter(|id| *id != status.node).collect()
}

/// Returns the time that the leader's timer has left for this renewal of a lease, if it answers.
pub(crate) async fn leader_time_left(
    node: &RaftNode<Machine>,
    renewal: Expiry,
) -> Option<Duration> {
    let query = Query { first_lease: renewal.id, timers_max: 1, ..Query::default() };
    let timer = ask(node, node.status().leader?, query).await?.timers.pop()?;
    (timer.renewal == renewal).then(|| Duration::from_millis(timer.millis_left))
}

/// Returns whether authentication is enabled on the leader, if that knows and answers.
pub(crate) async fn leader_auth_enabled(node: &RaftNode<Machine>) -> Option<bool> {
    ask(node, node.status().leader?, Query::default()).await?.auth_enabled
}

/// A peer is disconnected, or its answer is malformed.
pub(crate) struct Unreachable;

/// Returns the log index of a peer's users and roles, if it reports a change that `own` lacks.
/// Keeps asking while the peer is connected but silent.
pub(crate) async fn missing_auth_index(
    node: &RaftNode<Machine>,
    peer: NodeId,
    own: AuthVersion,
) -> Result<Option<u64>, Unreachable> {
    loop {
        let query = node.query(peer, Query::default().encode_to_vec());
        if let Ok(data) = timeout(RESEND_INTERVAL, query).await {
            let answer = data.and_then(|data| Answer::decode(data).ok()).ok_or(Unreachable)?;
            let theirs = answer.auth_version;
            return Ok(theirs.supersedes(own).then_some(theirs.index));
        }
    }
}

/// Returns whether a peer has other users, roles or tokens after the same commands.
async fn auth_differs(node: &RaftNode<Machine>, peer: NodeId) -> Option<bool> {
    let own =
        |machine: &mut Machine| (machine.store.auth().index(), digest_of(machine.store.auth()));
    let (index, own) = node.local(own).await.ok()?;
    let query = Query { auth_index: Some(index), ..Query::default() };
    Some(ask(node, peer, query).await?.auth_digest? != own)
}

/// Adopts the shortest lease timers of the voters after every restart, snapshot and election. No
/// member's timer runs early, so neither does the shortest.
pub(crate) async fn sync_lease_timers(node: RaftNode<Machine>) {
    while let Ok(synced) = node.local(|machine| machine.timers_synced).await {
        let status = node.status();
        let term = Some(status.term);
        // The read waits until this member has applied the renewals that the peers time.
        if status.leader.is_some() && synced != term && node.read(|_| ()).await.is_ok() {
            // The loop ends if the node has stopped.
            let _ = node.local(move |machine| machine.timers_synced = term).await;
            for peer in other_voters(&node) {
                adopt_timers(&node, peer).await;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn adopt_timers(node: &RaftNode<Machine>, peer: NodeId) -> Option<()> {
    let mut first_lease = i64::MIN;
    loop {
        let query = Query { first_lease, timers_max: TIMERS_MAX, ..Query::default() };
        let timers = ask(node, peer, query).await?.timers;
        let last = timers.last()?.renewal.id;
        let adopt = move |machine: &mut Machine| {
            let now = Instant::now();
            for Timer { renewal, millis_left } in timers {
                machine.adopt_timer(&renewal, Duration::from_millis(millis_left), now);
            }
        };
        node.local(adopt).await.ok()?;
        first_lease = last.checked_add(1)?;
    }
}

/// Returns a member's `HashKV` checksum at `revision`, if it can compute it.
async fn hash(node: &RaftNode<Machine>, member: NodeId, revision: i64) -> Option<u32> {
    let Hashed { hash, next } = Hashed::default();
    let (mut step, mut failures) = (HashStep { revision, hash, next }, 0);
    while failures < HASH_ATTEMPTS {
        let query = Query { hash: Some(step.clone()), ..Query::default() };
        match ask(node, member, query).await.and_then(|answer| answer.hash) {
            Some(HashStep { hash, next: None, .. }) => return Some(hash),
            Some(next) => {
                step = next;
                sleep(HASH_PAUSE).await;
            }
            None => {
                failures += 1;
                sleep(POLL_INTERVAL).await;
            }
        }
    }
    None
}

/// Compares this member's keys and users with the voters' at startup and then periodically, and
/// stores the number that differ in `diverged`.
pub(crate) async fn compare_hashes(node: RaftNode<Machine>, diverged: Arc<AtomicUsize>) {
    while !node.status().stopped {
        let Ok(revision) = node.read(|machine| machine.store.revision()).await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let peers = other_voters(&node);
        let (mut equal, mut different) = (0, 0);
        let own =
            if peers.is_empty() { None } else { hash(&node, node.status().node, revision).await };
        if let Some(own) = own {
            for peer in &peers {
                let users_differ = auth_differs(&node, *peer).await == Some(true);
                match hash(&node, *peer, revision).await {
                    Some(theirs) if theirs == own && !users_differ => equal += 1,
                    Some(theirs) => {
                        different += 1;
                        tracing::error!(
                            %peer, revision, own, theirs, users_differ,
                            "replicas have diverged; compare `etcdctl endpoint hashkv --cluster` \
                             and move the data directory of the member that differs aside"
                        );
                    }
                    None => {}
                }
            }
            diverged.store(different, Ordering::Relaxed);
        }
        sleep(if equal == peers.len() { HASH_INTERVAL } else { HASH_RETRY_INTERVAL }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_auth_version_has_a_fixed_format_and_a_login_supersedes_nothing() {
        let version = |index, revision| AuthVersion { index, revision };
        let answer = Answer { auth_version: version(9, 3), ..Answer::default() };
        assert_eq!(answer.encode_to_vec(), [0x2a, 4, 8, 9, 16, 3]);
        let others = [version(8, 2), version(8, 3), version(10, 4)];
        assert_eq!(others.map(|other| version(9, 3).supersedes(other)), [true, false, false]);
    }
}
