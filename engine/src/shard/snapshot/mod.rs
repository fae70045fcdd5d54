//! Snapshots: the state of a group in a file, so that its log need not go back to the beginning.
//!
//! Who does what: [`creating`] decides when one is due and draws it from the state machine a piece
//! per turn; [`staging`] builds a state machine from one that arrived and swaps it in;
//! [`transfers`] sends them to followers whose log starts too late, [`export`] gives them to an
//! operator. All file work is done by the
//! [`worker`], a thread per shard: jobs go there, news come back as parcels of the mesh, and the
//! shard never waits for a disk.

mod create;
mod export;
mod install;
pub(super) mod jobs;

use std::collections::VecDeque;
use std::rc::Rc;

use raft_core::{GroupId, Storage};

use self::create::Creating;
use self::install::Staging;
use self::jobs::Arrived;
use super::Shard;
use crate::api::reply::ReplyTo;
use crate::api::state_machine::StateMachine;

/// The same on the shard itself, which need not be shared with others.
pub(crate) type LocalFactory = dyn Fn(GroupId) -> Box<dyn StateMachine>;

/// What a shard knows of its snapshots.
pub(crate) struct Snapshots {
    /// A log longer than this since the last snapshot is due for the next, in bytes.
    pub(super) log_bytes_max: u64,
    /// Makes the state machines of snapshots that arrive; without it none is installed.
    pub(super) machines: Option<Rc<LocalFactory>>,
    /// Groups whose log is due.
    due: VecDeque<GroupId>,
    creating: Option<Creating>,
    arrived: VecDeque<Arrived>,
    staging: Option<Staging>,
    /// Snapshots that arrived and cannot be restored; their senders are to know.
    refused: Vec<Arrived>,
    /// State machines that gave way, freed a part per turn.
    retired: VecDeque<Box<dyn StateMachine>>,
    /// Who waits for parts of files, in the order in which they are read.
    readers: VecDeque<ReplyTo>,
}

impl Snapshots {
    pub(crate) fn new(log_bytes_max: u64) -> Self {
        Self {
            log_bytes_max,
            machines: None,
            due: VecDeque::new(),
            creating: None,
            arrived: VecDeque::new(),
            staging: None,
            refused: Vec::new(),
            retired: VecDeque::new(),
            readers: VecDeque::new(),
        }
    }

    /// Nobody wants this state machine any more.
    pub(super) fn retire(&mut self, machine: Box<dyn StateMachine>) {
        self.retired.push_back(machine);
    }

    /// Frees a part of what gave way. Whether there is more.
    pub(super) fn free_retired(&mut self) -> bool {
        if self.retired.front_mut().is_some_and(|machine| !machine.free_piece()) {
            self.retired.pop_front();
        }
        !self.retired.is_empty()
    }
}

impl<S: Storage> Shard<S> {
    /// Sets the constructor of state machines. Without it no snapshot is installed.
    pub(crate) fn set_machines(&mut self, machines: Rc<LocalFactory>) {
        self.snapshots.machines = Some(machines);
    }

    /// The received snapshots that are being restored or wait for their turn.
    pub(crate) fn pending_snapshots(&self) -> impl Iterator<Item = &Arrived> {
        let Snapshots { staging, arrived, .. } = &self.snapshots;
        staging.iter().filter_map(Staging::unfinished).chain(arrived)
    }

    /// Takes the received snapshots that failed to restore since the last call.
    pub(crate) fn take_rejected_snapshots(&mut self) -> Vec<Arrived> {
        std::mem::take(&mut self.snapshots.refused)
    }
}
