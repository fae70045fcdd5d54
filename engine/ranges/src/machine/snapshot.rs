//! Snapshots: a chunk with the replicated metadata, and then chunks of items.
//!
//! An export ends with an error unless its items have the replica's sums. So a database that
//! returns wrong items passes them on to no other replica, and to no backup.

use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::internal::procedure::{LocalFiles, write_snapshot};
use engine::{DiskStore, GroupId, Index, LogId, MachineResult, ReadFailure, SnapshotChunks, Term};

use super::read::Reader;
use super::sums::Sums;
use super::{Descriptor, Machine, Marks, Progress};
use crate::keys::{Layout, Space, parse_path_into};
use crate::registry::{Damage, Pin};
use crate::storage::Snapshot;
use crate::view::View;
use crate::wire::{self, FORMAT, TrailingTime};

pub(super) const CHUNK_BYTES: usize = 512 << 10;
const MALFORMED: &str = "the snapshot of a range is malformed or from a newer version";

/// The items that have not been exported yet.
struct Export<S> {
    snapshot: S,
    layout: Arc<Layout>,
    spaces: &'static [Space],
    /// The next path in the first of `spaces`.
    cursor: Vec<u8>,
    expected: Sums,
    found: Sums,
    damage: Damage,
    _pin: Pin,
}

impl<'a, S: Deref<Target = dyn Snapshot + 'a>> Export<S> {
    fn into_chunks(mut self, header: Vec<u8>) -> impl Iterator<Item = MachineResult<Vec<u8>>> {
        let items = std::iter::from_fn(move || {
            let chunk = self.next_chunk();
            self.damage.check(chunk).map_err(Into::into).transpose()
        });
        std::iter::once(Ok(header)).chain(items)
    }

    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let (view, mut chunk) = (View::new(&*self.snapshot, &self.layout), Vec::new());
        while let Some((space, later)) = self.spaces.split_first() {
            for item in view.range(*space, &std::mem::take(&mut self.cursor), None) {
                let (path, value) = item?;
                if chunk.len() >= CHUNK_BYTES {
                    self.cursor = path;
                    return Ok(Some(chunk));
                }
                self.found.add(&Sums::of_item(*space, &path, &value));
                wire::append_item(&mut chunk, *space, &path, &value);
            }
            self.spaces = later;
        }
        self.expected.require(&self.found, self.layout.start().unwrap_or_default())?;
        Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
    }
}

/// Returns chunks that are equal on all replicas.
pub(super) fn export(machine: &Machine) -> io::Result<SnapshotChunks> {
    let header = encode_header(&machine.descriptor, &machine.progress);
    // A range that was retired as empty may still have receipts.
    let has_keys = machine.descriptor.bounds.is_some();
    let export = Export {
        snapshot: machine.pin()?,
        layout: Arc::clone(machine.items.layout()),
        spaces: if has_keys { &Space::REPLICATED } else { &[] },
        cursor: Vec::new(),
        expected: if has_keys { *machine.items.total() } else { Sums::default() },
        found: Sums::default(),
        damage: machine.damage.clone(),
        _pin: machine.gauges.activity().pin(),
    };
    Ok(Box::new(export.into_chunks(header)))
}

/// Saves a diverged replica as a snapshot file in `dir`.
pub(super) fn save_diverged(machine: &Machine, dir: &Path) -> MachineResult {
    let path = dir.join(format!("range-{}.snapshot", machine.group.number()));
    let (applied, bytes) = (machine.progress.applied, machine.info().bytes);
    save(&path, (machine.group, applied), bytes, export(machine)?)
}

/// Saves a replica that a merge is about to discard, including its page in transit.
pub(super) fn save_outvoted(reader: &Reader, dir: &Path) -> MachineResult<PathBuf> {
    let Reader { group, applied, total, descriptor, .. } = reader;
    let path = dir.join(format!("range-{}-merged.snapshot", group.number()));
    let has_keys = descriptor.bounds.is_some();
    let export = Export {
        snapshot: &*reader.snapshot,
        layout: Arc::clone(&reader.layout),
        spaces: if has_keys { &Space::REPLICATED } else { &[] },
        cursor: Vec::new(),
        expected: if has_keys { *total } else { Sums::default() },
        found: Sums::default(),
        damage: reader.damage.clone(),
        _pin: reader.gauges.activity().pin(),
    };
    let header = encode_header(descriptor, &Progress { applied: *applied, ..Progress::default() });
    save(&path, (*group, *applied), total.bytes(), export.into_chunks(header)).map(|()| path)
}

/// Keeps an earlier file of that name. Fails if the new one would take a quarter of the free space.
fn save(
    path: &Path,
    (group, applied): (GroupId, u64),
    bytes: u64,
    chunks: impl Iterator<Item = MachineResult<Vec<u8>>>,
) -> MachineResult {
    if path.try_exists()? {
        return Ok(());
    }
    let dir = path.parent().unwrap_or(path);
    wal::private::create_dir(dir)?;
    let disk = rustix::fs::statvfs(dir)?;
    if bytes >= disk.f_bavail.saturating_mul(disk.f_frsize) / 4 {
        return Err(format!("{} has too little space for {bytes} bytes", dir.display()).into());
    }
    write_snapshot(&LocalFiles, path, group, LogId::new(Term(1), Index(applied)), chunks)?;
    tracing::info!(?path, "saved the rows of a diverged replica");
    Ok(())
}

pub(super) fn encode_header(descriptor: &Descriptor, progress: &Progress) -> Vec<u8> {
    wire::encode(&(FORMAT, descriptor, progress, TrailingTime(progress.time_ms)))
}

fn decode_header(chunk: &[u8]) -> MachineResult<(Descriptor, Progress)> {
    let mut rest = chunk.strip_prefix(&[FORMAT]).ok_or(MALFORMED)?;
    let (descriptor, progress) = wire::take(&mut rest).ok_or(MALFORMED)?;
    let time_ms = if rest.is_empty() { 0 } else { wire::decode(rest).ok_or(MALFORMED)? };
    Ok((descriptor, Progress { time_ms, ..progress }))
}

/// The layout is stored before any item, so that an interrupted restore can be destroyed.
pub(super) fn restore(machine: &mut Machine, mut chunk: &[u8]) -> MachineResult {
    let store = machine.store.clone();
    if machine.is_restoring {
        let mut key = Vec::new();
        while !chunk.is_empty() {
            let (space, path, value) = wire::take_item(&mut chunk).ok_or(MALFORMED)?;
            parse_path_into(path, &mut key);
            if !Space::REPLICATED.contains(&space) || !machine.descriptor.owns(&key) {
                return Err(MALFORMED.into());
            }
            match space {
                // An export has them first, in ascending order.
                Space::Rows => machine.items.append_row(path, value.to_vec())?,
                _ => machine.items.replace(space, path, None, Some(value.to_vec()))?,
            }
        }
        let balanced = machine.pin().and_then(|snapshot| machine.items.balance_buckets(&*snapshot));
        machine.damage.check(balanced).map_err(ReadFailure::new)?;
    } else {
        let (descriptor, progress) = decode_header(chunk)?;
        let metadata = store.in_new_namespace(descriptor, progress);
        let (marks, generation) = (Marks { has_sums: true, is_copy: true }, machine.generation);
        *machine = Machine::open(store.clone(), machine.group, metadata, marks, generation)?;
        machine.is_restoring = true;
    }
    store.commit_applied(&mut [machine])
}
