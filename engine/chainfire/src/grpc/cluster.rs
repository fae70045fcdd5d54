//! The `Cluster` service. Membership comes from Raft; member names and URLs come from the store.

use std::sync::Arc;

use raft_core::{ConfState, NodeId};
use tonic::Code;

use super::lease::random;
use super::status::GrpcError;
use super::{Shared, unexpected};
use crate::api::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use crate::machine::address_of;
use crate::store::Reply;
use crate::store::command::What;

async fn members(shared: &Shared) -> Result<(Option<ResponseHeader>, Vec<Member>), GrpcError> {
    let read = |machine: &crate::machine::Machine| {
        (machine.store.revision(), machine.store.members().clone())
    };
    let (revision, mut known) = shared.node.read(read).await?;
    let ConfState { voters, voters_outgoing, learners, .. } = shared.node.status().members;
    let voters = voters.into_iter().chain(voters_outgoing).map(|id| (id.0, false));
    let mut all: Vec<_> = voters.chain(learners.into_iter().map(|id| (id.0, true))).collect();
    all.sort_unstable();
    all.dedup_by_key(|(id, _)| *id);
    let member = |(id, is_learner)| Member {
        is_learner,
        ..known.remove(&id).unwrap_or_else(|| Member { id, ..Member::default() })
    };
    Ok((shared.header_at(revision), all.into_iter().map(member).collect()))
}

fn check_urls(urls: &[String]) -> Result<(), GrpcError> {
    let valid = !urls.is_empty() && urls.iter().all(|url| address_of(url).is_some());
    let text = "etcdserver: given member URLs are invalid";
    if valid { Ok(()) } else { Err(GrpcError::new(Code::InvalidArgument, text)) }
}

pub(super) async fn add(
    shared: Arc<Shared>,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, GrpcError> {
    check_urls(&request.peer_urls)?;
    let (_, present) = members(&shared).await?;
    let taken = |member: &Member| member.peer_urls.iter().any(|u| request.peer_urls.contains(u));
    if present.iter().any(taken) {
        let text = "etcdserver: Peer URLs already exists";
        return Err(GrpcError::new(Code::FailedPrecondition, text));
    }
    let id = random() as u64;
    // Every member starts as a learner. A voter requests its own promotion once caught up.
    let (peer_urls, is_learner) = (request.peer_urls, request.is_learner);
    let member = Member { id, peer_urls, is_learner, ..Member::default() };
    shared.done(What::Introduce(member.clone())).await?;
    let added = shared.node.add_learner(NodeId(id)).await;
    if let Err(error) = added {
        // Best effort: a leftover record of a non-member is never listed.
        let _ = shared.done(What::Forget(id)).await;
        return Err(error.into());
    }
    let (header, members) = members(&shared).await?;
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
    // Delete the record first: this node may be the one removed, and could not do it afterwards.
    match shared.done(What::Forget(request.id)).await {
        // A member that never registered has no record.
        Ok(_) | Err(GrpcError(Code::NotFound, _)) => {}
        Err(refused) => return Err(refused),
    }
    if let Err(error) = shared.node.remove(NodeId(request.id)).await {
        // If this fails too, the member registers again at its next start.
        let _ = shared.done(What::Introduce(member)).await;
        return Err(error.into());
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
    let member = Member { peer_urls: request.peer_urls, ..member };
    let Reply::Done(..) = shared.command(What::Introduce(member)).await? else {
        return Err(unexpected());
    };
    let (header, members) = members(&shared).await?;
    Ok(MemberUpdateResponse { header, members })
}

pub(super) async fn list(
    shared: Arc<Shared>,
    _: MemberListRequest,
) -> Result<MemberListResponse, GrpcError> {
    let (header, members) = members(&shared).await?;
    Ok(MemberListResponse { header, members })
}

pub(super) async fn promote(
    shared: Arc<Shared>,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, GrpcError> {
    find(&shared, request.id).await?;
    shared.node.promote(NodeId(request.id)).await?;
    let (header, members) = members(&shared).await?;
    Ok(MemberPromoteResponse { header, members })
}
