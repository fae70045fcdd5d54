//! Bounded-staleness follower reads for READONLY clients.
//!
//! Staleness is measured by the replica's group clock: every write acknowledged before that time
//! has been applied, up to the clock skew between nodes. An idle group's clock stands still, so the
//! leader advances it while READONLY clients read from the leader.
//!
//! With read leases, these reads are linearizable instead, and run like those of the standalone
//! port.

use bytes::Bytes;
use engine::{GroupId, NodeView, Op, Outcome, ProtocolContext, RequestError, Ticket};

use super::Connection;
use crate::command::{Role, Spec};
use crate::config::tuning::Tunable;
use crate::kv::{Query, Write};
use crate::spec::READ;
use crate::state::topology::remote_leader;

impl Connection {
    /// Whether a command may be answered here although another node leads its group.
    pub(super) fn may_read_here(&self, spec: &Spec, view: &NodeView, group: GroupId) -> bool {
        let has_replica = |of: &engine::GroupSpec| of.replicas.contains(&view.node());
        self.accepts_follower(spec, view) && view.with_group(group, has_replica) == Some(true)
    }

    /// Whether a command is a READONLY client's read that is served under a lease, or forwarded.
    #[inline]
    pub(super) fn reads_under_lease(&self, spec: &Spec, view: &NodeView) -> bool {
        self.accepts_follower(spec, view) && view.uses_read_leases()
    }

    #[inline]
    fn accepts_follower(&self, spec: &Spec, view: &NodeView) -> bool {
        self.session.read_only
            && match self.session.transaction {
                None => spec.has(READ),
                Some(_) if !view.uses_read_leases() => false,
                Some(_) if spec.role == Role::Exec => self.has_queued_only_reads(),
                Some(_) => spec.has(READ),
            }
    }

    pub(super) fn staleness_max(&self) -> u64 {
        self.server.tuning().get(Tunable::StaleMillis).unsigned_abs()
    }

    /// Lets the replica that is here answer a query.
    pub(super) fn read_here(&self, query: &Bytes) -> Op {
        let oldest = self.now.saturating_sub(self.staleness_max());
        Op::ReadHere(Query::Recent(query).encode(oldest))
    }

    /// Moves the clock of a group on if nothing else has done so for a while.
    pub(super) fn advance_idle_clock(
        &self,
        group: GroupId,
        still_ms: u64,
        context: &mut ProtocolContext<'_>,
    ) {
        if self.server.claim_clock_advance(group, self.now, still_ms) {
            context.submit(group, Op::Write(Write::AdvanceClock.encode(self.now)), Ticket::NOBODY);
        }
    }

    /// The state here was too old: sends the client to the leader.
    pub(super) fn too_old(group: GroupId, view: &NodeView) -> Outcome {
        let leader = remote_leader(view, group);
        Err(leader.map_or(RequestError::NoLeader, |leader| RequestError::NotLeader { leader }))
    }
}
