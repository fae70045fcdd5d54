//! Startup: loads a replica from storage, as a follower with no known leader.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::conf_change::{ConfHistory, ConfState};
use crate::config::Config;
use crate::entry::EntryKind;
use crate::error::BootError;
use crate::ids::{Index, LogId, NodeId, TERM_END, Tick};
use crate::leader::Lead;
use crate::lists::LazyVec;
use crate::log::Log;
use crate::outbox::Outbox;
use crate::persist::Persist;
use crate::proposed::Proposed;
use crate::quiet::Quiet;
use crate::quorum::{Members, Votes};
use crate::raft::RaftCore;
use crate::read_index::Reads;
use crate::rng::Rng;
use crate::snapshot::Installing;
use crate::state::{HardState, Role};
use crate::storage::{InitialState, SnapshotMeta, Storage, StorageError};
use crate::timer::{NEVER, Timers};

impl<S: Storage> RaftCore<S> {
    /// Creates a replica from `storage`, as a follower with no known leader at tick zero.
    ///
    /// Entries after the latest snapshot are delivered again once they are known to be committed.
    /// If the state machine is durable itself, report its applied index with
    /// [`RaftCore::handle_applied`] before any other call.
    ///
    /// # Errors
    /// [`BootError`] if `config` is invalid, or the storage is unreadable or inconsistent.
    pub fn new(config: Config, storage: S) -> Result<Self, BootError> {
        Self::new_at(config, storage, Tick(0))
    }

    /// Like [`RaftCore::new`], with the clock set to `now`. Use it on a host that is already
    /// running, so that the election timeout counts from `now`.
    ///
    /// # Errors
    /// See [`RaftCore::new`].
    pub fn new_at(config: Config, storage: S, now: Tick) -> Result<Self, BootError> {
        let seed = config.seed;
        Self::with_shared(Arc::new(config), seed, storage, now)
    }

    /// Like [`RaftCore::new_at`], with a configuration shared between groups. `seed` overrides
    /// [`Config::seed`].
    ///
    /// # Errors
    /// See [`RaftCore::new`].
    pub fn with_shared(
        config: Arc<Config>,
        seed: u64,
        storage: S,
        now: Tick,
    ) -> Result<Self, BootError> {
        config.validate()?;
        let InitialState { mut hard, conf } =
            storage.initial_state().map_err(BootError::Storage)?;
        // A faulty peer may push a replica to the highest valid message term, and the replica may
        // then campaign past it.
        if hard.term.0 >= 2 * TERM_END.0 {
            return Err(BootError::Storage(StorageError::Corrupt));
        }
        let (log, torn) = Log::load(&storage, hard.commit)?;
        let last = log.last().term;
        let snapshot = storage.snapshot_meta();
        if last > hard.term && log.last() == snapshot.last {
            // The snapshot is durable but the term it arrived in is not, so no vote was cast in it.
            hard = HardState { term: last, vote: None, ..hard };
        }
        if last > hard.term {
            return Err(BootError::TermBehindLog { term: hard.term, last });
        }
        let conf = load_confs(&storage, &log, &snapshot, conf, torn)?;
        let members = Arc::new(Members::new(conf.newest()));
        let lease_bound_until = Tick(now.0.saturating_add(config.election_timeout_ticks));
        let installing = torn.then(|| Box::new(Installing { snapshot, batch: None }));
        let mut core = Self {
            position: members.position(config.id),
            conf,
            members,
            term: hard.term,
            vote: hard.vote,
            role: Role::Follower,
            leader: None,
            leader_heard: Tick(0),
            randomized_timeout: 0,
            campaign_request: NEVER,
            lease_bound_until,
            vote_rules: Default::default(),
            quiet: Quiet::default(),
            leader_commit: Index(0),
            predecessor: LogId::default(),
            log,
            persist: Persist::new(hard),
            timers: Timers::new(now),
            rng: Rng::new(seed, config.id.0),
            votes: Votes::default(),
            lead: Lead::default(),
            reads: Reads::default(),
            proposed: Proposed::default(),
            outbox: Outbox::default(),
            events: LazyVec::default(),
            fetching: false,
            is_apply_paused: false,
            installing,
            stopped: false,
            polled: false,
            noted_role: Role::Follower,
            noted_term: hard.term,
            noted_leader: NodeId(0),
            #[cfg(debug_assertions)]
            previous_state: crate::invariants::PreviousState::default(),
            config,
            storage,
        };
        core.reset_election_timer();
        core.finish_input();
        Ok(core)
    }
}

/// Loads the configuration history: the initial or snapshot configuration, and all later ones.
fn load_confs<S: Storage>(
    storage: &S,
    log: &Log,
    snapshot: &SnapshotMeta,
    initial: ConfState,
    torn: bool,
) -> Result<ConfHistory, BootError> {
    let corrupt = BootError::Storage(StorageError::Corrupt);
    let base = snapshot.last.index;
    let first = if base > Index(0) { snapshot.conf.clone() } else { initial };
    if !first.is_valid() {
        return Err(corrupt);
    }
    let mut confs = ConfHistory::new(base, first);
    let mut entries = Vec::new();
    if !torn {
        let from = base.next().max(storage.first_index());
        storage.conf_entries(from, &mut entries).map_err(BootError::Storage)?;
    }
    for entry in entries {
        let conf = ConfState::decode(&entry.data).filter(|c| !c.voters.is_empty());
        let is_in_log = log.term_at(entry.id.index) == Some(entry.id.term);
        let follows = entry.id.index > confs.newest_index() && entry.kind == EntryKind::ConfChange;
        let Some(conf) = conf.filter(|_| is_in_log && follows) else {
            return Err(corrupt);
        };
        confs.push(entry.id.index, conf);
    }
    Ok(confs)
}
