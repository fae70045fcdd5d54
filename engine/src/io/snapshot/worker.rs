//! The snapshot worker: one thread per shard that runs file jobs.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use net::Piece;
use net::transfers::{Progress, TransferPhase};
use raft_core::{GroupId, Index, LogId, NodeId, SnapshotMeta};
use rustix::io::Errno;
use wal::snapshot::{FileError, FileReader, FileWriter};

use super::dir::{SnapshotDir, Unfinished};
use super::outgoing::Outgoing;
use super::pace::{self, GrowthCredit, Urgency};
use super::queue::{self, JobSender, Task};
use super::writeback::{UNWRITTEN_MAX, WritebackFile};
use crate::api::view::{NodeView, shard_of};
use crate::io::foreground::Foreground;
use crate::shard::{Arrived, NO_TERM, OPERATOR, SnapshotEvent, SnapshotJob};

/// The handle of a snapshot worker. Dropping it stops the thread.
pub(crate) struct Worker {
    jobs: Option<JobSender>,
    ended: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    dir: PathBuf,
    urgency: Urgency,
}

impl Worker {
    /// Starts a worker on `dir` that accepts files of up to `bytes_max` from peers. `report`
    /// delivers an event to the shard, or returns it to be retried.
    pub(crate) fn start(
        name: String,
        dir: SnapshotDir,
        bytes_max: u64,
        view: Arc<NodeView>,
        mut report: impl FnMut(Box<SnapshotEvent>) -> Option<Box<SnapshotEvent>> + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, mut receiver) = queue::new();
        let ended = Arc::new(AtomicBool::new(false));
        let (over, path) = (Arc::clone(&ended), dir.path().to_owned());
        let mut files = Files::new(dir, bytes_max, view);
        let urgency = files.urgency.clone();
        let thread = thread::Builder::new().name(name).spawn(move || {
            pace::lower_priority();
            let mut foreground = Foreground::new(files.view.shards());
            let mut credit = GrowthCredit::new(files.view.shards());
            // Jobs that are still queued at shutdown are discarded.
            while let Some(task) = receiver.next(files.next_removal()) {
                if over.load(Ordering::Relaxed) {
                    break;
                }
                let begun = Instant::now();
                let elsewhere = match task {
                    Some(Task::Job(SnapshotJob::Load { took, .. })) => took,
                    _ => Duration::ZERO,
                };
                let is_transfer = task.as_ref().is_some_and(Task::is_transfer);
                files.remove_part();
                for event in task.into_iter().flat_map(|task| files.run(task)) {
                    let mut left = report(Box::new(event));
                    while let Some(event) = left.take().filter(|_| !over.load(Ordering::Relaxed)) {
                        thread::sleep(Duration::from_millis(1));
                        left = report(event);
                    }
                }
                let now = Instant::now();
                let ratio = foreground.pause_ratio(now);
                if !credit.take(is_transfer, now) && !files.urgency.is_urgent() {
                    thread::sleep(pace::rest_after(elsewhere + begun.elapsed(), ratio));
                }
            }
        })?;
        Ok(Self { jobs: Some(sender), ended, thread: Some(thread), dir: path, urgency })
    }

    /// Returns the path of the snapshot directory.
    pub(crate) fn dir(&self) -> PathBuf {
        self.dir.clone()
    }

    /// Suspends or resumes the throttling. That applies to all jobs, because they share one queue.
    pub(crate) fn set_urgent(&self, is_urgent: bool) {
        self.urgency.set(is_urgent);
    }

    /// Queues a job. Returns false if the worker has stopped, or for a peer's chunk if the queue is
    /// full.
    pub(crate) fn send(&self, job: SnapshotJob) -> bool {
        self.jobs.as_ref().is_some_and(|jobs| jobs.send(job))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
        self.jobs = None;
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("snapshot worker panicked");
        }
    }
}

/// A snapshot being written. `writer` is `None` after a failure.
struct Creating {
    group: GroupId,
    meta: SnapshotMeta,
    writer: Option<FileWriter<BufWriter<WritebackFile>>>,
    /// The remaining disk budget, in bytes.
    room: u64,
    progress: Progress,
}

impl Creating {
    fn piece(&mut self, data: &[u8]) -> io::Result<()> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        let room = self.room.checked_sub(data.len() as u64);
        self.room = room.ok_or(io::ErrorKind::StorageFull)?;
        self.progress.add(data.len() as u64);
        writer.piece(data)
    }
}

/// A snapshot being received.
struct Receiving {
    from: NodeId,
    last: LogId,
    file: WritebackFile,
    /// Verifies the data as it arrives.
    check: FileReader<VecDeque<u8>>,
    file_bytes: u64,
    /// Tells a resumed transfer from one of a file that was rewritten at the same index.
    first_chunk: Bytes,
    progress: Progress,
}

/// A snapshot being read for a restore.
struct Loading {
    snapshot: (GroupId, Index),
    reader: FileReader<BufReader<File>>,
    progress: Progress,
}

struct Files {
    dir: SnapshotDir,
    creating: Option<Creating>,
    loading: Option<Loading>,
    /// At most one file per node.
    sending: BTreeMap<NodeId, Outgoing>,
    receiving: BTreeMap<GroupId, Receiving>,
    /// Obsolete snapshots, deleted incrementally.
    retired: VecDeque<(GroupId, Index)>,
    /// The largest file accepted from a peer, in bytes.
    bytes_max: u64,
    view: Arc<NodeView>,
    urgency: Urgency,
}

impl Files {
    fn new(dir: SnapshotDir, bytes_max: u64, view: Arc<NodeView>) -> Self {
        let (sending, receiving, retired) = (BTreeMap::new(), BTreeMap::new(), VecDeque::new());
        let (creating, loading, urgency) = (None, None, Urgency::default());
        Self { dir, creating, loading, sending, receiving, retired, bytes_max, view, urgency }
    }

    /// Returns how much longer the readers of a snapshot keep it, unless they read again.
    fn kept_for(&self, snapshot: (GroupId, Index)) -> Duration {
        let readers = self.sending.iter().filter(|(_, file)| file.snapshot() == snapshot);
        readers.map(|(to, file)| file.abandoned_in(*to)).max().unwrap_or_default()
    }

    /// Returns the position of a retired snapshot that is not being sent.
    fn removable(&self) -> Option<usize> {
        self.retired.iter().position(|retired| self.kept_for(*retired).is_zero())
    }

    /// Returns the time until a retired snapshot can be deleted, if there is one.
    fn next_removal(&self) -> Option<Duration> {
        self.retired.iter().map(|retired| self.kept_for(*retired)).min()
    }

    /// Deletes part of a retired snapshot, if there is one.
    fn remove_part(&mut self) {
        let Some(place) = self.removable() else { return };
        let (group, index) = self.retired[place];
        let more = self.dir.remove_part(group, index).unwrap_or_else(|error| {
            // The next start tries again.
            warn(group, &error);
            false
        });
        if !more {
            self.retired.remove(place);
        }
    }

    /// Queues retired snapshots for deletion, or logs the error.
    fn note_retired(&mut self, group: GroupId, retired: io::Result<Vec<Index>>) {
        match retired {
            Ok(indexes) => self.retired.extend(indexes.into_iter().map(|index| (group, index))),
            Err(error) => warn(group, &error),
        }
    }

    fn run(&mut self, task: Task) -> Vec<SnapshotEvent> {
        match task {
            Task::Job(job) => self.work(job),
            Task::DroppedChunk { from, group, last } => {
                let known =
                    self.receiving.get(&group).filter(|it| (it.from, it.last) == (from, last));
                let next = Some(known.map_or(0, |it| it.file.bytes()));
                vec![SnapshotEvent::Kept { from, group, last, next }]
            }
        }
    }

    fn work(&mut self, job: SnapshotJob) -> Vec<SnapshotEvent> {
        match job {
            SnapshotJob::Begin { group, meta } => {
                let writer = self.begin(group, &meta);
                let writer = writer.inspect_err(|error| warn(group, error)).ok();
                let room = self.dir.room().unwrap_or(0);
                let progress =
                    self.dir.transfers().begin(group, TransferPhase::Creating, None, None);
                self.creating = Some(Creating { group, meta, writer, room, progress });
                Vec::new()
            }
            SnapshotJob::Piece(data) => {
                if let Some(creating) = &mut self.creating
                    && let Err(error) = creating.piece(&data)
                {
                    warn(creating.group, &error);
                    creating.writer = None;
                    // Free the space now: chunks may keep arriving for a long time.
                    let index = creating.meta.last.index;
                    self.dir.discard(creating.group, index, Unfinished::Creating);
                }
                vec![SnapshotEvent::Wrote]
            }
            SnapshotJob::End => self.end().into_iter().collect(),
            SnapshotJob::Abort => {
                if let Some(Creating { group, meta, .. }) = self.creating.take() {
                    self.dir.discard(group, meta.last.index, Unfinished::Creating);
                }
                Vec::new()
            }
            SnapshotJob::Load { group, index, first, .. } => vec![self.load(group, index, first)],
            SnapshotJob::Read { to, group, index, offset } => {
                let mut events = Vec::new();
                let (file_bytes, data) = match self.read(to, group, index, offset) {
                    Ok((file_bytes, data)) => (file_bytes, Some(data.into())),
                    Err(error) => {
                        warn(group, &error);
                        if !is_process_limit(&error) {
                            events.push(SnapshotEvent::NotLoaded { group, index });
                        }
                        (0, None)
                    }
                };
                events.push(SnapshotEvent::ToSend { to, group, index, file_bytes, offset, data });
                events
            }
            SnapshotJob::Forget { group } => {
                self.forget(group);
                self.loading.take_if(|it| it.snapshot.0 == group);
                self.sending.retain(|_, sending| sending.snapshot().0 != group);
                let retired = self.dir.retire_group(group);
                self.note_retired(group, retired);
                Vec::new()
            }
            SnapshotJob::Keep { from, piece } => self.keep(from, piece),
            SnapshotJob::Installed { group, index } => {
                let retired = self.dir.prune(group, index);
                self.note_retired(group, retired);
                Vec::new()
            }
            SnapshotJob::Reject { group, index } => {
                self.loading.take_if(|it| it.snapshot == (group, index));
                let retired = self.dir.retire(group, index).and_then(|()| self.dir.sync());
                self.note_retired(group, retired.map(|()| vec![index]));
                Vec::new()
            }
        }
    }

    fn begin(
        &self,
        group: GroupId,
        meta: &SnapshotMeta,
    ) -> io::Result<FileWriter<BufWriter<WritebackFile>>> {
        let file = self.dir.create(group, meta.last.index, Unfinished::Creating)?;
        let file = WritebackFile::new(file, self.urgency.clone());
        FileWriter::new(BufWriter::with_capacity(UNWRITTEN_MAX as usize, file), group, meta)
    }

    fn end(&mut self) -> Option<SnapshotEvent> {
        let Creating { group, meta, writer, .. } = self.creating.take()?;
        let index = meta.last.index;
        let ended = writer.ok_or(None).and_then(|writer| {
            let file = writer.finish()?.into_inner().map_err(io::IntoInnerError::into_error)?;
            Ok(self.dir.publish(file.file(), group, index, Unfinished::Creating)?)
        });
        match ended {
            Ok(retired) => {
                self.note_retired(group, Ok(retired));
                Some(SnapshotEvent::Taken { group, meta })
            }
            Err(error) => {
                if let Some(error) = error {
                    warn(group, &error);
                }
                self.dir.discard(group, index, Unfinished::Creating);
                Some(SnapshotEvent::NotTaken { group, index })
            }
        }
    }

    fn load(&mut self, group: GroupId, index: Index, first: bool) -> SnapshotEvent {
        let mut piece = Vec::new();
        match self.load_next(group, index, first, &mut piece) {
            Ok(more) => SnapshotEvent::Loaded { group, index, piece: more.then_some(piece) },
            Err(error) => {
                warn(group, &error);
                SnapshotEvent::NotLoaded { group, index }
            }
        }
    }

    fn load_next(
        &mut self,
        group: GroupId,
        index: Index,
        first: bool,
        piece: &mut Vec<u8>,
    ) -> Result<bool, FileError> {
        if first {
            let (reader, progress) = (
                self.dir.read(group, index)?,
                self.dir.begin_pass(group, index, TransferPhase::Restoring),
            );
            self.loading = Some(Loading { snapshot: (group, index), reader, progress });
        }
        let loading = self.loading.take_if(|it| it.snapshot == (group, index));
        let mut loading =
            loading.ok_or(FileError::Damaged("the restore did not start at the first chunk"))?;
        let has_chunk = loading.reader.next(piece)?;
        loading.progress.add(piece.len() as u64);
        self.loading = has_chunk.then_some(loading);
        Ok(has_chunk)
    }

    fn read(
        &mut self,
        to: NodeId,
        group: GroupId,
        index: Index,
        offset: u64,
    ) -> Result<(u64, Vec<u8>), FileError> {
        let mut file = match self.sending.remove(&to).filter(|f| f.snapshot() == (group, index)) {
            Some(file) if offset > 0 => file,
            // The open file may be a corrupt one that has been replaced since.
            file => Outgoing::open(&self.dir, group, index).or_else(|error| file.ok_or(error))?,
        };
        let (file_bytes, data) = (file.file_bytes(), file.read(offset)?);
        if offset + (data.len() as u64) < file_bytes {
            self.sending.insert(to, file);
        }
        Ok((file_bytes, data))
    }

    /// Stores a received chunk. One that is out of order is ignored, and the sender is told the
    /// expected offset.
    fn keep(&mut self, from: NodeId, piece: Piece) -> Vec<SnapshotEvent> {
        let (group, last) = (piece.group, piece.snapshot.last);
        let (next, arrived) = match self.keep_next(from, piece) {
            Ok((next, arrived)) => (Some(next), arrived),
            Err(error) => {
                warn(group, &error);
                if self.receiving.get(&group).is_some_and(|it| it.from == from) {
                    self.forget(group);
                }
                (None, None)
            }
        };
        let kept = SnapshotEvent::Kept { from, group, last, next };
        arrived.map(SnapshotEvent::Arrived).into_iter().chain([kept]).collect()
    }

    fn keep_next(
        &mut self,
        from: NodeId,
        piece: Piece,
    ) -> Result<(u64, Option<Arrived>), FileError> {
        let Piece { group, term, snapshot: meta, file_bytes, offset, data } = piece;
        let last = meta.last;
        let known = |c: &Receiving| {
            (c.from, c.last, c.file_bytes) == (from, last, file_bytes)
                && (offset != 0 || c.first_chunk == data)
        };
        if !self.receiving.get(&group).is_some_and(known) {
            // Validate before storing: the next start would trust the file even if the core rejects
            // it now.
            if !meta.is_valid() || last.term > term && term != NO_TERM {
                return Err(FileError::Damaged("invalid snapshot metadata"));
            }
            if offset != 0 {
                return Ok((0, None));
            }
            // The first chunk contains the header, so a mismatch is detected early.
            let check = FileReader::new(VecDeque::from(data.to_vec()))?;
            if (check.group(), check.meta()) != (group, &meta) {
                return Err(FileError::Damaged("the header does not match the announced snapshot"));
            }
            if file_bytes > self.dir.room()?.min(self.bytes_max) {
                return Err(FileError::TooLarge(file_bytes));
            }
            // A shard sends one snapshot at a time, so it has abandoned any earlier transfer.
            let sender = |node, group| (node, shard_of(group, self.view.shards_of(node)));
            let peer = (from != OPERATOR).then_some(from);
            let begun = self.receiving.iter().filter(|(g, c)| {
                **g == group || peer.is_some() && sender(c.from, **g) == sender(from, group)
            });
            for group in begun.map(|(group, _)| *group).collect::<Vec<_>>() {
                self.forget(group);
            }
            let file = self.dir.create(group, last.index, Unfinished::Receiving)?;
            let file = WritebackFile::new(file, self.urgency.clone());
            let first_chunk = Bytes::copy_from_slice(&data);
            let phase = TransferPhase::Receiving;
            let progress = self.dir.transfers().begin(group, phase, peer, Some(file_bytes));
            let receiving =
                Receiving { from, last, file, check, file_bytes, first_chunk, progress };
            self.receiving.insert(group, receiving);
        }
        let Some(receiving) = self.receiving.get_mut(&group) else {
            return Err(FileError::Damaged("no transfer is in progress"));
        };
        if offset != receiving.file.bytes() {
            return Ok((receiving.file.bytes(), None));
        }
        // The verifier was created with the first chunk.
        receiving.check.feed(if offset == 0 { &[] } else { &data })?;
        receiving.file.write_all(&data)?;
        receiving.progress.add(data.len() as u64);
        if receiving.file.bytes() < file_bytes {
            return Ok((receiving.file.bytes(), None));
        }
        if !receiving.check.is_over() {
            return Err(FileError::Damaged("the file is truncated"));
        }
        self.dir.publish(receiving.file.file(), group, last.index, Unfinished::Receiving)?;
        self.receiving.remove(&group);
        Ok((file_bytes, Some(Arrived { from, term, group, meta, file_bytes })))
    }

    fn forget(&mut self, group: GroupId) {
        if let Some(receiving) = self.receiving.remove(&group) {
            self.dir.discard(group, receiving.last.index, Unfinished::Receiving);
        }
    }
}

/// Whether the process is short of descriptors or memory, which says nothing about the file.
fn is_process_limit(error: &FileError) -> bool {
    let FileError::Io(error) = error else { return false };
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
}

fn warn(group: GroupId, error: &dyn std::fmt::Display) {
    tracing::warn!(%group, %error, "snapshot file operation failed");
}

#[cfg(test)]
mod tests;
