//! Writes the slots of a cluster to an RDB file, each as of one log index of its owner.
//!
//! For one group at a time, the leader takes a regular snapshot, which is downloaded and loaded
//! into a local state machine. A slot is written from the first snapshot that owns it. A slot that
//! moved to a group that was already read, or was in transit, is picked up by a later pass.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Cursor, Read, Write};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use engine::{AdminStep, GroupId, Index, NodeId, SNAPSHOT_PART_BYTES, StateMachine};
use wal::snapshot::FileReader;

use super::format::Saved;
use super::owners::{self, Owned};
use super::{BackupError, Progress};
use crate::cli::admin::plan::Seen;
use crate::cli::admin::remote::{Cluster, decode};
use crate::kv::{CutTransactions, Kv};
use crate::rdb::{FieldTtl, Writer};
use crate::resp::reply::Reply;
use crate::slots::{SLOTS, SlotMap, SlotRange, SlotSet, SlotTable};

/// Interval between polls for a finished snapshot.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause between passes over the groups.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// An RDB file that takes each slot at most once.
pub(super) struct SlotWriter<'o> {
    writer: Writer<&'o mut dyn Write>,
    unwritten: SlotSet,
    /// The locked keys are written last.
    transactions: CutTransactions,
    keys: u64,
    progress: Progress,
}

impl<'o> SlotWriter<'o> {
    pub(super) fn new(out: &'o mut dyn Write, field_ttl: FieldTtl) -> io::Result<Self> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let writer = Writer::with_field_ttl(out, now.as_secs(), field_ttl)?;
        let transactions = CutTransactions::default();
        Ok(Self {
            writer,
            unwritten: SlotRange::ALL.into(),
            transactions,
            keys: 0,
            progress: Progress::new(),
        })
    }

    /// Writes the keys of `slots`, which `kv` must hold, except for slots that are already written.
    pub(super) fn write(&mut self, kv: &Kv, slots: &SlotSet) -> io::Result<()> {
        let slots = slots.intersection(&self.unwritten);
        self.transactions.add_slots(kv, &slots);
        self.write_unlocked(kv, &slots)?;
        self.unwritten = self.unwritten.difference(&slots);
        let written = usize::from(SLOTS) - self.unwritten.len();
        self.progress.print(|| format!("saved {written} of {SLOTS} slots, {} keys", self.keys));
        Ok(())
    }

    fn write_unlocked(&mut self, kv: &Kv, slots: &SlotSet) -> io::Result<()> {
        for (key, deadline, value) in kv.export_in(slots).filter(|(key, ..)| !kv.is_locked(key)) {
            value.write(&mut self.writer, key, deadline)?;
            self.keys += 1;
        }
        Ok(())
    }

    /// Returns the number of transactions that held locks in the groups written so far.
    pub(super) fn transactions_in_progress(&self) -> usize {
        self.transactions.in_progress()
    }

    /// Completes the committed transactions, and ends the file.
    pub(super) fn finish(mut self) -> io::Result<Saved> {
        let completed = std::mem::take(&mut self.transactions).finish();
        self.write_unlocked(&completed, &SlotSet::all())?;
        let hashes_with_field_ttls = self.writer.hashes_with_field_ttls();
        let streams = self.writer.streams();
        self.writer.finish()?;
        Ok(Saved { keys: self.keys, hashes_with_field_ttls, streams })
    }
}

/// A running cluster to back up.
pub(super) struct Source {
    cluster: Cluster,
    cluster_id: u128,
    initial: SlotMap,
}

impl Source {
    pub(super) fn new(cluster: Cluster, cluster_id: u128, initial: SlotMap) -> Self {
        Self { cluster, cluster_id, initial }
    }

    /// Writes all keys to `out`. Retries across leader changes, node failures and handoffs
    /// until no slot was saved for `timeout`.
    pub(super) fn save(
        &mut self,
        timeout: Duration,
        field_ttl: FieldTtl,
        out: &mut dyn Write,
    ) -> Result<Saved, BackupError> {
        let mut file = SlotWriter::new(out, field_ttl)?;
        let (mut until, mut progress) = (Instant::now() + timeout, Progress::new());
        loop {
            let mut failures = BTreeMap::new();
            for (group, seen) in self.cluster.look() {
                match self.fetch(group, &seen, &file.unwritten, until) {
                    Ok(Some((kv, slots))) => {
                        file.write(&kv, &slots)?;
                        until = Instant::now() + timeout;
                    }
                    Ok(None) => {}
                    Err(why) => drop(failures.insert(group.number(), why.to_string())),
                }
                if file.unwritten.is_empty() {
                    return Ok(file.finish()?);
                }
            }
            let (group, why) = self.obstacle(&file.unwritten, failures);
            if Instant::now() > until {
                return Err(BackupError::Group { group, patience: timeout, why });
            }
            progress.print(|| format!("retrying group {group}: {why}"));
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Returns the presumed owner of the first unwritten slot, and why it could not be read.
    fn obstacle(
        &mut self,
        unwritten: &SlotSet,
        mut failures: BTreeMap<u64, String>,
    ) -> (GroupId, String) {
        let table = SlotTable::new(self.initial);
        owners::refresh(&mut self.cluster, &table);
        let group = table.group_of(unwritten.ranges().first().map_or(0, |range| range.first));
        let unowned = || format!("no reachable group owns slots {unwritten}");
        (group, failures.remove(&group.number()).unwrap_or_else(unowned))
    }

    /// Fetches a group's state and the `wanted` slots that it owns, if there are any. The state
    /// includes every write to those slots that was acknowledged before this call.
    fn fetch(
        &mut self,
        group: GroupId,
        seen: &Seen,
        wanted: &SlotSet,
        until: Instant,
    ) -> Result<Option<(Kv, SlotSet)>, Box<dyn Error>> {
        let (leader, _) = seen.leader().ok_or("no reachable leader")?;
        let before = Owned::read(&mut self.cluster, leader, group, self.initial)?;
        let slots = before.slots().intersection(wanted);
        let Some(slot) = slots.first() else { return Ok(None) };
        // Only the leader of the slot's owner replies, and only after applying all acknowledged
        // writes and transactions. The second read proves that this group was the owner.
        let number = slot.to_string();
        self.cluster.command(leader, &[b"CLUSTER", b"COUNTKEYSINSLOT", number.as_bytes()])?;
        let after = Owned::read(&mut self.cluster, leader, group, self.initial)?;
        if !before.kept_until(&after).contains(slot) {
            return Err("its slots are moving".into());
        }
        let kv = self.download(leader, group, until)?;
        let slots = kv.ownership().slots().intersection(wanted);
        Ok((!slots.is_empty()).then_some((kv, slots)))
    }

    /// Loads a snapshot that covers everything `leader` has applied.
    fn download(
        &mut self,
        leader: NodeId,
        group: GroupId,
        until: Instant,
    ) -> Result<Kv, Box<dyn Error>> {
        let (cluster, id) = (&mut self.cluster, group.0.to_string());
        let report = decode(&AdminStep::status(), cluster.ask(leader, &["STATUS", &id])?)?;
        let index = loop {
            let newest = cluster.ask(leader, &["SNAPSHOT", &id, &report.applied.to_string()])?;
            let newest = decode(&AdminStep::snapshot(report.applied), newest)?;
            if newest >= report.applied {
                break newest;
            }
            if Instant::now() > until {
                return Err("timed out waiting for a snapshot; see the leader's log".into());
            }
            thread::sleep(POLL_INTERVAL);
        };
        let part = Cursor::default();
        let parts = SnapshotReader { cluster, leader, id, index, offset: 0, part, over: false };
        let mut reader = FileReader::new(parts)?;
        let mut kv = Kv::for_group(group, self.initial, self.cluster_id);
        let mut chunk = Vec::new();
        while reader.next(&mut chunk)? {
            kv.restore_piece(&chunk)?;
        }
        Ok(kv)
    }
}

/// Reads a snapshot file from a node, chunk by chunk.
struct SnapshotReader<'c> {
    cluster: &'c mut Cluster,
    leader: NodeId,
    id: String,
    index: Index,
    offset: usize,
    part: Cursor<Vec<u8>>,
    over: bool,
}

impl Read for SnapshotReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.part.position() == self.part.get_ref().len() as u64 && !self.over {
            let (index, offset) = (self.index.to_string(), self.offset.to_string());
            let words = ["FLARE.ADMIN", "PART", &self.id, &index, &offset];
            let reply = self.cluster.command(self.leader, &words.map(str::as_bytes));
            let Reply::Bulk(part) = reply.map_err(io::Error::other)? else {
                return Err(io::ErrorKind::InvalidData.into());
            };
            self.offset += part.len();
            self.over = part.len() < SNAPSHOT_PART_BYTES;
            self.part = Cursor::new(part);
        }
        self.part.read(out)
    }
}
