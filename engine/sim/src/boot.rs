//! Shard start-up: recovers the WAL, restores snapshots and creates the replicas.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use engine::internal::bare::{BareShard, CATALOGUE, Origin, disk_placeholder};
use engine::{EngineConfig, GroupSpec, NodeSpec, NodeView, StartError, StateMachine};
use net::{Hello, PROTOCOL_VERSION};
use raft_core::{BootError, ConfState, GroupId, HardState, Index, NodeId, SnapshotMeta};
use wal::log::Log;
use wal::writer::Setup;

use crate::Nanos;
use crate::catalogue::initial_voters;
use crate::disk::{Disk, GroupStorage, NodeLog};
use crate::faults::Plan;
use crate::injection::shuffle::Shuffle;
use crate::key_value::COMMAND_VERSION;
use crate::links::PeerLinks;
use crate::machine::{AppliedList, MachineFactory};
use crate::messaging::StaleReplies;
use crate::node::{Host, Node, STORE};
use crate::on_disk::{DiskMachine, Loss, Runners, SharedRunners};
use crate::plant::Plant;
use crate::reshard::NodeContext;
use crate::snapshots::{Newest, SnapshotStore, SnapshotWorker};

pub(crate) const CLUSTER: u128 = 0xC1;

/// The state that the shards of a process share, in a workload with one database per node.
pub(crate) trait SharedNode {
    fn view(&self) -> Arc<NodeView>;

    /// Returns the factory of state machines, if they can also be in memory.
    fn machines(&self) -> Option<MachineFactory> {
        None
    }

    fn runners(&self) -> Box<dyn SharedRunners>;

    /// Returns the groups that have a state in the database.
    fn stored_groups(&self) -> Vec<GroupId>;
}

/// Returns the factory for a shard that has no state machine in memory.
pub(crate) fn placeholders() -> MachineFactory {
    Rc::new(|_| disk_placeholder::<DiskMachine>())
}

/// Stands for the table of all nodes' versions, which a node stores and sends to each new peer.
pub(crate) fn learn_versions(view: &NodeView, plan: &Plan) {
    let version = plan.service.map_or(COMMAND_VERSION, |it| it.command_version());
    for node in view.nodes().iter().filter(|node| node.id != view.node()) {
        view.note_command_version(node.id, version);
        view.note_release(node.id, plan.service.is_some_and(|it| it.has_old_peers(view.node())));
    }
}

impl Node {
    /// Starts the shard from its disk. The resharding workload supplies `context`.
    pub(crate) fn boot(
        &mut self,
        now: Nanos,
        plan: &Plan,
        plant: Option<Plant>,
        context: Option<&NodeContext>,
        shared: Option<&dyn SharedNode>,
        is_on_disk: bool,
    ) -> Result<(), String> {
        let (log, next_segment) = self.open_log(plan, plant)?;
        let config = config(self.id(), plan);
        let shared_view = context.map(NodeContext::view).or(shared.map(SharedNode::view));
        let reports_peers = shared_view.is_none() || self.shard == 0;
        let view = shared_view.unwrap_or_else(|| new_view(self.id(), plan));
        // Every start after time zero is a restart.
        if now > 0 {
            learn_versions(&view, plan);
        }
        let mut shard = BareShard::new(self.shard, &config, Arc::clone(&view));
        shard.share_beats(&config, self.incarnation);
        let (applied, clock_ms) = (AppliedList::default(), Rc::new(Cell::new(self.wall_ms(now))));
        let (mut terms, newest) = (BTreeMap::new(), Newest::default());
        let mut make = match (context, shared) {
            (Some(context), _) => context.machines(&applied),
            (None, Some(shared)) => shared.machines().unwrap_or_else(placeholders),
            (None, None) => self.key_value_machines(&applied, &clock_ms, plan, plant),
        };
        let mut runners = is_on_disk
            .then(|| Runners::new(&self.store, Rc::clone(&make), shared.map(SharedNode::runners)));
        if is_on_disk {
            shard.use_disk_machines();
            // Lets the queues fill up in some runs.
            shard.limit_disk_queues(plan.snapshot_log_bytes.clamp(2000, 1 << 20) as usize);
            if let Some(bytes) = plan.service.and_then(|service| service.write_set_bytes()) {
                shard.limit_evaluated_entries(bytes);
            }
            make = placeholders();
        }
        shard.set_founder(storage_factory(&log, &newest), &config);
        shard.set_machines(Rc::clone(&make));
        let is_catalogue_new = log.last(CATALOGUE) == Index(0);
        let catalogue = self.load_catalogue(&log, &config, plant)?;
        shard.remember(&catalogue);
        let stored = shared.into_iter().flat_map(SharedNode::stored_groups);
        for group in stored.filter(|group| catalogue.is_dead(*group)) {
            shard.destroy_leftover_state(group);
        }
        for origin in catalogue.origins() {
            let group = origin.group;
            let mut machine = make(group);
            // Ignore a snapshot whose installation did not get as far as the empty log.
            let begun = origin.conf.voters.len() < 2 || log.last(group) > Index(0);
            let storage = self.storage(&log, origin, &newest, plant);
            let loss =
                Loss::choose(now, group).filter(|_| !plan.faults.is_empty() && shared.is_none());
            terms.insert(group, log.terms(group));
            let spec = GroupSpec { id: group, replicas: initial_voters(origin, &config) };
            // A disk is replaced at a fixed time, by which every log must have an entry.
            if is_on_disk && loss.is_none() && (now > 0 || !plan.new_disk) {
                let files = self.store.borrow().readable(group);
                let opening = shard.open_on_disk(&spec, &storage, if begun { &files } else { &[] });
                opening.map_err(|error| self.cannot_start(&error))?;
                continue;
            }
            let opened = runners.as_mut().map(|runners| runners.recover(group, &storage, loss));
            let (state, meta) = opened.transpose().map_err(|it| self.cannot_start(&it))?.unzip();
            let restored = match meta {
                Some(meta) => meta,
                None if begun => self.restore(group, &mut *machine, plant)?,
                None => None,
            };
            if let Some(mut meta) = restored {
                if plant == Some(Plant::RemovedVotes) && !origin.conf.voters.is_empty() {
                    meta.conf = origin.conf.clone();
                }
                newest.borrow_mut().insert(group, meta);
            }
            match shard.create(&spec, &config, storage, machine) {
                // A seeded replica still waits for its first state.
                Err(StartError::Group { error: BootError::SnapshotGap { .. }, .. })
                    if log.last(group) == Index(0) =>
                {
                    let storage = self.storage(&log, origin, &newest, plant);
                    let added = shard.add_without_snapshot(group, &storage, make(group));
                    added.map_err(|error| self.cannot_start(&error))?;
                }
                created => created.map_err(|error| self.cannot_start(&error))?,
            }
            if let Some(state) = state {
                let store = self.store.borrow();
                let files = store.list().filter(|(of, _)| *of == group).map(|(_, last)| last.index);
                shard.recover_on_disk(group, state, &Vec::from_iter(files));
            }
        }
        self.delete_leftovers(&log, &catalogue)?;
        let clock = self.clock(now);
        let links = PeerLinks::new(self.hello(plan), plan.nodes, clock);
        shard.campaign_where_preferred(|node| node == self.id());
        self.log = Some(Rc::clone(&log));
        self.host = Some(Host {
            shard,
            log,
            links,
            shuffle: Shuffle::default(),
            stale_replies: StaleReplies::default(),
            view,
            reports_peers,
            is_catalogue_new,
            store: Rc::clone(&self.store),
            newest,
            worker: SnapshotWorker::default(),
            runners,
            jobs: Vec::new(),
            sending: BTreeMap::new(),
            applied,
            clock_ms,
            writes: Vec::new(),
            ordered: 0,
            next_segment,
            freed: VecDeque::new(),
            beacon_at: None,
            ticked: clock,
            slept: self.suspended,
            inputs: Vec::new(),
            output: Default::default(),
            plant,
            pending: BTreeMap::new(),
            advancing: BTreeMap::new(),
            terms,
        });
        Ok(())
    }

    /// Recovers the WAL. Also returns the number of the next segment.
    fn open_log(
        &mut self,
        plan: &Plan,
        plant: Option<Plant>,
    ) -> Result<(Rc<NodeLog>, u64), String> {
        if plant == Some(Plant::CutTail) {
            cut_tail(&mut self.disk.borrow_mut());
        }
        let survey = match (self.survey(), plant) {
            (Err(_), Some(Plant::CutAtDamage)) => {
                self.disk.borrow_mut().truncate_at_corruption();
                self.survey()?
            }
            (Err(_), Some(Plant::StartEmpty)) => {
                *self.disk.borrow_mut() = Disk::default();
                *self.store.borrow_mut() = SnapshotStore::default();
                self.survey()?
            }
            (survey, _) => survey?,
        };
        self.starts += 1;
        self.incarnation += 1;
        let next = self.disk.borrow().files.keys().next_back().map_or(1, |id| id.0 + 1);
        for leftover in &survey.leftovers {
            self.disk.borrow_mut().remove(leftover.segment);
        }
        let epoch = survey.epoch + 1;
        let log = RefCell::new(Log::new(setup(plan, self.shard, epoch), survey));
        let skips_checksums = plant == Some(Plant::DamageBelieved);
        Ok((Rc::new(NodeLog { log, disk: Rc::clone(&self.disk), skips_checksums }), next))
    }

    /// Restores a state machine from the newest readable snapshot, and returns its metadata.
    fn restore(
        &self,
        group: GroupId,
        machine: &mut dyn StateMachine,
        plant: Option<Plant>,
    ) -> Result<Option<SnapshotMeta>, String> {
        let store = self.store.borrow();
        let Some(kept) = store.newest(group) else { return Ok(None) };
        for piece in &kept.chunks {
            machine.restore_chunk(piece).map_err(|error| self.cannot_start(&error))?;
        }
        machine.installed();
        let mut meta = kept.meta.clone();
        if plant == Some(Plant::RepeatAfterSnapshot) {
            meta.last.index = meta.last.index.prev();
        }
        Ok(Some(meta))
    }

    fn hello(&self, plan: &Plan) -> Hello {
        Hello {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: CLUSTER,
            node: self.id(),
            incarnation: self.incarnation,
            shard: self.shard as u32,
            shards: plan.shards as u32,
            features: net::identity::ENGINE_FEATURES,
            command_version: 0,
            key_groups: 0,
        }
    }

    fn storage(
        &self,
        log: &Rc<NodeLog>,
        origin: &Origin,
        newest: &Newest,
        plant: Option<Plant>,
    ) -> GroupStorage {
        let group = origin.group;
        let index = log.log.borrow();
        let mut hard = origin.hard_state(index.index().group(group).map(|g| g.hard_state()));
        match plant {
            Some(Plant::ForgetVote) => hard.vote = None,
            Some(Plant::ForgetHardState) => hard = HardState::default(),
            // A replica with a recorded vote for another node counts as a founding member.
            Some(Plant::EmptyDiskVotes) if log.last(group) == Index(0) => {
                hard.vote = hard.vote.or(Some(NodeId(u64::MAX)));
            }
            _ => {}
        }
        // Node 2 is the preferred leader of group 1.
        let lone = plant == Some(Plant::LoneVoter) && self.node == 1 && group.0 == 1;
        let conf = if lone { ConfState::of_voters([self.id()]) } else { origin.conf.clone() };
        GroupStorage { log: Rc::clone(log), group, hard, conf, newest: Rc::clone(newest) }
    }
}

/// Returns the storage factory for replicas that are created while the shard runs.
fn storage_factory(
    log: &Rc<NodeLog>,
    newest: &Newest,
) -> impl Fn(GroupId, HardState, ConfState) -> GroupStorage + 'static {
    let (log, newest) = (Rc::clone(log), Rc::clone(newest));
    move |group, hard, conf| {
        let (log, newest) = (Rc::clone(&log), Rc::clone(&newest));
        GroupStorage { log, group, hard, conf, newest }
    }
}

pub(crate) fn setup(plan: &Plan, shard: usize, epoch: u64) -> Setup {
    Setup {
        store: STORE,
        core: shard as u32,
        epoch,
        segment_bytes: plan.segment_bytes,
        space_bytes_max: u64::MAX,
        batch_bytes_max: plan.batch_bytes_max,
        depth: plan.depth,
        sync: plan.sync,
        tail_cache_bytes_max: 16 << 10,
    }
}

pub(crate) fn new_view(node: NodeId, plan: &Plan) -> Arc<NodeView> {
    let EngineConfig { nodes, groups, .. } = config(node, plan);
    Arc::new(NodeView::new(node, CLUSTER, nodes, groups, plan.shards, None))
}

fn config(node: NodeId, plan: &Plan) -> EngineConfig {
    let ids: Vec<NodeId> = (1..=plan.nodes as u64).map(NodeId).collect();
    let peer_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let spec = |id: &NodeId| NodeSpec { id: *id, peer_addr, client_addr: None };
    let mut config = EngineConfig::new(node, ids.iter().map(spec).collect(), "");
    config.shards = plan.shards;
    config.read_leases = plan.uses_leases(node);
    config.segment_bytes = plan.segment_bytes;
    config.snapshot_log_bytes = plan.snapshot_log_bytes;
    if let Some(messaging) = plan.messaging {
        messaging.configure(&mut config);
    }
    if let Some(reshard) = plan.reshard {
        reshard.configure(&mut config);
    }
    config.groups = (1..=plan.groups)
        .map(|group| {
            let mut replicas = ids.clone();
            replicas.rotate_left(group as usize % plan.nodes);
            replicas.truncate(plan.replicas);
            GroupSpec { id: GroupId(group), replicas }
        })
        .collect();
    if let Some(service) = plan.service {
        service.configure(&mut config);
    }
    config
}

/// For [`Plant::CutTail`]: zeroes the last written block of the WAL.
fn cut_tail(disk: &mut Disk) {
    let Some(file) = disk.files.values_mut().rev().find(|f| f[4096..].iter().any(|b| *b != 0))
    else {
        return;
    };
    let last = file.chunks_mut(4096).rev().find(|block| block.iter().any(|b| *b != 0));
    if let Some(block) = last {
        block.fill(0);
    }
}
