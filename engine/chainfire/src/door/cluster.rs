//! The service `Cluster`.
//!
//! Who the members are the group says; by what name and where they are reached the store does.

use std::sync::Arc;

use raft_core::{ConfState, NodeId};
use tonic::Code;

use super::lease::random;
use super::status::Refused;
use super::{Shared, unexpected};
use crate::api::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use crate::machine::address_of;
use crate::store::Reply;
use crate::store::command::What;

async fn members(door: &Shared) -> Result<(Option<ResponseHeader>, Vec<Member>), Refused> {
    let look = |machine: &crate::machine::Machine| {
        (machine.store.revision(), machine.store.members().clone())
    };
    let (revision, mut known) = door.node.read(look).await?;
    let ConfState { voters, voters_outgoing, learners, .. } = door.node.status().members;
    let voters = voters.into_iter().chain(voters_outgoing).map(|id| (id.0, false));
    let mut all: Vec<_> = voters.chain(learners.into_iter().map(|id| (id.0, true))).collect();
    all.sort_unstable();
    all.dedup_by_key(|(id, _)| *id);
    let member = |(id, is_learner)| Member {
        is_learner,
        ..known.remove(&id).unwrap_or_else(|| Member { id, ..Member::default() })
    };
    Ok((door.header_at(revision), all.into_iter().map(member).collect()))
}

fn check_urls(urls: &[String]) -> Result<(), Refused> {
    let sound = !urls.is_empty() && urls.iter().all(|url| address_of(url).is_some());
    let text = "etcdserver: given member URLs are invalid";
    if sound { Ok(()) } else { Err(Refused::new(Code::InvalidArgument, text)) }
}

pub(super) async fn add(
    door: Arc<Shared>,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, Refused> {
    check_urls(&request.peer_urls)?;
    let (_, present) = members(&door).await?;
    let taken = |member: &Member| member.peer_urls.iter().any(|u| request.peer_urls.contains(u));
    if present.iter().any(taken) {
        let text = "etcdserver: Peer URLs already exists";
        return Err(Refused::new(Code::FailedPrecondition, text));
    }
    let id = random() as u64;
    // One that is to vote asks for its vote itself, once it has caught up.
    let (peer_urls, is_learner) = (request.peer_urls, request.is_learner);
    let member = Member { id, peer_urls, is_learner, ..Member::default() };
    door.done(What::Introduce(member.clone())).await?;
    let added = door.node.add_learner(NodeId(id)).await;
    if let Err(error) = added {
        // Nobody else knows it: it may stay if this fails too.
        let _ = door.done(What::Forget(id)).await;
        return Err(error.into());
    }
    let (header, members) = members(&door).await?;
    let member = members.iter().find(|member| member.id == id).cloned();
    Ok(MemberAddResponse { header, member, members })
}

pub(super) async fn remove(
    door: Arc<Shared>,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Refused> {
    let (header, mut members) = members(&door).await?;
    let place = members.iter().position(|member| member.id == request.id).ok_or_else(unknown)?;
    let member = members.remove(place);
    // First, since who is removed hears of nothing later, and that may be this node.
    match door.done(What::Forget(request.id)).await {
        // One that has never said who it is.
        Ok(_) | Err(Refused(Code::NotFound, _)) => {}
        Err(refused) => return Err(refused),
    }
    if let Err(error) = door.node.remove(NodeId(request.id)).await {
        // It says so itself when it next starts, if this fails too.
        let _ = door.done(What::Introduce(member)).await;
        return Err(error.into());
    }
    Ok(MemberRemoveResponse { header, members })
}

fn unknown() -> Refused {
    Refused::new(Code::NotFound, "etcdserver: member not found")
}

async fn find(door: &Shared, id: u64) -> Result<Member, Refused> {
    let (_, members) = members(door).await?;
    let found = members.into_iter().find(|member| member.id == id);
    found.ok_or_else(unknown)
}

pub(super) async fn update(
    door: Arc<Shared>,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, Refused> {
    let member = find(&door, request.id).await?;
    check_urls(&request.peer_urls)?;
    let member = Member { peer_urls: request.peer_urls, ..member };
    let Reply::Done(..) = door.command(What::Introduce(member)).await? else {
        return Err(unexpected());
    };
    let (header, members) = members(&door).await?;
    Ok(MemberUpdateResponse { header, members })
}

pub(super) async fn list(
    door: Arc<Shared>,
    _: MemberListRequest,
) -> Result<MemberListResponse, Refused> {
    let (header, members) = members(&door).await?;
    Ok(MemberListResponse { header, members })
}

pub(super) async fn promote(
    door: Arc<Shared>,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Refused> {
    find(&door, request.id).await?;
    door.node.promote(NodeId(request.id)).await?;
    let (header, members) = members(&door).await?;
    Ok(MemberPromoteResponse { header, members })
}
