//! The `Lease` service.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hasher};
use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::Sender;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::context::Context;
use super::status::GrpcError;
use crate::api::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::node::WriteError;
use crate::peer_queries::leader_time_left;
use crate::store::auth::{AuthError, READ};
use crate::store::command::What;
use crate::store::{LeaseTerms, Reply, StoreError};

/// Maximum renewals in flight per stream.
const RENEWALS_MAX: usize = 256;
/// How often a waiting renewal looks for a new leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Minimum lease TTL in seconds, as in etcd.
const TTL_MIN: i64 = 2;

/// Returns a random positive ID.
pub(super) fn random() -> i64 {
    let seeded = std::hash::RandomState::new().build_hasher().finish();
    ((seeded >> 1) as i64).max(1)
}

pub(super) async fn grant(
    context: Context,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, GrpcError> {
    context.check_quota()?;
    let id = if request.id == 0 { random() } else { request.id };
    let ttl = request.ttl.max(TTL_MIN);
    let header = context.header_of(&context.write(What::Grant(LeaseTerms { id, ttl })).await?)?;
    Ok(LeaseGrantResponse { header, id, ttl, error: String::new() })
}

pub(super) async fn revoke(
    context: Context,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, GrpcError> {
    let header = context.header_of(&context.write(What::Revoke(request.id)).await?)?;
    Ok(LeaseRevokeResponse { header })
}

pub(super) async fn time_to_live(
    context: Context,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, GrpcError> {
    let LeaseTimeToLiveRequest { id, keys } = request;
    let caller = context.caller().clone();
    let read = move |machine: &crate::machine::Machine| {
        let left = machine.time_left(id, Instant::now());
        let lease = machine.store.leases().get(&id).cloned();
        machine.store.auth().rights(&caller)?.lease(READ, lease.as_ref().filter(|_| keys))?;
        Ok::<_, AuthError>((machine.store.revision(), left.zip(lease)))
    };
    let (revision, found) = context.read(false, read).await??;
    let header = context.header_at(revision);
    Ok(match found {
        Some((left, lease)) => {
            // The leader's timer decides when the lease expires.
            let left = leader_time_left(&context.node, lease.expiry(id)).await.unwrap_or(left);
            let ttl = (left.as_secs() as i64 + i64::from(left.subsec_nanos() > 0)).min(lease.ttl);
            let keys = if keys { lease.keys.into_iter().collect() } else { Vec::new() };
            LeaseTimeToLiveResponse { header, id, ttl, granted_ttl: lease.ttl, keys }
        }
        None => LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() },
    })
}

pub(super) async fn leases(
    context: Context,
    _: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, GrpcError> {
    context.confirm_auth_state().await?;
    let list = context.with_rights(|rights, store| {
        store.leases().values().try_for_each(|lease| rights.lease(READ, Some(lease)))?;
        Ok((store.revision(), Vec::from_iter(store.leases().keys().copied())))
    });
    let (revision, ids) = context.read_if_possible(list).await??;
    let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
    Ok(LeaseLeasesResponse { header: context.header_at(revision), leases })
}

/// Serves a keepalive stream. Renewals run concurrently and share WAL writes, so that no lease
/// expires while queued behind others. Responses keep the request order.
pub(super) async fn keep_alive(
    context: Context,
    mut requests: Streaming<LeaseKeepAliveRequest>,
    responses: Sender<Result<LeaseKeepAliveResponse, Status>>,
) {
    let (mut renewals, mut open) = (VecDeque::new(), true);
    while open || !renewals.is_empty() {
        tokio::select! {
            next = requests.message(), if open && renewals.len() < RENEWALS_MAX => match next {
                Ok(Some(LeaseKeepAliveRequest { id })) => {
                    renewals.push_back(tokio::spawn(renew(context.clone(), id)));
                }
                Ok(None) | Err(_) => open = false,
            },
            Some(renewed) = async { Some(renewals.front_mut()?.await) } => {
                renewals.pop_front();
                let Ok(response) = renewed else { return };
                let failed = response.is_err();
                if responses.send(response).await.is_err() || failed {
                    return;
                }
            }
        }
    }
}

async fn renew(context: Context, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
    context.touch_token();
    let (revision, ttl) = match write_renewal(&context, id).await {
        Ok(Reply::Renewed { revision, ttl }) => (revision, ttl),
        // A TTL of 0 tells the client that the lease no longer exists.
        Err(GrpcError(_, text)) if text == StoreError::LeaseNotFound.to_string() => {
            let revision = context.node.local(|machine| machine.store.revision()).await;
            (revision.map_err(GrpcError::from)?, 0)
        }
        Ok(_) => return Err(super::unexpected().into()),
        Err(refused) => return Err(refused.into()),
    };
    Ok(LeaseKeepAliveResponse { header: context.header_at(revision), id, ttl })
}

/// Proposes a renewal again for each new leader, and once more if its outcome is lost. A frozen
/// leader would hold it until the lease has expired, and a second renewal does no harm.
async fn write_renewal(context: &Context, id: i64) -> Result<Reply, GrpcError> {
    let term = || Some(context.status.borrow()).filter(|it| it.leader.is_some()).map(|it| it.term);
    let mut may_repeat = true;
    loop {
        let (first_term, mut write) = (term(), pin!(context.write(What::Renew(id))));
        let outcome = loop {
            match timeout(LEADER_CHECK_INTERVAL, &mut write).await {
                Ok(outcome) => break Some(outcome),
                Err(_) if term() > first_term => break None,
                Err(_) => {}
            }
        };
        let is_lost = |error: &GrpcError| error.1 == GrpcError::from(WriteError::Uncertain).1;
        match outcome {
            Some(Err(error)) if may_repeat && is_lost(&error) => may_repeat = false,
            Some(outcome) => return outcome,
            None => {}
        }
    }
}
