//! A node's part in creating and recovering groups. `ClusterAdmin` coordinates the nodes; see
//! decision 0165.
//!
//! - `create`: replicas that start from existing state, and the upload of that state.
//! - `seal`: makes a surviving replica the source of a recovery.

mod create;
mod seal;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, LogId, Storage, Tick};

use super::forward::Requester;
use super::{Context, Effects, Part, Shard};
use crate::api::admin::AdminError;
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::api::seeding::{NumberState, ReplicaSummary, SeedingOp, SeedingRequest, Stage};

/// The election timeouts for which a claim lasts.
const CLAIM_TIMEOUTS: u64 = 10;
pub(super) const NOT_NOW: RequestError =
    RequestError::Busy { retry_after: Duration::from_millis(10) };

/// The claims on group IDs, and the uploads in progress.
#[derive(Debug, Default)]
pub(super) struct Seeding {
    /// The token and the end of each claim.
    claims: BTreeMap<GroupId, (u64, Tick)>,
    /// When the claims that have ended are dropped next.
    next_expiry: Tick,
    /// The callers whose parts the snapshot worker is storing, in the order of their jobs.
    uploads: VecDeque<ReplyTo>,
}

impl Seeding {
    #[inline]
    pub(super) fn expire_claims(&mut self, ctx: &Context<impl Storage>) {
        if !self.claims.is_empty() && self.next_expiry <= ctx.now {
            self.claims.retain(|_, (_, end)| ctx.now < *end);
            self.next_expiry = ctx.after_timeouts(1);
        }
    }

    fn claim(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        token: u64,
    ) -> Result<(), RequestError> {
        if self.claims.get(&group).is_some_and(|(holder, end)| *holder != token && ctx.now < *end) {
            return Err(NOT_NOW);
        }
        // Nobody can create a destroyed group again.
        if ctx.first_live_generation(group) <= group {
            self.claims.insert(group, (token, ctx.after_timeouts(CLAIM_TIMEOUTS)));
        }
        Ok(())
    }
}

impl Part for Seeding {
    /// A shard without groups takes no turn in which the claim would expire.
    fn forget(&mut self, group: GroupId, is_gone: bool) {
        if is_gone {
            self.claims.remove(&group);
        }
    }
}

impl<S: Storage> Shard<S> {
    pub(super) fn seeding_request(
        &mut self,
        address: GroupId,
        request: SeedingRequest,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let SeedingRequest { node, group, .. } = request;
        if self.ctx.failed {
            return self.reply(to, Err(RequestError::Stopped), io);
        }
        if !self.ctx.may_hold(group) {
            return self.reply(to, Err(RequestError::Refused(AdminError::Number)), io);
        }
        if node != self.ctx.node {
            let to = Requester::Caller(to);
            return self.relay(node, address, request.encode(), to, RequestError::LOST, io);
        }
        let done = match request.op {
            SeedingOp::Inspect => {
                // The caller may count a seed towards a quorum, so its record must be durable.
                let state = self.number_state(GroupId(group.number()));
                return self.reply_when_durable(to, Ok(state.encode()), io);
            }
            SeedingOp::Upload(part) => return self.upload(group, part, to, io),
            SeedingOp::Split(op) => return self.split_request(group, op, to, io),
            SeedingOp::Claim(token) => self.seeding.claim(&self.ctx, group, token),
            SeedingOp::Create(seed) => {
                self.create_founder(group, seed, io).map_err(RequestError::Refused)
            }
            SeedingOp::Invite(nodes) => self.invite(group, &nodes, io),
            SeedingOp::Seal => self.seal(group, io),
        };
        match done {
            Ok(()) if self.ctx.failed => self.reply(to, Err(RequestError::LOST), io),
            Ok(()) => self.reply_when_durable(to, Ok(Bytes::new()), io),
            Err(error) => self.reply(to, Err(error), io),
        }
    }

    fn number_state(&self, number: GroupId) -> NumberState {
        let timeout_ticks = self.ctx.timeout_ticks(1);
        NumberState {
            current: self.ctx.first_live_generation(number),
            election_timeout_micros: timeout_ticks.saturating_mul(self.ctx.limits.tick_micros),
            replica: self.replica_summary(self.ctx.resolve(number)),
        }
    }

    fn replica_summary(&self, group: GroupId) -> Option<ReplicaSummary> {
        let replica = self.ctx.replicas.get(group)?;
        let has_arrived = self.snapshots.pending_files().any(|arrived| arrived.group == group);
        let core = self.ctx.raft.replica(group);
        let stage = if self.is_starting(group) {
            Stage::Loading
        } else if self.membership.needs_snapshot(group) {
            if has_arrived { Stage::Loading } else { Stage::Waiting }
        } else if replica.stopped {
            Stage::Stopped
        } else if self.membership.is_sealed(group) {
            Stage::Sealed
        } else if replica.leading {
            Stage::Leading
        } else if core.is_some_and(|core| core.hears_leader(self.ctx.now)) {
            Stage::Following
        } else {
            Stage::Running
        };
        let conf = core.map(|core| core.conf().clone()).unwrap_or_default();
        let last = core.map(|core| core.status().last).or_else(|| {
            let (_, log) = self.membership.inactive_log(&self.ctx, group)?;
            Some(LogId::new(log.term_at(log.last_index()).ok()?, log.last_index()))
        });
        Some(ReplicaSummary {
            group,
            stage,
            last: last.unwrap_or_default(),
            applied: self.disk.applied_index(group).unwrap_or(replica.applied.index),
            voters: [conf.voters, conf.voters_outgoing],
            seed: self.membership.annotations().seed(group).cloned(),
        })
    }
}
