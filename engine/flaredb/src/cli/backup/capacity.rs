//! Checks that the nodes have the memory for a file's keys, before any of them is written.
//!
//! A node needs memory for the slots of which it has a replica. Every figure is a lower bound: a
//! node or a group that does not reply is left out, so that data which fits is not refused.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;

use engine::{GroupId, NodeId};

use super::owners::{self, Owned};
use super::pipeline::{BATCH_BYTES, Pipeline};
use super::validate::Filter;
use super::{BackupError, Progress, chunk, number_in};
use crate::cli::admin::plan::Seen;
use crate::cli::admin::remote::Cluster;
use crate::kv::types::footprint;
use crate::placement::split::{SlotBytes, SlotBytesPage, bytes_in};
use crate::rdb::{Object, ObjectEntry, Reader};
use crate::slots::{SlotMap, SlotSet, SlotTable, slot_of};

/// The most keys whose sizes are read together.
const BATCH_KEYS: usize = 4096;

/// A node that has a memory limit.
#[derive(Clone, Debug)]
struct Node {
    id: NodeId,
    limit: u64,
    /// The slots of its replicas.
    slots: SlotSet,
    /// The bytes of the keys that it has.
    used: u64,
    /// The most that it uses while keys are written to it; zero if it gets none.
    peak: u64,
}

/// The nodes that the keys would take over their limit; at least one.
#[derive(Debug)]
pub(crate) struct Shortfall(Vec<Node>);

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "the keys do not fit in the memory of the nodes:")?;
        for Node { id, limit, peak, .. } in &self.0 {
            writeln!(f, "  node {id} needs at least {peak} bytes, and its limit is {limit}")?;
        }
        f.write_str(
            "raise memory_bytes_max (CONFIG SET maxmemory) or move replicas to other nodes; \
             --skip-memory-check writes keys until a node is full",
        )
    }
}

/// The memory limits of a cluster, and the data that counts toward them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Capacity {
    nodes: Vec<Node>,
}

impl Capacity {
    /// Asks the nodes. Only the keys in the slots `kept` count, because the others will be deleted.
    pub(super) fn read(cluster: &mut Cluster, initial: SlotMap, kept: &SlotSet) -> Self {
        let ids = cluster.nodes();
        let limited = |id| {
            let reply = cluster.command(id, &[b"CONFIG", b"GET", b"maxmemory"]).ok()?;
            let limit = number_in(&reply).filter(|limit| *limit > 0)?;
            Some(Node { id, limit, slots: SlotSet::default(), used: 0, peak: 0 })
        };
        let mut nodes = Vec::from_iter(ids.into_iter().filter_map(limited));
        if nodes.is_empty() {
            return Self::default();
        }
        let table = SlotTable::new(initial);
        owners::refresh(cluster, &table);
        let assignments = table.assignments();
        for (group, seen) in cluster.look() {
            let owned =
                assignments.iter().filter(|it| GroupId(it.group).number() == group.number());
            let slots: SlotSet = owned.map(|it| it.slots).collect();
            let used = bytes_kept(cluster, group, &seen, kept).unwrap_or(0);
            for node in nodes.iter_mut().filter(|node| has_replica(&seen, node.id)) {
                (node.slots, node.used) = (node.slots.union(&slots), node.used + used);
            }
        }
        Self { nodes }
    }

    /// Returns whether any node has a memory limit.
    pub(crate) fn is_limited(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// Checks that the nodes can take new keys of these sizes.
    pub(crate) fn check_added(&self, added: &SlotBytes) -> Result<(), Shortfall> {
        let mut after = self.clone();
        for node in &mut after.nodes {
            let added = bytes_in(added, &node.slots);
            node.peak = if added > 0 { node.used + added } else { 0 };
        }
        after.check_peaks()
    }

    /// Checks a file whose keys replace those of the same name. It follows the memory of each node
    /// through the file, because a later key that frees memory does not help an earlier one.
    pub(super) fn check_replacing(
        mut self,
        (input, filter, added): (impl Read, Filter, &SlotBytes),
        pipeline: &mut Pipeline,
    ) -> Result<Result<(), Shortfall>, BackupError> {
        let as_new = self.check_added(added);
        if as_new.is_ok() || self.nodes.iter().all(|node| node.used == 0) {
            return Ok(as_new);
        }
        let (mut reader, mut progress) = (Reader::new(input)?, Progress::new());
        let (mut entries, mut count) = (reader.objects(), 0);
        loop {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while batch.len() < BATCH_KEYS && bytes < BATCH_BYTES {
                let Some(mut entry) = entries.next().transpose()? else { break };
                if filter.apply(&mut entry).is_none() {
                    bytes += entry.key.len();
                    batch.push(Replacement::of(entry));
                }
            }
            if batch.is_empty() {
                return Ok(self.check_peaks());
            }
            let answers = pipeline.memory_usage(batch.iter().flat_map(Replacement::names))?;
            match answers.into_iter().map(|(key, bytes)| Ok::<_, String>((key, bytes?))).collect() {
                Ok(sizes) => batch.iter().for_each(|key| self.replace(key, &sizes)),
                Err(why) => {
                    eprintln!("the memory check ignores the keys in the cluster: {why}");
                    self.nodes.iter_mut().for_each(|node| node.used = 0);
                    return Ok(self.check_added(added));
                }
            }
            count += batch.len();
            progress.print(|| format!("checked the memory of {count} keys so far"));
        }
    }

    /// Accounts for the write of a key. `sizes` has the bytes of the keys in the cluster.
    fn replace(&mut self, new: &Replacement, sizes: &BTreeMap<Vec<u8>, u64>) {
        let size = |name| sizes.get(name).copied().unwrap_or(0);
        // The old value is assumed to have as many field TTLs as the new one.
        let old = Some(size(&new.key)).filter(|old| *old > 0).map_or(0, |old| old + new.unreported);
        // An interrupted restore may have left a part of the key, which is deleted first.
        let remnant = new.temporary_name.as_ref().map_or(0, size);
        let slot = slot_of(&new.key);
        for node in self.nodes.iter_mut().filter(|node| node.slots.contains(slot)) {
            let before = node.used.saturating_sub(remnant);
            node.used = before.saturating_sub(old) + new.bytes;
            node.peak = node.peak.max(before + new.overlap).max(node.used);
        }
    }

    fn check_peaks(mut self) -> Result<(), Shortfall> {
        self.nodes.retain(|node| node.peak > node.limit);
        if self.nodes.is_empty() { Ok(()) } else { Err(Shortfall(self.nodes)) }
    }
}

/// The sizes of a key of the file, in bytes.
struct Replacement {
    key: Vec<u8>,
    bytes: u64,
    /// The part of `bytes` that `MEMORY USAGE` would not report.
    unreported: u64,
    /// The part of `bytes` that must be accepted while the old value exists.
    overlap: u64,
    /// The name under which a large key is built.
    temporary_name: Option<Vec<u8>>,
}

impl Replacement {
    fn of(entry: ObjectEntry) -> Self {
        let (bytes, unreported) = (footprint::of_key(&entry), footprint::unreported(&entry));
        // A string is one write. Of a large key, the last chunk may exceed the limit.
        let overlap = match entry.object {
            Object::String(_) => 0,
            _ => bytes.saturating_sub(BATCH_BYTES as u64),
        };
        let temporary_name = (overlap > 0).then(|| chunk::temporary_name(&entry.key));
        Self { key: entry.key, bytes, unreported, overlap, temporary_name }
    }

    fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.temporary_name.as_deref().into_iter().chain([&self.key[..]])
    }
}

/// A replica that its leader has removed is about to be deleted.
fn has_replica(seen: &Seen, node: NodeId) -> bool {
    seen.reports.contains_key(&node)
        && seen.leader().is_none_or(|(_, report)| report.conf.contains(node))
}

/// Returns the bytes of a group's keys in the slots `kept`. Unlike a node's total, they exclude
/// flushed keys that are being freed.
fn bytes_kept(cluster: &mut Cluster, group: GroupId, seen: &Seen, kept: &SlotSet) -> Option<u64> {
    let (leader, _) = seen.leader()?;
    let owned = Owned::read(cluster, leader, group).ok()?;
    if owned.has_no_keys() || owned.slots().intersection(kept).is_empty() {
        return None;
    } else if owned.slots().difference(kept).is_empty() {
        return Some(owned.bytes());
    }
    let (mut bytes, mut cursor) = (0, 0);
    loop {
        let json = cluster.ask(leader, &["SLOTBYTES", &group.to_string(), &cursor.to_string()]);
        let page: SlotBytesPage = serde_json::from_str(&json.ok()?).ok()?;
        (bytes, cursor) = (bytes + bytes_in(&page.bytes.into_iter().collect(), kept), page.next);
        if cursor == 0 {
            return Some(bytes);
        }
    }
}
