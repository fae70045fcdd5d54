//! Restores, recoveries and shared databases, for this workspace's simulator. Not part of the API.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use net::Piece;
use raft_core::{GroupId, LogId, NodeId, Storage, StorageError};

use super::split::request;
use super::{BareShard, DiskRunner, ReplicaFiles};
use crate::api::disk_machine::ReadView;
use crate::api::disk_space::is_shortage;
use crate::api::request::Op;
use crate::api::seeding::{Seed, SeedingOp, UploadPart};
use crate::api::state_machine::StateMachine;
use crate::api::view::NodeView;
use crate::shard::InactiveReplica;
use crate::shard::disk::RunnerHost;

/// Like [`SplitRequests`](super::SplitRequests), for a restore and a recovery.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct RestoreRequests {
    group: GroupId,
    seed: Seed,
}

impl RestoreRequests {
    /// `last` is the last entry of the file, and `voters` are in ascending order.
    #[must_use]
    pub fn new(group: GroupId, last: LogId, voters: &[NodeId]) -> Self {
        Self { group, seed: Seed { last, fingerprint: group.0, voters: voters.to_vec() } }
    }

    /// Makes a replica the source of a recovery.
    #[must_use]
    pub fn seal(group: GroupId, view: &NodeView) -> (GroupId, Op) {
        request(group, SeedingOp::Seal, view)
    }

    /// Creates a replica that waits for its state.
    #[must_use]
    pub fn create(&self, view: &NodeView) -> (GroupId, Op) {
        request(self.group, SeedingOp::Create(self.seed.clone()), view)
    }

    /// Has a replica invite the voters that have none.
    #[must_use]
    pub fn invite(&self, absent: &[NodeId], view: &NodeView) -> (GroupId, Op) {
        request(self.group, SeedingOp::Invite(absent.to_vec()), view)
    }

    /// Uploads a part of the file. A majority must have created its replicas.
    #[must_use]
    pub fn upload(&self, piece: Piece, view: &NodeView) -> (GroupId, Op) {
        let Piece { file_bytes, offset, data, .. } = piece;
        let part = UploadPart { fingerprint: self.seed.fingerprint, file_bytes, offset, data };
        request(self.group, SeedingOp::Upload(part), view)
    }
}

#[doc(hidden)]
impl<S: Storage> BareShard<S> {
    /// Adds a replica that [`BareShard::create`] has refused for lack of a snapshot.
    pub fn add_without_snapshot(
        &mut self,
        group: GroupId,
        log: &S,
        machine: Box<dyn StateMachine>,
    ) -> Result<(), StorageError> {
        let (node, initial) = (self.shard.ctx.node, log.initial_state()?);
        let inactive = InactiveReplica::new(node, (initial.hard, initial.conf), log, false);
        self.shard.add_inactive(group, inactive, machine);
        Ok(())
    }

    /// Destroys the on-disk state that a destroyed replica has left behind at a crash.
    pub fn destroy_leftover_state(&mut self, group: GroupId) {
        self.shard.destroy_leftover_state(group);
    }

    /// Reports whether the shared database waits for all its state machines to close.
    pub fn set_must_reopen(&mut self, must_reopen: bool) {
        self.shard.set_database_state(false, must_reopen);
    }
}

#[doc(hidden)]
impl<F: ReplicaFiles> DiskRunner<F> {
    /// Creates a runner for a state machine without read views. It sets `must_reopen` after a lack
    /// of space, and keeps the state machine closed until the caller clears it.
    pub fn on_shared_database(files: F, must_reopen: Arc<AtomicBool>) -> Self {
        Self::with_host(files, Box::new(SharedDatabase { must_reopen }))
    }
}

struct SharedDatabase {
    must_reopen: Arc<AtomicBool>,
}

impl RunnerHost for SharedDatabase {
    fn start_read(&mut self, _: Arc<ReadView>, _: u64, _: Bytes) {
        unreachable!("the state machine has no read views");
    }

    fn cancel_reads(&mut self) {}

    fn await_reads(&mut self) {}

    fn acquire_database(&mut self) -> Result<(), String> {
        match self.must_reopen.load(Ordering::Relaxed) {
            true => Err("its database must be reopened".to_owned()),
            false => Ok(()),
        }
    }

    fn release_database(&mut self) {}

    fn note_failure(&mut self, cause: &str) -> bool {
        let lacks_space = is_shortage(cause);
        self.must_reopen.fetch_or(lacks_space, Ordering::Relaxed);
        lacks_space
    }

    fn is_disk_exhausted(&self) -> bool {
        false
    }
}
