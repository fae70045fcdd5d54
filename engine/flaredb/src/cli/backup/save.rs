//! Writes the groups of a cluster to an RDB file, each as of one log index.
//!
//! For one group at a time, the leader takes a regular snapshot, which is downloaded and loaded
//! into a local state machine.

use std::error::Error;
use std::io::{self, Cursor, Read, Write};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use engine::{GroupId, GroupReport, NodeId, SNAPSHOT_PART_BYTES, StateMachine};
use wal::snapshot::FileReader;

use super::{BackupError, Progress};
use crate::cli::admin::remote::Cluster;
use crate::kv::{Kv, KvGauges};
use crate::rdb::Writer;
use crate::resp::reply::Reply;
use crate::slots::{SlotMap, SlotRange, slot_of};

/// Interval between polls for a finished snapshot.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Before a group is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Writes all keys to `out`. Gives how many there were.
pub(super) fn save(
    cluster: &mut Cluster,
    slots: SlotMap,
    timeout: Duration,
    out: &mut dyn Write,
) -> Result<u64, BackupError> {
    write_groups(slots, out, |group| fetch(cluster, group, slots, timeout).map(Some))
}

/// Writes the keys of all groups to `out`, but of those of which there is nothing. Gives how many
/// there were.
pub(super) fn write_groups(
    slots: SlotMap,
    out: &mut dyn Write,
    mut fetch: impl FnMut(GroupId) -> Result<Option<Kv>, BackupError>,
) -> Result<u64, BackupError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut writer = Writer::new(out, now.as_secs())?;
    let (mut keys, mut progress) = (0, Progress::new());
    for number in 1..=slots.groups() {
        if let Some(kv) = fetch(GroupId(number as u64))? {
            for (key, deadline, held) in kv.contents() {
                held.write(&mut writer, key, deadline)?;
                keys += 1;
            }
        }
        progress.print(|| format!("saved {number} of {} groups, {keys} keys", slots.groups()));
    }
    writer.finish()?;
    Ok(keys)
}

/// Fetches a group's state, including every write acknowledged before this call. Retries across
/// leader changes and node failures until `timeout` expires.
fn fetch(
    cluster: &mut Cluster,
    group: GroupId,
    slots: SlotMap,
    timeout: Duration,
) -> Result<Kv, BackupError> {
    let range = slots.range_of(group).unwrap_or(SlotRange::ALL);
    let until = Instant::now() + timeout;
    let mut progress = Progress::new();
    loop {
        match try_to_fetch(cluster, group, range, until) {
            Ok(kv) => return Ok(kv),
            Err(why) if Instant::now() > until => {
                return Err(BackupError::Group { group, patience: timeout, why: why.to_string() });
            }
            Err(why) => {
                progress.print(|| format!("retrying group {group}: {why}"));
                thread::sleep(RETRY_DELAY);
            }
        }
    }
}

fn try_to_fetch(
    cluster: &mut Cluster,
    group: GroupId,
    range: SlotRange,
    until: Instant,
) -> Result<Kv, Box<dyn Error>> {
    let seen = cluster.look().remove(&group).unwrap_or_default();
    let (leader, _) = seen.leader().ok_or("no reachable leader")?;
    // Who answers this leads, and has applied whatever was acknowledged before.
    cluster.command(leader, &[b"EXISTS", &key_of(range)])?;
    let id = group.to_string();
    let report = cluster.ask(leader, &["STATUS", &id])?;
    let applied = GroupReport::parse(report.trim_end()).ok_or("malformed group report")?.applied;
    let index = loop {
        let newest = cluster.ask(leader, &["SNAPSHOT", &id, &applied.to_string()])?;
        if newest.parse::<u64>()? >= applied.0 {
            break newest;
        }
        if Instant::now() > until {
            return Err("timed out waiting for a snapshot; see the leader's log".into());
        }
        thread::sleep(POLL_INTERVAL);
    };
    let parts = SnapshotReader {
        cluster,
        leader,
        id,
        index,
        offset: 0,
        part: Cursor::default(),
        over: false,
    };
    let mut reader = FileReader::new(parts)?;
    let mut kv = Kv::new(range, 0, Arc::<KvGauges>::default());
    let mut piece = Vec::new();
    while reader.next(&mut piece)? {
        kv.restore_piece(&piece)?;
    }
    Ok(kv)
}

/// A key that belongs to a group.
fn key_of(range: SlotRange) -> Vec<u8> {
    let is_in = |key: &Vec<u8>| (range.first..=range.last).contains(&slot_of(key));
    (0u64..).map(|n| n.to_string().into_bytes()).find(is_in).unwrap_or_default()
}

/// Reads a snapshot file from a node, chunk by chunk.
struct SnapshotReader<'c> {
    cluster: &'c mut Cluster,
    leader: NodeId,
    id: String,
    index: String,
    offset: usize,
    part: Cursor<Vec<u8>>,
    over: bool,
}

impl Read for SnapshotReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.part.position() == self.part.get_ref().len() as u64 && !self.over {
            let offset = self.offset.to_string();
            let words = ["FLARE.ADMIN", "PART", &self.id, &self.index, &offset];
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
