//! A node's part in creating and recovering groups. `ClusterAdmin` coordinates the nodes; see
//! decision 0165.
//!
//! - `create`: replicas that start from existing state, and the upload of that state.
//! - `seal`: makes a surviving replica the source of a recovery.
//! - `split`: gives a new group a part of the state of another.

mod create;
mod seal;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, LogId, Storage, Tick};

use super::forward::Requester;
use super::split;
use super::{Effects, Shard};
use crate::api::admin::AdminError;
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::api::seeding::{NumberState, ReplicaSummary, SeedingOp, SeedingRequest, Stage};

/// The election timeouts for which a claim lasts.
const CLAIM_TIMEOUTS: u64 = 10;
pub(super) const NOT_NOW: RequestError =
    RequestError::Busy { retry_after: Duration::from_millis(10) };

#[derive(Debug, Default)]
pub(super) struct Seeding {
    /// The token and the end of each claim.
    claims: BTreeMap<GroupId, (u64, Tick)>,
    /// The callers whose parts the snapshot worker is storing, in the order of their jobs.
    uploads: VecDeque<ReplyTo>,
    pub(super) parents: split::Parents,
    pub(super) children: split::Children,
    pub(super) reservations: split::Reservations,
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
        if self.failed {
            return self.reply(to, Err(RequestError::Stopped), io);
        }
        if !self.may_hold(group) {
            return self.reply(to, Err(RequestError::Refused(AdminError::Number)), io);
        }
        if node != self.node {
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
            SeedingOp::Claim(token) => self.claim_group_id(group, token),
            SeedingOp::Create(seed) => {
                self.create_founder(group, seed, io).map_err(RequestError::Refused)
            }
            SeedingOp::Invite(nodes) => self.invite(group, &nodes, io),
            SeedingOp::Seal => self.seal(group, io),
        };
        match done {
            Ok(()) if self.failed => self.reply(to, Err(RequestError::LOST), io),
            Ok(()) => self.reply_when_durable(to, Ok(Bytes::new()), io),
            Err(error) => self.reply(to, Err(error), io),
        }
    }

    fn claim_group_id(&mut self, group: GroupId, token: u64) -> Result<(), RequestError> {
        let (now, until) = (self.now, self.after_timeouts(CLAIM_TIMEOUTS));
        let claims = &mut self.membership.seeding.claims;
        claims.retain(|_, (_, end)| now < *end);
        if claims.get(&group).is_some_and(|(holder, _)| *holder != token) {
            return Err(NOT_NOW);
        }
        claims.insert(group, (token, until));
        Ok(())
    }

    fn number_state(&self, number: GroupId) -> NumberState {
        let timeout_ticks = self.timeout_ticks(1);
        NumberState {
            current: self.first_live_generation(number),
            election_timeout_micros: timeout_ticks.saturating_mul(self.limits.tick_micros),
            replica: self.replica_summary(self.resolve(number)),
        }
    }

    fn replica_summary(&self, group: GroupId) -> Option<ReplicaSummary> {
        let replica = self.replicas.get(group)?;
        let has_arrived = self.pending_snapshots().any(|arrived| arrived.group == group);
        let core = self.raft.replica(group);
        let stage = if self.is_starting(group) {
            Stage::Loading
        } else if self.needs_snapshot(group) {
            if has_arrived { Stage::Loading } else { Stage::Waiting }
        } else if replica.stopped {
            Stage::Stopped
        } else if self.is_sealed(group) {
            Stage::Sealed
        } else if replica.leading {
            Stage::Leading
        } else if core.is_some_and(|core| core.hears_leader(self.now)) {
            Stage::Following
        } else {
            Stage::Running
        };
        let conf = core.map(|core| core.conf().clone()).unwrap_or_default();
        let last = core.map(|core| core.status().last).or_else(|| {
            let (_, log) = self.inactive_log(group)?;
            Some(LogId::new(log.term_at(log.last_index()).ok()?, log.last_index()))
        });
        Some(ReplicaSummary {
            group,
            stage,
            last: last.unwrap_or_default(),
            applied: self.disk.applied_index(group).unwrap_or(replica.applied.index),
            voters: [conf.voters, conf.voters_outgoing],
            seed: self.membership.annotations.seed(group).cloned(),
        })
    }
}
