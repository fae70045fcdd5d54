//! The leader's part in a split, and its order with membership changes.

use bytes::Bytes;
use raft_core::{GroupId, Index, ProposeError, Storage};

use super::Handovers;
use crate::api::admin::AdminError;
use crate::api::busy::BusyCause;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::api::seeding::Seed;
use crate::api::splits::Splits;
use crate::plant::Plant;
use crate::shard::disk::DiskMachines;
use crate::shard::seeding::NOT_NOW;
use crate::shard::{Context, Effects, Shard};

const UNSUPPORTED: RequestError = RequestError::Refused(AdminError::NotMade);

impl Handovers {
    /// Whether this leader's log may have a split that it has not handed over. Its membership must
    /// then stay, or all replicas that have the part could be removed.
    pub(in crate::shard) fn may_be_splitting(
        &self,
        ctx: &Context<impl Storage>,
        disk: &DiskMachines,
        group: GroupId,
    ) -> bool {
        let Some(replica) = ctx.replicas.get(group).filter(|it| it.leading) else {
            return false;
        };
        if splits_of(ctx, disk, group).is_err() {
            return false;
        }
        let applied = disk.applied_index(group).unwrap_or(replica.applied.index);
        let term = ctx.raft.replica(group).and_then(|core| core.term_at(applied));
        let lacks_earlier_terms = term != Some(replica.newest.term);
        let proposal = self.last_proposal(group).filter(|id| id.term == replica.newest.term);
        lacks_earlier_terms
            || proposal.is_some_and(|id| applied < id.index)
            || self.is_handing_over(group)
    }
}

impl<S: Storage> Shard<S> {
    /// Proposes an entry at once or refuses it. A membership change could overtake a parked one.
    pub(super) fn propose_split_entry(
        &mut self,
        parent: GroupId,
        entry: Result<Bytes, RequestError>,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let proposed = entry.and_then(|entry| {
            self.admit_split_entry(parent, &entry)?;
            match self.ctx.raft.propose(parent, entry.clone()) {
                Ok(id) => Ok((id, entry)),
                Err(multi_raft::ProposeError::Refused(ProposeError::TooLarge)) => {
                    Err(RequestError::TooLarge)
                }
                Err(_) => Err(NOT_NOW),
            }
        });
        match proposed {
            Ok((id, entry)) => {
                self.handovers.note_proposal(parent, id);
                self.note_proposal(parent, id, &entry, to);
            }
            Err(error) => self.reply(to, Err(error), io),
        }
    }

    fn admit_split_entry(&mut self, parent: GroupId, entry: &Bytes) -> Result<(), RequestError> {
        if !self.ctx.replicas.get(parent).is_some_and(|it| it.leading && it.is_established()) {
            return Err(RequestError::NoLeader);
        }
        if self.cuts.is_paused() || self.staged.contains(parent) {
            return Err(NOT_NOW);
        }
        let mut cause = self.write_obstacle(parent);
        if cause.is_none() && self.ctx.is_on_disk {
            cause = self.disk.refusal(
                &self.ctx,
                &self.leadership,
                &self.monitor,
                parent,
                &Op::Write(entry.clone()),
            );
        }
        let busy = cause.map(BusyCause::error);
        busy.or_else(|| self.version_refusal(parent, &entry[..])).map_or(Ok(()), Err)
    }
}

/// Returns the table of a running replica.
pub(super) fn splits_of<'a>(
    ctx: &'a Context<impl Storage>,
    disk: &DiskMachines,
    group: GroupId,
) -> Result<&'a Splits, RequestError> {
    let replica = ctx.replicas.get(group).filter(|it| !it.stopped).ok_or(NOT_NOW)?;
    let splits = ctx.panics.query(group, || replica.machine.splits()).flatten();
    splits.ok_or_else(|| {
        let lacks_state = disk.applied_index(group) == Some(Index(0));
        if lacks_state { NOT_NOW } else { UNSUPPORTED }
    })
}

/// A replica without a state passes, like one on a node that is down.
pub(super) fn check_split_support(
    ctx: &Context<impl Storage>,
    disk: &DiskMachines,
    group: GroupId,
) -> Result<(), RequestError> {
    splits_of(ctx, disk, group).err().filter(|error| *error == UNSUPPORTED).map_or(Ok(()), Err)
}

/// Returns the entry of a split. It is a refusal if the voters have changed since the child was
/// reserved, because no replica of the child might then get a part.
pub(super) fn deciding_entry(
    ctx: &Context<impl Storage>,
    disk: &DiskMachines,
    parent: GroupId,
    child: GroupId,
    seed: &Seed,
    argument: &[u8],
) -> Result<Bytes, RequestError> {
    let splits = splits_of(ctx, disk, parent)?;
    let conf = ctx.raft.replica(parent).ok_or(NOT_NOW)?.conf();
    let has_same_voters = conf.voters == seed.voters && !conf.is_joint();
    Ok(match has_same_voters || Plant::SplitIgnoresVoters.is_enabled() {
        true => splits.split_entry(child, seed.fingerprint, argument),
        false => splits.refusal_entry(child, seed.fingerprint),
    })
}
