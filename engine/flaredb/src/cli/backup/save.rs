//! Writes the slots of a cluster to an RDB file, each as of one log index of its owner.
//!
//! For one group at a time, the leader's snapshot and log are downloaded and replayed into a local
//! state machine. A slot is written from the first state that owns it. A slot that moved to a group
//! that was already read, or was in transit, is picked up by a later pass.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io::{self, Cursor, Read, Write};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use engine::{AdminStep, CutReader, GroupId, Index, NodeId, SNAPSHOT_PART_BYTES, StateMachine};
use wal::snapshot::FileReader;

use super::format::Saved;
use super::owners::{self, Owned};
use super::user_source::UserSource;
use super::users::UserList;
use super::{BackupError, BackupOptions, Progress};
use crate::cli::admin::gateway::Gateway;
use crate::cli::admin::plan::Seen;
use crate::cli::admin::remote::{Cluster, decode};
use crate::cli::admin::safe_to_stop::full_disks;
use crate::kv::{CutTransactions, Kv};
use crate::rdb::{FieldTtl, USERS_FIELD, Writer};
use crate::register::may_be_home;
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
    progress: Option<Progress>,
}

impl<'o> SlotWriter<'o> {
    pub(super) fn new(out: &'o mut dyn Write, field_ttl: FieldTtl) -> io::Result<Self> {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let writer = Writer::with_field_ttl(out, now.as_secs(), field_ttl)?;
        let transactions = CutTransactions::default();
        Ok(Self {
            writer,
            unwritten: SlotRange::ALL.into(),
            transactions,
            keys: 0,
            progress: Some(Progress::new()),
        })
    }

    /// Sets whether progress is printed to standard error, as it is by default.
    pub(super) fn show_progress(&mut self, enabled: bool) {
        self.progress = enabled.then(Progress::new);
    }

    /// Writes the keys of `slots`, which `kv` must hold, except for slots that are already written.
    pub(super) fn write(&mut self, kv: &Kv, slots: &SlotSet) -> io::Result<()> {
        let slots = slots.intersection(&self.unwritten);
        self.transactions.add_slots(kv, &slots);
        self.write_unlocked(kv, &slots)?;
        self.unwritten = self.unwritten.difference(&slots);
        let written = usize::from(SLOTS) - self.unwritten.len();
        if let Some(progress) = &mut self.progress {
            progress.print(|| format!("saved {written} of {SLOTS} slots, {} keys", self.keys));
        }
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

    /// Completes the committed transactions, and ends the file with the users.
    pub(super) fn finish(mut self, users: &UserList) -> io::Result<Saved> {
        let completed = std::mem::take(&mut self.transactions).finish();
        self.write_unlocked(&completed, &SlotSet::all())?;
        if users.len() > 0 {
            self.writer.auxiliary(USERS_FIELD, &users.encode())?;
        }
        let hashes_with_field_ttls = self.writer.hashes_with_field_ttls();
        let oldest_redis = self.writer.oldest_redis();
        self.writer.finish()?;
        Ok(Saved { keys: self.keys, hashes_with_field_ttls, oldest_redis })
    }
}

/// A running cluster to back up.
pub(super) struct Source {
    cluster: Cluster,
    cluster_id: u128,
    initial: SlotMap,
    /// The groups whose committed transactions the file has recorded.
    recorded: BTreeSet<GroupId>,
    /// Whether a node's disk was full at the start of this pass.
    is_disk_full: bool,
}

impl Source {
    pub(super) fn new(cluster: Cluster, cluster_id: u128, initial: SlotMap) -> Self {
        Self { cluster, cluster_id, initial, recorded: BTreeSet::new(), is_disk_full: false }
    }

    /// Writes all keys to `out`. Retries across leader changes, node failures and handoffs
    /// until no slot was saved for the timeout.
    pub(super) fn save(
        &mut self,
        options: &BackupOptions,
        out: &mut dyn Write,
    ) -> Result<Saved, BackupError> {
        let timeout = options.connect.timeout;
        let users = self.users(options)?;
        let mut file = SlotWriter::new(out, options.format.field_ttl())?;
        let (mut until, mut progress) = (Instant::now() + timeout, Progress::new());
        loop {
            let mut failures = BTreeMap::new();
            let groups = self.cluster.look();
            self.is_disk_full = !full_disks(&mut self.cluster).is_empty();
            for &group in groups.keys() {
                match self.fetch(group, &groups, &mut file, until) {
                    Ok(Some((kv, slots))) => {
                        file.write(&kv, &slots)?;
                        self.recorded.insert(group);
                        until = Instant::now() + timeout;
                    }
                    Ok(None) => {}
                    Err(why) => drop(failures.insert(group.number(), why.to_string())),
                }
                if file.unwritten.is_empty() {
                    return Ok(file.finish(&users)?);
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

    /// Returns the acknowledged users. Reads the home group unless the nodes' copies suffice.
    fn users(&mut self, options: &BackupOptions) -> Result<UserList, BackupError> {
        let (until, mut progress) = (Instant::now() + options.connect.timeout, Progress::new());
        loop {
            let mut source = UserSource::of_cluster(&mut self.cluster, options.skip_users)?;
            if let Ok(users) = source.users() {
                return Ok(users);
            }
            self.is_disk_full = !full_disks(&mut self.cluster).is_empty();
            for (group, seen) in self.cluster.look().into_iter().filter(|it| may_be_home(it.0)) {
                match self.download_current(group, &seen, until) {
                    Ok(mut kv) => source.add_group(group, &mut kv),
                    Err(why) => progress.print(|| format!("retrying group {group}: {why}")),
                }
            }
            match source.users() {
                Err(why) if Instant::now() < until => progress.print(|| format!("retrying: {why}")),
                result => return result,
            }
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Loads a state with every acknowledged write of a group that may have no slots.
    fn download_current(
        &mut self,
        group: GroupId,
        seen: &Seen,
        until: Instant,
    ) -> Result<Kv, Box<dyn Error>> {
        let (leader, before) = seen.leader().ok_or("no reachable leader")?;
        Owned::read(&mut self.cluster, leader, group)?;
        // In a later term, the node may have forwarded that read.
        let after = self.cluster.ask(leader, &["STATUS", &group.0.to_string()])?;
        if decode(&AdminStep::status(), after)?.term != before.term {
            return Err("its leader has changed".into());
        }
        self.download(leader, group, until)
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

    /// Fetches a group's state and the unwritten slots that it owns, if there are any. The file
    /// then gets every write to those slots that was acknowledged before the backup began.
    fn fetch(
        &mut self,
        group: GroupId,
        groups: &BTreeMap<GroupId, Seen>,
        file: &mut SlotWriter<'_>,
        until: Instant,
    ) -> Result<Option<(Kv, SlotSet)>, Box<dyn Error>> {
        let leader_of = |group| groups.get(&group).and_then(Seen::leader).map(|(node, _)| node);
        let leader = leader_of(group).ok_or("no reachable leader")?;
        let before = Owned::read(&mut self.cluster, leader, group)?;
        let slots = before.slots().intersection(&file.unwritten);
        let Some(slot) = slots.first() else { return Ok(None) };
        // The read below may need a log entry, to advance the clock or to wait for a transaction.
        let waits = !self.is_disk_full;
        if waits {
            // Only the leader of the slot's owner replies, and only after applying all acknowledged
            // writes and transactions. The second read proves that this group was the owner.
            let number = slot.to_string();
            self.cluster.command(leader, &[b"CLUSTER", b"COUNTKEYSINSLOT", number.as_bytes()])?;
            let after = Owned::read(&mut self.cluster, leader, group)?;
            if !before.kept_until(&after).contains(slot) {
                return Err("its slots are moving".into());
            }
        }
        let mut kv = self.download(leader, group, until)?;
        // A coordinator keeps a transaction's writes until the participants have applied them. So
        // the file can complete those that hold locks here, if their coordinators were read before.
        let mut unrecorded = if waits { BTreeSet::new() } else { kv.lock_coordinators() };
        unrecorded.retain(|other| *other != group && !self.recorded.contains(other));
        for &other in &unrecorded {
            let leader = leader_of(other).ok_or("a transaction's coordinator has no leader")?;
            Owned::read(&mut self.cluster, leader, other)?;
            file.transactions.add_work(&self.download(leader, other, until)?);
            self.recorded.insert(other);
        }
        if !unrecorded.is_empty() {
            drop(kv);
            Owned::read(&mut self.cluster, leader, group)?;
            kv = self.download(leader, group, until)?;
        }
        let slots = kv.ownership().slots().intersection(&file.unwritten);
        Ok((!slots.is_empty()).then_some((kv, slots)))
    }

    /// Loads a state that covers everything `leader` has applied.
    fn download(
        &mut self,
        leader: NodeId,
        group: GroupId,
        until: Instant,
    ) -> Result<Kv, Box<dyn Error>> {
        let (cluster, id) = (&mut self.cluster, group.0.to_string());
        let applied = decode(&AdminStep::status(), cluster.ask(leader, &["STATUS", &id])?)?.applied;
        // This needs no disk space. It fails if the node has a later snapshot by now.
        // A leader with a full disk may have applied entries that only its followers have stored.
        let others = cluster.nodes().into_iter().filter(|node| *node != leader);
        for node in std::iter::once(leader).chain(others.filter(|_| self.is_disk_full)) {
            let Ok(shards) = cluster.shards_of(node) else { continue };
            let empty = Kv::for_group(group, self.initial, self.cluster_id);
            let mut gateway = Gateway { cluster: &mut *cluster, nodes: vec![node] };
            let read =
                CutReader::read_applied(&mut gateway, (node, shards), (group, applied), empty);
            if let Ok(kv) = read {
                return Ok(kv);
            }
        }
        let index = loop {
            let newest = cluster.ask(leader, &["SNAPSHOT", &id, &applied.to_string()])?;
            let newest = decode(&AdminStep::snapshot(applied), newest)?;
            if newest >= applied {
                break newest;
            }
            if Instant::now() > until {
                return Err(
                    "timed out waiting for a snapshot; the leader's disk may be full".into()
                );
            }
            thread::sleep(POLL_INTERVAL);
        };
        let part = Cursor::default();
        let parts = SnapshotReader { cluster, leader, id, index, offset: 0, part, over: false };
        let mut reader = FileReader::new(parts)?;
        let mut kv = Kv::for_group(group, self.initial, self.cluster_id);
        let mut chunk = Vec::new();
        while reader.next(&mut chunk)? {
            kv.restore_chunk(&chunk)?;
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
