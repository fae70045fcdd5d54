//! Replaces the one empty range of a new cluster with the ranges of a backup.
//!
//! The autopilot's record names the backup from the first change to the last. That keeps the
//! restored ranges as they are after an interruption, and lets only the same backup continue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use engine::{AdminStep, GroupId, NodeId, Op};
use futures_lite::future::block_on;

use super::manifest::{Manifest, SavedRange, range_path};
use super::procedures::{AdminIo, AdminProcedures};
use super::range_file::{covers_all_keys, inspect};
use super::record::{Await, check_not_paused};
use super::{Admin, AdminError, Progress, Result, unavailable};
use crate::bounds::FIRST_RANGE;
use crate::plant::Plant;
use crate::wire::{self, Entry};

/// The time in which the nodes of a new cluster report their zones.
const ZONES_TIMEOUT: Duration = Duration::from_secs(5);
/// The ranges that are restored at once, so that their transfers and elections overlap.
const PARALLEL_RANGES: usize = 4;
/// The groups that are destroyed at once, so that their tombstones share writes of the log.
const PARALLEL_TOMBSTONES: usize = 32;

/// A range and its voters.
type PlacedRange = (SavedRange, Vec<NodeId>);

/// The zone of each node.
type Zones = BTreeMap<NodeId, Option<String>>;

impl Admin {
    /// Checks that a backup is complete and intact, and that this node's version can restore it.
    /// Reads all its files, and changes nothing.
    pub fn verify_backup(&self, dir: impl AsRef<Path>) -> Result {
        self.procedures().verified_manifest(dir.as_ref()).map(drop)
    }

    /// [Verifies](Self::verify_backup) a backup on this machine, loads it into this cluster, and
    /// returns the totals. The cluster may have any size, but must be new, with all nodes running.
    ///
    /// After an interruption, repeat the call with the same backup. Start clients once it succeeds.
    pub fn restore(&self, dir: impl AsRef<Path>, report: impl FnMut(Progress)) -> Result<Progress> {
        tracing::warn!("running restore({:?})", dir.as_ref());
        block_on(self.procedures().restore(dir.as_ref(), report))
    }
}

impl<I: AdminIo> AdminProcedures<'_, I> {
    /// Loads a backup into a new cluster, or continues an interrupted call with the same backup.
    pub async fn restore(&self, dir: &Path, mut report: impl FnMut(Progress)) -> Result<Progress> {
        let (manifest, merged_children) = self.verify(dir)?;
        self.retry(async || self.check_versions(manifest.service_version)).await?;
        self.holding(Await::AllChanges, self.begin_restore(&manifest, &merged_children)).await?;
        let plan = self.plan_voters(&manifest).await?;
        let mut progress = Progress { ranges: plan.len(), ..Progress::default() };
        report(progress);
        // Routers find all ranges through the first, so requests wait until the others exist.
        let (first, others) = plan.split_at(1);
        for batch in others.rchunks(PARALLEL_RANGES).chain([first]) {
            self.restore_ranges(dir, batch).await?;
            for (range, _) in batch {
                progress.add_range(range.bytes);
                report(progress);
            }
        }
        self.change_record(|record| {
            record.last_number = record.last_number.max(manifest.last_number);
            record.paused_by = None;
        })
        .await?;
        Ok(progress)
    }

    /// Returns the ranges in ascending order of group. Those that an interrupted call has created
    /// keep their voters.
    async fn plan_voters(&self, manifest: &Manifest) -> Result<Vec<PlacedRange>> {
        let mut plan = spread(&manifest.ranges, &self.zones().await?, self.io.config().replicas);
        plan.sort_by_key(|(range, _)| range.group);
        let existing = self.cluster().observe().await?;
        for (range, voters) in &mut plan {
            let earlier = existing
                .iter()
                .filter(|(id, _)| id.number() == range.group && **id != FIRST_RANGE)
                .flat_map(|(_, seen)| seen.reports.values().map(|report| &report.conf.voters))
                .find(|voters| !voters.is_empty());
            if let Some(earlier) = earlier {
                voters.clone_from(earlier);
            }
        }
        Ok(plan)
    }

    async fn restore_ranges(&self, dir: &Path, ranges: &[PlacedRange]) -> Result {
        self.io.check_caller()?;
        let timeout = self.timeout;
        let restore = async |io: &I, (range, voters): &PlacedRange| {
            let (group, path) = (GroupId(range.group), range_path(dir, range.group));
            AdminProcedures::new(io, timeout).cluster().restore_group(group, voters, &path).await
        };
        let results = self.io.for_each(ranges, restore).await;
        Ok(results.into_iter().try_for_each(|restored| restored.map(drop))?)
    }

    /// Reads all files of a backup, and returns its manifest if they are intact.
    pub fn verified_manifest(&self, dir: &Path) -> Result<Manifest> {
        Ok(self.verify(dir)?.0)
    }

    /// Also returns the groups that were split off a saved range, and have been merged away since.
    fn verify(&self, dir: &Path) -> Result<(Manifest, Vec<GroupId>)> {
        self.io.check_caller()?;
        let (manifest, mut bounds) = (Manifest::read(self.files(), dir)?, Vec::new());
        let own = self.io.service_name();
        if let Some(service) = manifest.service.as_ref().filter(|service| *service != own) {
            let cause = format!(
                "it has the service {service:?}, and this node runs {own:?}; use another backup, \
                 or return the old name from `Service::name`"
            );
            return Err(AdminError::backup(dir, cause));
        }
        if manifest.service_version > self.io.service_version() {
            return Err(outdated(self.view().node(), manifest.service_version));
        }
        let saved = BTreeSet::from_iter(manifest.ranges.iter().map(|range| range.group));
        let mut merged_children = Vec::new();
        for range in &manifest.ranges {
            let path = range_path(dir, range.group);
            let corrupt = |cause| AdminError::backup(&path, format!("{cause}; use another copy"));
            let (found, info, children) = inspect(self.io, dir, range.group).map_err(corrupt)?;
            let owned = info.bounds.filter(|_| found == *range);
            let owned = owned.ok_or_else(|| corrupt("it does not match the manifest".into()))?;
            bounds.push((range.group, owned));
            merged_children.extend(children.into_iter().filter(|it| !saved.contains(&it.number())));
        }
        if !covers_all_keys(bounds) {
            let cause = "its ranges do not cover all keys; use another copy";
            return Err(AdminError::backup(dir, cause));
        }
        Ok((manifest, merged_children))
    }

    /// Fails unless every peer runs, with at least this version of the service.
    fn check_versions(&self, needed: u8) -> Result {
        let view = self.view();
        for node in view.nodes().iter().map(|node| node.id).filter(|node| *node != view.node()) {
            let version = view.command_version(node).filter(|_| view.is_connected(node));
            if version.ok_or_else(|| unavailable(format!("node {node} is down")))? < needed {
                return Err(outdated(node, needed));
            }
        }
        Ok(())
    }

    /// Records the restore, and removes the cluster's empty range.
    async fn begin_restore(&self, manifest: &Manifest, merged_children: &[GroupId]) -> Result {
        let checksum = manifest.ranges.iter().fold(0, |all, range| all ^ range.crc32c);
        let name = Some(format!("the restore of backup {}-{checksum:08x}", manifest.unix_ms));
        self.retry(async || {
            // This asks every node, so it can take longer than the record stays unchanged.
            let has_initial_range = self.has_initial_range().await?;
            let (version, mut record) = self.read_record().await?;
            if record.paused_by != name {
                check_not_paused(&record, "restore another backup")?;
                let has_split = self.last_number(&record) > FIRST_RANGE.number();
                if has_split || !has_initial_range {
                    return Err(AdminError::NotEmpty);
                }
                if !Plant::RestoreNotRecorded.is_enabled() {
                    record.paused_by.clone_from(&name);
                }
            }
            self.write_record(version, &record).await
        })
        .await?;
        let retire = async || {
            if !self.has_initial_range().await? {
                return Ok(true);
            }
            let reply = self.request(FIRST_RANGE, Op::Write(Entry::RetireIfEmpty.encode())).await?;
            Ok(wire::decode(&reply) == Some(true))
        };
        if !self.retry(retire).await? {
            self.change_record(|record| record.paused_by = None).await?;
            return Err(AdminError::NotEmpty);
        }
        self.cluster().destroy_group(FIRST_RANGE).await?;
        if self.view().groups().iter().any(|group| group.id > FIRST_RANGE) {
            // An earlier call has got as far as restoring a range.
            return Ok(());
        }
        // A range remembers its children. Unless those that were merged away are known to be
        // destroyed, a later backup would fail whenever a node is down.
        let timeout = self.timeout;
        let destroy = async |io: &I, child: &GroupId| {
            AdminProcedures::new(io, timeout).cluster().destroy_group(*child).await
        };
        for children in merged_children.chunks(PARALLEL_TOMBSTONES) {
            self.io.check_caller()?;
            self.io.for_each(children, destroy).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Returns whether no node has destroyed the range with which the cluster was founded.
    async fn has_initial_range(&self) -> Result<bool> {
        for node in self.view().nodes().iter() {
            if self.step(node.id, FIRST_RANGE, AdminStep::generation()).await? != FIRST_RANGE {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// If this node has a zone, waits a little for those of all nodes.
    async fn zones(&self) -> Result<Zones> {
        let nodes = self.view().nodes();
        let read = async |needs_all: bool| {
            let (_, record) = self.read_record().await?;
            if needs_all && record.enabled && record.zones.len() < nodes.len() {
                return Err(unavailable("a node has reported no zone"));
            }
            Ok(nodes.iter().map(|node| (node.id, record.zones.get(&node.id.0).cloned())).collect())
        };
        let (briefly, has_zone) =
            (Self::new(self.io, ZONES_TIMEOUT), self.io.config().zone.is_some());
        match briefly.retry(async || read(has_zone).await).await {
            Err(_) => self.retry(async || read(false).await).await,
            complete => complete,
        }
    }
}

fn outdated(node: NodeId, needed: u8) -> AdminError {
    AdminError::Refused(format!(
        "cannot restore: the backup needs version {needed} of the service; upgrade node {node}"
    ))
}

/// Chooses the voters of each range: in as many zones as possible, and then on the emptiest nodes.
fn spread(ranges: &[SavedRange], zones: &Zones, replicas: usize) -> Vec<PlacedRange> {
    let mut plan = Vec::from_iter(ranges.iter().map(|range| (*range, Vec::new())));
    plan.sort_by_key(|(range, _)| Reverse(range.bytes));
    let mut held = BTreeMap::from_iter(zones.keys().map(|node| (*node, 0)));
    for (range, voters) in &mut plan {
        while voters.len() < replicas {
            let in_zone_of = |node: &NodeId| {
                let zone = &zones[node];
                voters.iter().filter(|voter| zone.is_some() && zones[*voter] == *zone).count()
            };
            let free = held.iter_mut().filter(|(node, _)| !voters.contains(*node));
            let best = free.min_by_key(|(node, bytes)| (in_zone_of(node), **bytes));
            let Some((node, bytes)) = best else { break };
            *bytes += range.bytes;
            voters.push(*node);
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of voters that each node gets of ten equal ranges.
    fn counts(zones: &[Option<&str>]) -> Vec<usize> {
        let ranges = Vec::from_iter((2..12).map(|group| SavedRange { group, bytes: 9, crc32c: 0 }));
        let zones = (1..).map(NodeId).zip(zones.iter().map(|it| it.map(String::from))).collect();
        let plan = spread(&ranges, &zones, 3);
        zones.keys().map(|node| plan.iter().filter(|(_, it)| it.contains(node)).count()).collect()
    }

    #[test]
    fn voters_are_spread_over_zones_and_then_over_nodes() {
        assert_eq!(counts(&[None]), [10]);
        assert_eq!(counts(&[None; 5]), [6; 5]);
        assert_eq!(counts(&["a", "a", "b", "b", "c"].map(Some)), [5, 5, 5, 5, 10]);
    }
}
