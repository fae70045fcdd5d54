//! The requests of `Admin::backup` and `Admin::restore`, on simulated snapshot files.

use std::path::Path;

use bytes::{Buf, Bytes};
use engine::bare::RestoreRequests;
use engine::{
    AdminOp, ApplyBatch, ConfState, Cut, CutGroup, DiskStateMachine, DiskStore, GroupId, Index,
    MachineResult, NodeId, NodeView, Op, Replies, RequestError, Term,
};
use net::Bulk;
use raft_core::{EntryKind, SnapshotMeta};
use ranges::bare::{Entry, FIRST_RANGE, HOME, RangeInfo, is_stored, write_record};
use ranges::storage::MemoryStorage;

use super::ledger::is_chain;
use super::runtime::Runtime;
use crate::NANOS_PER_MS;
use crate::boot::new_view;
use crate::cluster::Cluster;
use crate::cut_requests::{base_of_cut, release_of_cut};
use crate::snapshots::{PART_BYTES, Snapshot, frames_of};

/// A replica is asked for its file this often, while it writes that.
const EXPORT_POLLS: u64 = 50;
const EXPORT_POLL_MS: u64 = 10;

/// All keys of a simulated cluster at one instant. See [`World::backup`](crate::World::backup).
#[derive(Clone, Debug)]
pub struct Backup {
    /// The group number and the file of each range, in ascending order of number.
    ranges: Vec<(u64, Snapshot)>,
    last_number: u64,
}

impl Runtime {
    pub(super) async fn backup(&self) -> Backup {
        let explain = |cause| format!("Recovery: the backup fails: {cause}");
        self.eventually(async || self.try_backup().await.map_err(explain)).await
    }

    async fn try_backup(&self) -> MachineResult<Backup> {
        let (node, (address, request)) = (self.cluster().draw_member(), Cut::request(2));
        let reply = self.call(node, (address, Op::Read(request))).await?;
        let backup = self.save(node, &Cut::parse(&reply)?).await;
        // After a failure, the pins expire.
        let _ = self.call(node, release_of_cut(&reply)).await;
        backup
    }

    async fn save(&self, node: usize, cut: &Cut) -> MachineResult<Backup> {
        let (mut ranges, mut owners, mut locks) = (Vec::new(), Vec::new(), 0);
        for at in cut.groups().iter().filter(|at| at.group != HOME) {
            let (file, info) = self.export(node, at).await?;
            let bounds = info.bounds.filter(|_| !info.is_merging).ok_or("a merge is running")?;
            owners.push((at.group, bounds));
            ranges.push((at.group.number(), file));
            locks += info.locks;
        }
        owners.sort_by(|a, b| a.1.start().cmp(b.1.start()));
        if !is_chain(&owners) {
            return Err("its ranges do not cover all keys".into());
        }
        let last_number = self.read_record().await?.1.last_number.max(FIRST_RANGE.number());
        let mut cluster = self.cluster();
        let has_faults = cluster.healed.is_none();
        cluster.note(format!("OPERATOR has a backup of {cut:?}"));
        cluster.count("backups", "backups", true);
        cluster.count("backups", "backups during faults", has_faults);
        cluster.count("backups", "locks in backups", locks);
        Ok(Backup { ranges, last_number })
    }

    async fn export(&self, node: usize, at: &CutGroup) -> MachineResult<(Snapshot, RangeInfo)> {
        let source = at.replicas[self.cluster().rng.index(at.replicas.len())];
        let request = base_of_cut(at, source, self.cluster().plan.shards);
        for _ in 0..EXPORT_POLLS {
            match self.call(node, request.clone()).await {
                Err(RequestError::Busy { .. } | RequestError::Replaying) => {}
                reply => return self.cluster().rebuild(at, source, Index(reply?.get_u64_le())),
            }
            self.sleep(EXPORT_POLL_MS * NANOS_PER_MS).await;
        }
        Err(format!("node {source} does not export group {}", at.group).into())
    }

    /// Loads a backup into the cluster, which is new and has no faults.
    pub(super) async fn restore(&self, backup: &Backup) {
        self.cluster().service().ledger.borrow_mut().skip_splits_up_to(backup.last_number);
        self.change_record(|record| record.paused_by = Some("a restore".to_owned())).await;
        self.insist(0, |_| (FIRST_RANGE, Op::Write(Entry::RetireIfEmpty.encode()))).await;
        let nodes = self.cluster().living_members();
        let is_saved = |number: &u64| backup.ranges.iter().any(|(saved, _)| saved == number);
        let merged = (FIRST_RANGE.number()..=backup.last_number).filter(|it| !is_saved(it));
        for group in merged.map(GroupId).chain([FIRST_RANGE]) {
            let destroy = AdminOp::Drop { epoch: Index(0), gone: true };
            for node in &nodes {
                self.insist(*node, |_| (group, Op::Admin(destroy.clone().into()))).await;
            }
        }
        for (position, (number, file)) in backup.ranges.iter().rev().enumerate() {
            let group = GroupId(*number);
            let group = group.next_generation().filter(|_| group == FIRST_RANGE).unwrap_or(group);
            let replicas = self.cluster().plan.replicas;
            let voters = nodes.iter().copied().cycle().skip(position * replicas).take(replicas);
            self.restore_group(group, voters.collect(), file).await;
        }
        self.change_record(|it| (it.last_number, it.paused_by) = (backup.last_number, None)).await;
        self.eventually(async || self.cluster().check_service_recovered()).await;
        let mut cluster = self.cluster();
        cluster.note(format!("OPERATOR has restored the backup on {} nodes", nodes.len()));
        cluster.count("backups", "restores", true);
        cluster.count("backups", "restored ranges", backup.ranges.len() as u64);
    }

    async fn restore_group(&self, group: GroupId, mut nodes: Vec<usize>, file: &Snapshot) {
        nodes.sort_unstable();
        let voters = Vec::from_iter(nodes.iter().map(|node| NodeId(*node as u64 + 1)));
        let requests = RestoreRequests::new(group, file.meta.last, &voters);
        self.cluster().oracle.record_seed(group, file.meta.last);
        self.cluster().lifecycle.active.insert(group.number(), group);
        for node in &nodes {
            self.insist(*node, |view| requests.create(view)).await;
        }
        for frame in frames_of(group, Term(0), file, PART_BYTES) {
            if let Bulk::Piece(piece) = frame {
                self.insist(nodes[0], |view| requests.upload(piece, view)).await;
            }
        }
    }

    /// Repeats a request of a restore until it succeeds.
    async fn insist(&self, node: usize, request: impl FnOnce(&NodeView) -> (GroupId, Op)) -> Bytes {
        let request = request(&new_view(NodeId(node as u64 + 1), &self.cluster().plan));
        let explain = |error| format!("Recovery: the restore fails at {request:?}: {error}");
        self.eventually(async || self.call(node, request.clone()).await.map_err(explain)).await
    }

    async fn change_record(&self, change: impl Fn(&mut autopilot::Record)) {
        self.eventually(async || {
            let (version, mut record) = self.read_record().await?;
            change(&mut record);
            let reply = self.insist(0, |_| (HOME, write_record(version, &record))).await;
            is_stored(&reply).then_some(()).ok_or("Recovery: the record keeps changing".to_owned())
        })
        .await;
    }
}

impl Cluster {
    /// Returns the state at a cut, from a replica's snapshot file at `base` and its log.
    fn rebuild(
        &self,
        at: &CutGroup,
        source: NodeId,
        base: Index,
    ) -> MachineResult<(Snapshot, RangeInfo)> {
        let shard = &self.nodes[self.plan.place_of(source.0 as usize - 1, at.group)];
        let store = self.service().settings.open_store(MemoryStorage::default());
        let mut machine = store.open(at.group, Path::new(""))?;
        if base > Index(0) {
            let files = shard.store.borrow();
            let file = files.find(at.group, base).ok_or("a snapshot file is gone")?;
            file.chunks.iter().try_for_each(|chunk| machine.restore(chunk))?;
        }
        let log = shard.log.as_ref().ok_or("a log is gone")?;
        for index in base.0 + 1..=at.last.index.0 {
            let entry = log.entry(&log.log.borrow(), at.group, Index(index))?;
            if entry.kind == EntryKind::Normal {
                machine.apply(&mut ApplyBatch::new(&[entry], &mut Replies::default()))?;
                store.commit_applied(&mut [&mut machine])?;
            }
        }
        let meta = SnapshotMeta { last: at.last, conf: ConfState::of_voters([source]) };
        Ok((Snapshot::new(meta, machine.snapshot()?.collect::<Result<_, _>>()?), machine.info()))
    }
}
