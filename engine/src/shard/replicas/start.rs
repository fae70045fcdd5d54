//! Adds replicas to a shard.

use std::collections::VecDeque;
use std::rc::Rc;

use raft_core::{Config, GroupId, LogId, NodeId, Storage};

use super::queue::Queue;
use super::replica::Replica;
use crate::api::error::StartError;
use crate::api::state_machine::StateMachine;
use crate::shard::context::LocalFactory;
use crate::shard::{Part, ReplicaFactory, Shard};

impl<S: Storage> Shard<S> {
    /// Sets the constructor of state machines. Without it no snapshot is installed.
    pub(crate) fn set_machines(&mut self, machines: Rc<LocalFactory>) {
        self.ctx.machines = Some(machines);
    }

    /// Sets the constructor of replicas. Without it no replica is created at run time.
    pub(crate) fn set_replica_factory(&mut self, factory: Rc<ReplicaFactory<S>>) {
        self.ctx.replica_factory = Some(factory);
    }

    /// Adds this node's replica of a group, with a state machine that has applied the log up to the
    /// storage's newest snapshot.
    pub(crate) fn create(
        &mut self,
        group: GroupId,
        members: Vec<NodeId>,
        config: Config,
        storage: S,
        machine: Box<dyn StateMachine>,
    ) -> Result<(), StartError> {
        let applied = storage.snapshot_meta().last;
        self.membership.check_seeded_start(group, applied.index)?;
        self.ctx.raft.create(group, config, storage).map_err(|error| match error {
            multi_raft::CreateError::Boot(error) => StartError::Group { group, error },
            multi_raft::CreateError::Exists => StartError::Config("a group is listed twice"),
            buried => StartError::Buried { group, error: buried },
        })?;
        self.add(group, members.first() == Some(&self.ctx.node), applied, machine);
        if !self.membership.apply_mark(&mut self.ctx, group) {
            tracing::error!(%group, "replica not started: its log lacks or contradicts commits");
            self.ctx.note_fault(group, "its log lacks or contradicts commits");
            if let Some(replica) = self.ctx.replicas.get_mut(group) {
                replica.stopped = true;
            }
        }
        self.notice_splits(group);
        Ok(())
    }

    pub(crate) fn add(
        &mut self,
        group: GroupId,
        preferred: bool,
        applied: LogId,
        machine: Box<dyn StateMachine>,
    ) {
        // The new state may have other splits than that of an inactive replica.
        self.handovers.forget(group, false);
        self.adoptions.forget(group, false);
        // Requests may have waited for the child of a split to start.
        let parked =
            self.ctx.replicas.get_mut(group).map(|inactive| std::mem::take(&mut inactive.parked));
        self.ctx.replicas.insert(Replica {
            id: group,
            machine,
            leader: None,
            leading: false,
            stopped: false,
            has_old_writes: false,
            preferred,
            newest: LogId::default(),
            applied,
            snapshot: applied.index,
            log_bytes: 0,
            snapshot_kib: 0,
            writes: Queue::default(),
            reads_open: VecDeque::new(),
            reads_asked: Queue::default(),
            parked: parked.unwrap_or_default(),
            transfer_waiters: Queue::default(),
        });
        self.leases.bind_new_replica(&mut self.ctx, &mut self.forwarding, group);
        self.ctx.metrics.groups.add(1);
        self.membership.publish_group(&self.ctx, &self.repair, group);
    }
}
