//! The `Maintenance` service.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use tokio::sync::mpsc::Sender;
use tonic::{Code, Status, Streaming};

use super::Shared;
use super::status::GrpcError;
use crate::api::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest,
    DefragmentResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest,
    StatusResponse,
};
use crate::backup;
use crate::node::Condition;
use crate::store::{Hashed, StoreError};

/// The etcd version reported to clients: the first 3.4 release whose progress notifications never
/// overtake events. Kubernetes requires that to serve lists from its watch cache.
pub(super) const VERSION: &str = "3.4.31";
/// Bytes hashed per step.
const HASH_BYTES: usize = 1 << 20;
/// How long a client may pause a snapshot that is sent from memory, which delays all others.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(30);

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
        errors: errors.collect(),
        db_size_in_use: db_size,
        is_learner: status.members.learners.contains(&status.node),
    })
}

/// Lists this member's alarms, which clear themselves when their cause is gone.
pub(super) async fn alarm(
    shared: Arc<Shared>,
    request: AlarmRequest,
) -> Result<AlarmResponse, GrpcError> {
    if request.action == AlarmAction::Activate as i32 {
        return Err(GrpcError::new(Code::Unimplemented, "alarms cannot be activated manually"));
    }
    let condition = shared.node.health().condition;
    let alarms = [
        (AlarmType::NoSpace, shared.is_full() || condition == Condition::DiskFull),
        (AlarmType::Corrupt, shared.has_diverged() || condition == Condition::Corrupt),
    ];
    let raised = alarms.into_iter().filter(|(_, is_raised)| *is_raised);
    let member_id = shared.member_id;
    let alarms = raised.map(|(alarm, _)| AlarmMember { member_id, alarm: alarm as i32 }).collect();
    Ok(AlarmResponse { header: shared.header_at(0), alarms })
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

/// Takes a snapshot and sends its file. If no file can be written, sends it from memory.
pub(super) async fn snapshot(
    shared: Arc<Shared>,
    _: Streaming<SnapshotRequest>,
    responses: Sender<Result<SnapshotResponse, Status>>,
) {
    let file = shared.node.snapshot().await;
    let export = if file.is_none() { shared.node.export_snapshot().await } else { None };
    let (parts, runtime) = (responses.clone(), tokio::runtime::Handle::current());
    let send = move || {
        let part = |blob, remaining_bytes| {
            let (header, blob) = (shared.header_at(0), Bytes::from(blob));
            let response = Ok(SnapshotResponse { header, remaining_bytes, blob });
            match file {
                Some(_) => parts.blocking_send(response).is_ok(),
                None => runtime.block_on(parts.send_timeout(response, EXPORT_TIMEOUT)).is_ok(),
            }
        };
        match (&file, export) {
            (Some(file), _) => backup::save(&file.path, shared.cluster_id, part),
            (_, Some(export)) => {
                backup::stream(0, |out| export.write_to(out), shared.cluster_id, part)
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
