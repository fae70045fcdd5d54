//! Replicas of a group whose log begins after a fixed entry.
//!
//! A *seeded* replica is [inactive](crate::shard::membership::inactive) until it has a snapshot, so
//! it never votes or serves with an empty state. One voter gets that snapshot by an upload, and
//! campaigns. The others then request it like any replica that has lost its snapshot.

use net::Piece;
use raft_core::{ConfState, GroupId, HardState, Storage};

use super::NOT_NOW;
use crate::api::admin::AdminError;
use crate::api::cut::encode;
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::api::seeding::{Seed, Stage, UploadPart};
use crate::api::view::GroupSpec;
use crate::shard::membership::annotations::Annotation;
use crate::shard::{Effects, InactiveReplica, NO_TERM, OPERATOR, Shard, SnapshotJob};

/// Maximum uploaded parts that wait for the snapshot worker.
const UPLOAD_PARTS_MAX: usize = 64;

impl<S: Storage> Shard<S> {
    /// Like [`Self::create_seeded`], for a caller that knows that the group has never run.
    pub(in crate::shard) fn create_founder(
        &mut self,
        group: GroupId,
        seed: Seed,
        io: &mut impl Effects,
    ) -> Result<(), AdminError> {
        let voters = seed.voters.clone();
        self.create_seeded(group, seed, io)?;
        if self.membership.awaits_first_state(&self.ctx, group) {
            self.repair.note_voter_runs(group, &voters);
        }
        Ok(())
    }

    /// Creates a seeded replica and appends its record, unless it exists with this seed.
    pub(in crate::shard) fn create_seeded(
        &mut self,
        group: GroupId,
        seed: Seed,
        io: &mut impl Effects,
    ) -> Result<(), AdminError> {
        if self.membership.annotations().seed(group) == Some(&seed) {
            return Ok(());
        }
        if self.membership.is_unknown_generation(&self.ctx, group, false) {
            return Err(AdminError::Life);
        }
        self.ctx.check_new_group(group, &seed.voters)?;
        // The members come from the snapshot, as for a replica that joins.
        let (hard, conf) = (HardState::default(), ConfState::default());
        let (_, log, machine) = self.prepare_replica(group, hard, conf.clone())?;
        tracing::info!(%group, last = %seed.last, "replica created; waiting for its state");
        self.ctx.view.note_group(GroupSpec { id: group, replicas: seed.voters.clone() });
        let inactive = InactiveReplica::new(self.ctx.node, (hard, conf), &log, false);
        self.add_inactive(group, inactive, machine);
        if self.ctx.is_on_disk {
            self.recover_on_disk(group, None, &[]);
        }
        self.repair.cancel_rebuild(group);
        self.annotate(group, Annotation::Seeded(seed), io);
        Ok(())
    }

    /// Passes a part of a seed's file to the snapshot worker, which verifies and stores it. The
    /// caller must know that a quorum of the voters has this seed.
    pub(super) fn upload(
        &mut self,
        group: GroupId,
        UploadPart { fingerprint, file_bytes, offset, data }: UploadPart,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let Some(replica) = self.replica_summary(group) else {
            return self.reply(to, Err(RequestError::UnknownGroup(group)), io);
        };
        let Some(seed) = replica.seed.filter(|seed| seed.fingerprint == fingerprint) else {
            return self.reply(to, Err(RequestError::Refused(AdminError::Exists)), io);
        };
        let is_wanted = replica.stage == Stage::Waiting && replica.last <= seed.last;
        if !is_wanted || self.seeding.uploads.len() >= UPLOAD_PARTS_MAX {
            return self.reply(to, Err(NOT_NOW), io);
        }
        self.defer_snapshot_request(group);
        self.seeding.uploads.push_back(to);
        let piece = Piece { group, term: NO_TERM, snapshot: seed.meta(), file_bytes, offset, data };
        io.snapshot(SnapshotJob::Keep { from: OPERATOR, piece });
    }

    /// Replies to the oldest uploaded part. `next` is `None` if the worker has refused the file.
    pub(in crate::shard) fn finish_upload(&mut self, next: Option<u64>, io: &mut impl Effects) {
        if let Some(to) = self.seeding.uploads.pop_front() {
            let reply = next.map(|offset| encode([offset]));
            self.reply(to, reply.ok_or(RequestError::Refused(AdminError::NotMade)), io);
        }
    }
}
