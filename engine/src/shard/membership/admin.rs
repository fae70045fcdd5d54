//! Executes administrative operations.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::{ConfState, GroupId, HardState, Index, NodeId, Role, Storage, Term};

use super::catalogue::Record;
use super::control::ControlMessage;
use super::{Ack, Membership};
use crate::api::admin::{AdminError, AdminOp, DRAINING};
use crate::api::nodes::NodeRecord;
use crate::api::reply::ReplyTo;
use crate::api::report::{FAULT_KEY, GroupReport};
use crate::api::request::{Outcome, RequestError};
use crate::shard::seeding::NOT_NOW;
use crate::shard::{Context, Effects, Shard};

fn text(words: impl ToString) -> Outcome {
    Ok(Bytes::from(words.to_string()))
}

impl Membership {
    /// Whether a locally known configuration at or after index `epoch` may include this node.
    pub(super) fn is_member_after(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        epoch: Index,
    ) -> bool {
        match (ctx.raft.replica(group), self.inactive.get(&group)) {
            (Some(core), _) => core.may_be_member_since(epoch),
            (None, inactive) => inactive.is_some_and(|l| l.is_member_after(epoch)),
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Executes an administrative operation.
    pub(crate) fn admin(
        &mut self,
        group: GroupId,
        op: AdminOp,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let here = self.ctx.resolve(group);
        let joins = op == AdminOp::Join;
        match op {
            AdminOp::Status => {
                let report = self.report(here).ok_or(RequestError::UnknownGroup(group));
                let fault = self.ctx.faults.cause(here).map(|cause| format!("{FAULT_KEY}{cause}"));
                let transfers = self.ctx.view.transfers().into_iter().filter(|it| it.group == here);
                let rest = String::from_iter(transfers.map(|it| it.encode()).chain(fault));
                let line = report.map(|report| format!("{report}{rest}"));
                self.reply(to, line.and_then(text), io);
            }
            AdminOp::Groups => {
                let groups: Vec<GroupId> = self.ctx.replicas.iter().map(|r| r.id).collect();
                let lines =
                    groups.into_iter().filter_map(|g| Some(format!("{}\n", self.report(g)?)));
                let mut all: String = lines.collect();
                for (group, leader) in self.repair.missing_replicas(&self.ctx) {
                    all += &format!("{}\n", GroupReport::inactive(group, Term(0), Some(leader)));
                }
                if self.avoids_leading() {
                    all.push_str(DRAINING);
                    all.push('\n');
                }
                self.reply(to, text(all), io);
            }
            AdminOp::Change { epoch: Some(epoch), .. } if has_changed(&self.ctx, here, epoch) => {
                self.reply(to, Err(RequestError::Refused(AdminError::Changed)), io);
            }
            AdminOp::Change { .. }
                if self.handovers.may_be_splitting(&self.ctx, &self.disk, here) =>
            {
                self.reply(to, Err(NOT_NOW), io);
            }
            AdminOp::Change { change, .. } => {
                match self.ctx.raft.propose_conf_change(here, &change) {
                    Ok(id) => self.ctx.await_outcome(here, id, to),
                    Err(multi_raft::ConfChangeError::UnknownGroup) => {
                        self.reply(to, Err(RequestError::UnknownGroup(group)), io);
                    }
                    Err(multi_raft::ConfChangeError::Refused(why)) => {
                        let error = match why {
                            raft_core::ConfChangeError::NotLeader { leader } => {
                                led_by(&self.ctx, leader)
                            }
                            why => RequestError::Refused(why.into()),
                        };
                        self.reply(to, Err(error), io);
                    }
                }
            }
            AdminOp::Life => self.reply(to, text(self.ctx.first_live_generation(group)), io),
            AdminOp::Transfer(node) => self.transfer_leader(here, node, to, io),
            AdminOp::Create(_) | AdminOp::Join | AdminOp::Drop { .. }
                if self.membership.is_unknown_generation(&self.ctx, group, joins) =>
            {
                self.refuse_admin(to, AdminError::Life, io);
            }
            AdminOp::Create(voters) => self.create_group(group, voters, to, io),
            AdminOp::Join => self.join(group, to, io),
            AdminOp::Drop { epoch, gone } => self.drop_group(group, epoch, gone, to, io),
            AdminOp::Campaign => {
                let asked = self.ctx.raft.campaign(here);
                let outcome = asked.map_err(|_| RequestError::UnknownGroup(group));
                self.reply(to, outcome.and_then(|()| text("ok")), io);
            }
            AdminOp::Node(record) => self.set_node(record, to, io),
            AdminOp::Nodes => {
                let records = self.membership.nodes.records();
                let all: String = records.map(NodeRecord::line).collect();
                self.reply(to, text(all), io);
            }
            AdminOp::Drain(draining) => {
                self.leadership.set_draining(draining);
                self.reply(to, text("ok"), io);
            }
            AdminOp::Snapshot(through) => {
                let newest = self.snapshot_through(here, through, io);
                let newest = newest.ok_or(RequestError::UnknownGroup(group));
                self.reply(to, newest.and_then(text), io);
            }
            AdminOp::SnapshotPart { index, offset } => {
                self.read_snapshot(here, index, offset, None, to, io);
            }
        }
    }

    fn report(&mut self, group: GroupId) -> Option<GroupReport> {
        let replica = self.ctx.replicas.get(group)?;
        let (stopped, leader) = (replica.stopped, replica.leader);
        let inactive =
            || GroupReport::inactive(group, self.membership.inactive_term(group), leader);
        let mut report = GroupReport::of(&self.ctx.raft, group, stopped).unwrap_or_else(inactive);
        report.applied = self.disk.applied_index(group).unwrap_or(report.applied);
        // A placement change would replace a stopped replica.
        report.stopped &= !self.is_starting(group);
        report.stopped |= self.membership.is_sealed(group);
        Some(report)
    }

    fn transfer_leader(
        &mut self,
        group: GroupId,
        node: NodeId,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        if self.leadership.balance().is_draining(node) {
            // The target would transfer the group again at once, wasting an election.
            return self.refuse_admin(to, AdminError::Unwilling(node), io);
        }
        let error = match self.ctx.raft.transfer_leader(group, node) {
            Ok(()) => {
                if let Some(replica) = self.ctx.replicas.get_mut(group) {
                    replica.transfer_waiters.push_back((node, to));
                }
                return;
            }
            Err(multi_raft::TransferError::UnknownGroup) => RequestError::UnknownGroup(group),
            Err(multi_raft::TransferError::Refused(why)) => match why {
                raft_core::TransferError::NotLeader { leader: Some(leader) } if leader == node => {
                    return self.reply(to, text("ok"), io);
                }
                raft_core::TransferError::NotLeader { leader } => led_by(&self.ctx, leader),
                raft_core::TransferError::NotAVoter(_) if node == self.ctx.node => {
                    return self.reply(to, text("ok"), io);
                }
                why => RequestError::Refused(why.into()),
            },
        };
        self.reply(to, Err(error), io);
    }

    /// Replies to the callers of a finished leadership transfer. `failed` is the target of an
    /// aborted transfer; callers of a newer transfer to another node keep waiting.
    pub(in crate::shard) fn finish_transfer(
        &mut self,
        group: GroupId,
        failed: Option<NodeId>,
        io: &mut impl Effects,
    ) {
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        let (ended, others): (VecDeque<_>, VecDeque<_>) =
            std::mem::take(&mut replica.transfer_waiters)
                .into_iter()
                .partition(|(node, _)| failed.is_none_or(|failed| failed == *node));
        replica.transfer_waiters = others.into();
        for (_, to) in ended {
            let refused = failed.map(|node| RequestError::Refused(AdminError::NotTaken(node)));
            self.reply(to, refused.map_or_else(|| text("ok"), Err), io);
        }
    }

    fn create_group(
        &mut self,
        group: GroupId,
        voters: Vec<NodeId>,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let conf = ConfState::of_voters(voters);
        let is_repeated = self.ctx.raft.replica(group).is_some_and(|core| *core.conf() == conf);
        match self.ctx.check_new_group(group, &conf.voters) {
            Ok(()) => {}
            Err(AdminError::Exists) if is_repeated => {
                return self.reply_when_durable(to, text("ok"), io);
            }
            Err(why) => return self.refuse_admin(to, why, io),
        }
        let record = Record::Created { group, voters: conf.voters.clone() };
        let (acks, voters) = (vec![Ack::Reply(to, text("ok"))], conf.voters.clone());
        let created = self.create_replica(group, &record, HardState::default(), conf, acks, io);
        if created.is_ok() {
            self.repair.note_voter_runs(group, &voters);
        }
        self.reply_on_error(created, io);
    }

    fn join(&mut self, group: GroupId, to: ReplyTo, io: &mut impl Effects) {
        let there = self.ctx.replicas.of_number(group).map(|r| r.id);
        if let Some(there) = there.filter(|there| *there >= group) {
            if there == group {
                // A retry. The current term is at least the initial term.
                let term = self.ctx.raft.replica(group).map_or(Term(0), |core| core.term());
                return self.reply_when_durable(to, text(term), io);
            }
            return self.refuse_admin(to, AdminError::Destroyed, io);
        }
        let tombstone = self.ctx.raft.tombstone(group).filter(|t| t.group >= group);
        if tombstone.is_some_and(|t| t.group > group || t.gone) {
            return self.refuse_admin(to, AdminError::Destroyed, io);
        }
        let term = tombstone.map_or(Term(0), |t| t.term.next());
        let record = Record::Joined { group, term };
        let hard = HardState { term, ..HardState::default() };
        let acks = vec![Ack::Reply(to, text(term))];
        let created = self.create_replica(group, &record, hard, ConfState::default(), acks, io);
        self.reply_on_error(created, io);
    }

    /// Replies to a repeated operation once all earlier records are durable. Until then, a crash
    /// could undo the operation.
    pub(in crate::shard) fn reply_when_durable(
        &mut self,
        to: ReplyTo,
        outcome: Outcome,
        io: &mut impl Effects,
    ) {
        let ack = Ack::Reply(to, outcome);
        if let Some(Ack::Reply(to, outcome)) = self.persistence.behind_records(ack) {
            self.reply(to, outcome, io);
        }
    }

    fn reply_on_error(
        &mut self,
        created: Result<(), (AdminError, Vec<Ack>)>,
        io: &mut impl Effects,
    ) {
        if let Err((why, acks)) = created {
            for ack in acks {
                if let Ack::Reply(to, _) = ack {
                    self.refuse_admin(to, why, io);
                }
            }
        }
    }

    fn drop_group(
        &mut self,
        group: GroupId,
        epoch: Index,
        gone: bool,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        if !self.ctx.may_hold(group) {
            return self.refuse_admin(to, AdminError::Number, io);
        }
        let tombstone = self.ctx.raft.tombstone(group);
        let there = self.ctx.replicas.get(group).is_some();
        let is_over = tombstone.is_some_and(|t| t.group > group || t.group == group && t.gone);
        // Destroying a generation destroys all earlier ones, so ignore an unknown one: the ID may
        // be mistyped.
        let is_known = tombstone.is_some()
            || group.generation() == 0
            || self.membership.current_generation(&self.ctx, group).is_some();
        if !there {
            self.repair.cancel_rebuild(group);
        }
        if !there && (!gone || is_over || !is_known) {
            return self.reply_when_durable(to, text("ok"), io);
        }
        if there && !gone && self.membership.is_member_after(&self.ctx, group, epoch) {
            return self.refuse_admin(to, AdminError::Member, io);
        }
        if there && gone {
            // A quiescent replica, or a node without one, would not ask.
            for node in self.ctx.view.nodes().iter().filter(|node| node.id != self.ctx.node) {
                self.membership
                    .send(node.id, ControlMessage::Gone { group, epoch: Index(0), gone });
            }
        }
        self.destroy_replica(group, gone, vec![Ack::Reply(to, text("ok"))], io);
    }

    fn set_node(&mut self, record: NodeRecord, to: ReplyTo, io: &mut impl Effects) {
        let own_end = record.removed && record.spec.id == self.ctx.node;
        let known = self.membership.nodes.get(record.spec.id);
        if known == Some(&record) {
            return self.reply_when_durable(to, text("ok"), io);
        }
        if own_end || record.version == 0 || known.is_some_and(|k| k.version >= record.version) {
            return self.refuse_admin(to, AdminError::OldNews, io);
        }
        self.learn_node(record, vec![Ack::Reply(to, text("ok"))], io);
    }

    pub(super) fn learn_node(&mut self, record: NodeRecord, acks: Vec<Ack>, io: &mut impl Effects) {
        let spec = &record.spec;
        let (node, addr, removed) = (spec.id, spec.peer_addr, record.removed);
        tracing::info!(%node, %addr, removed, "node record updated");
        self.membership.nodes.merge(record.clone());
        self.membership.nodes_changed = true;
        self.membership.node_changes.push(record.clone());
        self.record(&Record::Node(record), acks, io);
    }

    fn refuse_admin(&mut self, to: ReplyTo, why: AdminError, io: &mut impl Effects) {
        self.reply(to, Err(RequestError::Refused(why)), io);
    }
}

impl<S: Storage> Context<S> {
    /// Returns the ID that a group number has here, or would be created with.
    pub(in crate::shard) fn first_live_generation(&self, group: GroupId) -> GroupId {
        let there = self.replicas.of_number(group).map_or(group, |replica| replica.id);
        // The last generation has no successor; creating it again is refused.
        let next = |t: multi_raft::Tombstone| {
            if t.gone { t.group.next_generation().unwrap_or(t.group) } else { t.group }
        };
        self.raft.tombstone(group).map_or(there, next).max(there)
    }

    /// Fails unless this node may become one of the initial voters of a group.
    pub(in crate::shard) fn check_new_group(
        &self,
        group: GroupId,
        voters: &[NodeId],
    ) -> Result<(), AdminError> {
        let known = |id: &NodeId| self.view.node_spec(*id).is_some();
        if !voters.contains(&self.node) || !voters.iter().all(known) {
            Err(AdminError::Voters)
        } else if self.replicas.of_number(group).is_some() {
            Err(AdminError::Exists)
        } else if self.raft.tombstone(group).is_some_and(|t| t.group >= group) {
            Err(AdminError::Destroyed)
        } else {
            Ok(())
        }
    }
}

/// Whether this node leads the group and its latest configuration is not at index `epoch`.
fn has_changed(ctx: &Context<impl Storage>, group: GroupId, epoch: Index) -> bool {
    let replica = ctx.raft.replica(group).filter(|replica| replica.role() == Role::Leader);
    replica.is_some_and(|replica| replica.conf_index() != epoch)
}

/// Returns the error that redirects a caller to `leader`.
fn led_by(ctx: &Context<impl Storage>, leader: Option<NodeId>) -> RequestError {
    match leader.filter(|leader| *leader != ctx.node) {
        Some(leader) => RequestError::NotLeader { leader },
        None => RequestError::NoLeader,
    }
}
