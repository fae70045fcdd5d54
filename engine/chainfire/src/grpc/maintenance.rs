//! The `Maintenance` service.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::NodeId;
use tokio::sync::mpsc::Sender;
use tonic::{Code, Status, Streaming};

use super::Shared;
use super::context::Context;
use super::status::GrpcError;
use crate::api::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest,
    DefragmentResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    MoveLeaderRequest, MoveLeaderResponse, ResponseHeader, SnapshotRequest, SnapshotResponse,
    StatusRequest,
};
use crate::backup;
use crate::node::Condition;
use crate::store::{Hashed, StoreError};

/// The etcd release that the parity tests compare with. Kubernetes selects features by it.
pub(super) const VERSION: &str = "3.6.17";
/// The cluster and storage version of that release.
pub(super) const CLUSTER_VERSION: &str = "3.6.0";
/// Bytes hashed per step.
const HASH_BYTES: usize = 1 << 20;
/// How long a client may pause a snapshot that is sent from memory, which delays all others.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which a snapshot transfer compares this member's users with its peers'.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);

/// A member's version, store size and Raft state.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(string, tag = "2")]
    version: String,
    #[prost(int64, tag = "3")]
    db_size: i64,
    #[prost(uint64, tag = "4")]
    leader: u64,
    #[prost(uint64, tag = "5")]
    raft_index: u64,
    #[prost(uint64, tag = "6")]
    raft_term: u64,
    #[prost(uint64, tag = "7")]
    raft_applied_index: u64,
    #[prost(string, repeated, tag = "8")]
    errors: Vec<String>,
    #[prost(int64, tag = "9")]
    db_size_in_use: i64,
    #[prost(bool, tag = "10")]
    is_learner: bool,
    #[prost(string, tag = "11")]
    storage_version: String,
    #[prost(int64, tag = "12")]
    db_size_quota: i64,
    /// Always empty: no downgrade is in progress.
    #[prost(message, required, tag = "13")]
    downgrade_info: (),
}

pub(super) async fn status(
    shared: Arc<Shared>,
    _: StatusRequest,
) -> Result<StatusResponse, GrpcError> {
    let revision = shared.node.local(|machine| machine.store.revision()).await?;
    let status = shared.node.status();
    let db_size = shared.bytes.load(std::sync::atomic::Ordering::Relaxed) as i64;
    let health = shared.node.health();
    let problem = format!("this member {}: {health}", health.condition);
    let errors = [
        (status.leader.is_none(), "etcdserver: no leader"),
        (shared.is_full(), "memberID has alarm NOSPACE: quota exceeded, puts are rejected"),
        (shared.has_diverged(), "memberID has alarm CORRUPT: its keys differ from its peers'"),
        (health.condition != Condition::Healthy, &problem),
    ];
    let errors = errors.into_iter().filter(|(is, _)| *is).map(|(_, text)| text.to_owned());
    Ok(StatusResponse {
        header: shared.header_at(revision),
        version: VERSION.to_owned(),
        db_size,
        leader: status.leader.map_or(0, |leader| leader.0),
        raft_index: status.commit.0,
        raft_term: status.term.0,
        raft_applied_index: status.applied.0,
        errors: errors.chain(shared.security_warnings()).collect(),
        db_size_in_use: db_size,
        is_learner: status.members.learners.contains(&status.node),
        storage_version: CLUSTER_VERSION.to_owned(),
        db_size_quota: i64::try_from(shared.quota_bytes).unwrap_or(i64::MAX),
        downgrade_info: (),
    })
}

/// Lists this member's alarms, which clear themselves when their cause is gone.
pub(super) async fn alarm(
    context: Context,
    request: AlarmRequest,
) -> Result<AlarmResponse, GrpcError> {
    if request.action != AlarmAction::Get as i32 {
        context.require_root(true).await?;
    }
    if request.action == AlarmAction::Activate as i32 {
        return Err(GrpcError::new(Code::Unimplemented, "alarms cannot be activated manually"));
    }
    let condition = context.node.health().condition;
    let alarms = [
        (AlarmType::NoSpace, context.is_full() || condition == Condition::DiskFull),
        (AlarmType::Corrupt, context.has_diverged() || condition == Condition::Corrupt),
    ];
    let raised = alarms.into_iter().filter(|(_, is_raised)| *is_raised);
    let member_id = context.member_id;
    let alarms = raised.map(|(alarm, _)| AlarmMember { member_id, alarm: alarm as i32 }).collect();
    let revision = context.node.local(|machine| machine.store.revision()).await?;
    Ok(AlarmResponse { header: context.header_at(revision), alarms })
}

pub(super) async fn defragment(
    shared: Arc<Shared>,
    _: DefragmentRequest,
) -> Result<DefragmentResponse, GrpcError> {
    Ok(DefragmentResponse { header: shared.header_at(0) })
}

pub(super) async fn hash(shared: Arc<Shared>, _: HashRequest) -> Result<HashResponse, GrpcError> {
    let found = hash_kv(shared, HashKvRequest::default()).await?;
    Ok(HashResponse { header: found.header, hash: found.hash })
}

pub(super) async fn hash_kv(
    shared: Arc<Shared>,
    request: HashKvRequest,
) -> Result<HashKvResponse, GrpcError> {
    let (mut at, mut hashed) = (request.revision, Hashed::default());
    loop {
        let before = hashed;
        // Hash in steps, because each blocks the node's thread.
        let read = move |machine: &mut crate::machine::Machine| {
            let store = &machine.store;
            let at = if at > 0 { at } else { store.revision() };
            if at > store.revision() {
                return Err(StoreError::FutureRevision);
            }
            if at < store.swept() {
                return Err(StoreError::Compacted);
            }
            let hashed = store.hash_part(at, before, HASH_BYTES);
            Ok((at, hashed, store.revision(), store.compacted()))
        };
        let (revision, compact_revision);
        (at, hashed, revision, compact_revision) = shared.node.local(read).await??;
        if hashed.next.is_none() {
            let (header, hash) = (shared.header_at(revision), hashed.hash);
            return Ok(HashKvResponse { header, hash, compact_revision, hash_revision: at });
        }
    }
}

pub(super) async fn move_leader(
    shared: Arc<Shared>,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, GrpcError> {
    let (status, target) = (shared.node.status(), NodeId(request.target_id));
    if (status.leader, status.node) != (Some(target), target) {
        shared.node.transfer(target).await?;
    }
    Ok(MoveLeaderResponse { header: shared.header_at(0) })
}

/// Checks the caller before a chunk of a snapshot. The peers were last asked at `compared`.
async fn check_root(context: &Context, compared: &mut Instant) -> Result<(), GrpcError> {
    if !context.authenticator.is_enabled() && !context.caller().is_remote() {
        return Ok(());
    } else if compared.elapsed() >= COMPARISON_INTERVAL {
        context.confirm_users().await?;
        *compared = Instant::now();
    }
    context.read_as_caller(true, |rights, _| rights.root()).await
}

/// Takes a snapshot and sends its file. If no file can be written, sends it from memory.
pub(super) async fn snapshot(
    context: Context,
    _: Streaming<SnapshotRequest>,
    responses: Sender<Result<SnapshotResponse, Status>>,
) {
    // A member that is cut off may still have deleted users. Without users it serves, as in etcd.
    let has_users = context.read_if_possible(|machine| !machine.store.auth().users().is_empty());
    if has_users.await.unwrap_or(true) && context.node.read(|_| ()).await.is_err() {
        let text = "etcdserver: snapshot failed: without a quorum, this member's users may be out \
                    of date; use another member, or `chainfire salvage`";
        return drop(responses.send(Err(Status::unavailable(text))).await);
    }
    // A client replaces its file with the result, and that file may be the only backup.
    if matches!(context.read(true, |machine| machine.store.has_had_keys()).await, Ok(false)) {
        let text = "etcdserver: snapshot refused: this member has never had a key, so the result \
                    could replace a backup with an empty one; to load a backup, use `chainfire \
                    restore`, and to save this cluster, put a key first";
        return drop(responses.send(Err(Status::failed_precondition(text))).await);
    }
    let file = context.node.snapshot().await;
    let export = if file.is_none() { context.node.export_snapshot().await } else { None };
    let (parts, runtime) = (responses.clone(), tokio::runtime::Handle::current());
    let send = move || {
        let mut compared = Instant::now();
        let part = |blob, remaining_bytes| {
            // The caller may lose the root role during the transfer.
            if let Err(error) = runtime.block_on(check_root(&context, &mut compared)) {
                // The first error ends the stream.
                let _ = runtime.block_on(parts.send_timeout(Err(error.into()), EXPORT_TIMEOUT));
                return false;
            }
            let (header, blob) = (context.header_at(0), Bytes::from(blob));
            let response = Ok(SnapshotResponse { header, remaining_bytes, blob });
            match file {
                Some(_) => parts.blocking_send(response).is_ok(),
                None => runtime.block_on(parts.send_timeout(response, EXPORT_TIMEOUT)).is_ok(),
            }
        };
        match (&file, export) {
            (Some(file), _) => backup::save(&file.path, context.cluster_id, part),
            (_, Some(export)) => {
                backup::stream(0, |out| export.write_to(out), context.cluster_id, part)
            }
            (None, None) => {
                Err(io::Error::other("nothing is applied yet, or the node has stopped"))
            }
        }
    };
    let sent = tokio::task::spawn_blocking(send).await.map_err(io::Error::other);
    if let Err(error) = sent.and_then(|sent| sent) {
        // Without an error, the client would treat the truncated backup as complete.
        let text = format!("etcdserver: snapshot failed: {error}");
        let _ = responses.send(Err(Status::unavailable(text))).await;
    }
}
