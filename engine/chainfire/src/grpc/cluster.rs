//! The `Cluster` service. Membership comes from Raft; member names and URLs come from the store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::{ConfState, NodeId};
use tonic::Code;

use super::Shared;
use super::lease::random;
use super::status::{GrpcError, change_failure};
use crate::api::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use crate::machine::{Machine, address_of};
use crate::node::{ChangeError, ChangeRefusal, NodeHealth};
use crate::store::command::What;

/// How long adding a voter waits for the present voters to report that they are healthy.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The store's revision and member records.
type Records = (i64, BTreeMap<u64, Member>);

fn records(machine: &Machine) -> Records {
    (machine.store.revision(), machine.store.members().clone())
}

async fn members(shared: &Shared) -> Result<(Option<ResponseHeader>, Vec<Member>), GrpcError> {
    Ok(describe(shared, shared.read(false, records).await?))
}

fn describe(
    shared: &Shared,
    (revision, mut known): Records,
) -> (Option<ResponseHeader>, Vec<Member>) {
    let ConfState { voters, voters_outgoing, learners, .. } = shared.node.status().members;
    let voters = voters.into_iter().chain(voters_outgoing).map(|id| (id.0, false));
    let mut all: Vec<_> = voters.chain(learners.into_iter().map(|id| (id.0, true))).collect();
    all.sort_unstable();
    all.dedup_by_key(|(id, _)| *id);
    // An initial member has no record until it has started.
    let unstarted = |id| {
        let peer_urls = shared.peers.get(&id).cloned().into_iter().collect();
        Member { id, peer_urls, ..Member::default() }
    };
    let member = |(id, is_learner)| Member {
        is_learner,
        ..known.remove(&id).unwrap_or_else(|| unstarted(id))
    };
    (shared.header_at(revision), all.into_iter().map(member).collect())
}

fn check_urls(urls: &[String]) -> Result<(), GrpcError> {
    let valid = !urls.is_empty()
        && urls.iter().all(|url| address_of(url).is_some_and(|address| !address.is_wildcard()));
    let text = "etcdserver: given member URLs are invalid";
    if valid { Ok(()) } else { Err(GrpcError::new(Code::InvalidArgument, text)) }
}

/// Fails if a member other than `id` has one of the peer addresses in `urls`.
fn check_unused(members: &[Member], id: u64, urls: &[String]) -> Result<(), GrpcError> {
    let mut used = members.iter().filter(|member| member.id != id).flat_map(|m| &m.peer_urls);
    if used.any(|used| urls.iter().any(|url| address_of(url) == address_of(used))) {
        return Err(GrpcError::new(
            Code::FailedPrecondition,
            "etcdserver: Peer URLs already exists",
        ));
    }
    Ok(())
}

fn unhealthy() -> GrpcError {
    GrpcError::new(Code::Unavailable, "etcdserver: unhealthy cluster")
}

/// Fails unless every voter is healthy. A further voter would raise the quorum while the failed
/// one still counts towards it.
async fn check_healthy(shared: &Shared) -> Result<(), GrpcError> {
    let deadline = Instant::now() + HEALTH_TIMEOUT;
    while shared.node.inspect_health(NodeHealth::is_degraded) {
        if Instant::now() >= deadline {
            tracing::warn!("refused to add a voter: {}", shared.node.health());
            return Err(unhealthy());
        }
        tokio::time::sleep(HEALTH_POLL_INTERVAL).await;
    }
    Ok(())
}

pub(super) async fn add(
    shared: Arc<Shared>,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, GrpcError> {
    check_urls(&request.peer_urls)?;
    let (_, present) = members(&shared).await?;
    let id = random() as u64;
    check_unused(&present, id, &request.peer_urls)?;
    if !request.is_learner {
        check_healthy(&shared).await?;
    }
    // Every member starts as a learner. A voter requests its own promotion once caught up.
    let (peer_urls, is_learner) = (request.peer_urls, request.is_learner);
    let member = Member { id, peer_urls, is_learner, ..Member::default() };
    shared.done(What::Introduce(member.clone())).await?;
    let added = shared.node.add_learner(NodeId(id)).await;
    if let Err(error) = added {
        let error = change_failure(error, shared.has_leader());
        // Best effort: a leftover record of a non-member is never listed.
        let _ = shared.done(What::Forget(id)).await;
        return Err(error);
    }
    let (header, members) = members(&shared).await?;
    if let Err(error) = check_unused(&members, id, &member.peer_urls) {
        // A concurrent request added the same address.
        let removed = shared.node.remove(NodeId(id)).await;
        removed.map_err(|error| change_failure(error, shared.has_leader()))?;
        let _ = shared.done(What::Forget(id)).await;
        return Err(error);
    }
    let member = members.iter().find(|member| member.id == id).cloned();
    Ok(MemberAddResponse { header, member, members })
}

pub(super) async fn remove(
    shared: Arc<Shared>,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, GrpcError> {
    let (header, mut members) = members(&shared).await?;
    let place = members.iter().position(|member| member.id == request.id).ok_or_else(unknown)?;
    let member = members.remove(place);
    // This node could not delete its own record after its removal.
    let is_self = request.id == shared.member_id;
    if is_self {
        match shared.done(What::Forget(request.id)).await {
            // A member that never registered has no record.
            Ok(_) | Err(GrpcError(Code::NotFound, _)) => {}
            Err(refused) => return Err(refused),
        }
    }
    if let Err(error) = shared.node.remove(NodeId(request.id)).await {
        let has_leader = shared.has_leader();
        if is_self {
            // If this fails too, the member registers again at its next start.
            let _ = shared.done(What::Introduce(member)).await;
        }
        let is_unsafe = error == ChangeError::Refused(ChangeRefusal::Behind);
        return Err(if is_unsafe { unhealthy() } else { change_failure(error, has_leader) });
    }
    if !is_self {
        // Best effort, and without waiting for the election that follows a leader's removal.
        tokio::spawn(async move { drop(shared.done(What::Forget(request.id)).await) });
    }
    Ok(MemberRemoveResponse { header, members })
}

fn unknown() -> GrpcError {
    GrpcError::new(Code::NotFound, "etcdserver: member not found")
}

async fn find(shared: &Shared, id: u64) -> Result<Member, GrpcError> {
    let (_, members) = members(shared).await?;
    let found = members.into_iter().find(|member| member.id == id);
    found.ok_or_else(unknown)
}

pub(super) async fn update(
    shared: Arc<Shared>,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, GrpcError> {
    let member = find(&shared, request.id).await?;
    check_urls(&request.peer_urls)?;
    check_unused(&members(&shared).await?.1, request.id, &request.peer_urls)?;
    let member = Member { peer_urls: request.peer_urls, ..member };
    shared.done(What::Introduce(member)).await?;
    let (header, members) = members(&shared).await?;
    Ok(MemberUpdateResponse { header, members })
}

pub(super) async fn list(
    shared: Arc<Shared>,
    request: MemberListRequest,
) -> Result<MemberListResponse, GrpcError> {
    let (header, members) = if request.linearizable {
        members(&shared).await?
    } else {
        describe(&shared, shared.read_if_possible(records).await?)
    };
    Ok(MemberListResponse { header, members })
}

pub(super) async fn promote(
    shared: Arc<Shared>,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, GrpcError> {
    find(&shared, request.id).await?;
    let promoted = shared.node.promote(NodeId(request.id)).await;
    promoted.map_err(|error| change_failure(error, shared.has_leader()))?;
    let (header, members) = members(&shared).await?;
    Ok(MemberPromoteResponse { header, members })
}
