//! Writes, sends, receives and restores snapshot files on blocking threads, so that the node keeps
//! running. Files use the `wal::snapshot` format and the engine's chunked transfer protocol.

mod transfer;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use net::transfers::TransferTable;
use net::{Answer, Bulk, PIECE_BYTES_MAX, Piece, TransferPhase};
use raft_core::{GroupId, Index, InstallSnapshot, LogId, NodeId, SnapshotMeta};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use wal::snapshot::{FileError, FileReader};

use self::transfer::{RECEIVE_QUEUE_MAX, receive, send, verify};
use super::export::{SnapshotExport, write_snapshot};
use super::state_machine::{RestoreError, StateMachine, query};

/// Bytes written between syncs, which bounds the disk backlog that a snapshot causes.
const FLUSH_BYTES: usize = 4 << 20;
/// Snapshots retained: the newest, and the one up to which the log was purged.
const FILES_KEPT: usize = 2;
/// Extension of incomplete files.
const TEMP_EXTENSION: &str = "part";
/// Maximum chunks queued for the writer thread.
const CHUNK_QUEUE_MAX: usize = 4;

/// A durable snapshot, returned by [`RaftNode::snapshot`](crate::RaftNode::snapshot).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The last entry included.
    pub last: LogId,
    /// Path of the file, which is in the `wal::snapshot` format.
    pub path: PathBuf,
}

/// An event from a snapshot thread.
pub(crate) enum SnapshotEvent<M> {
    /// A local snapshot became durable or failed.
    Written(io::Result<SnapshotMeta>),
    /// A [`SnapshotExport`] was dropped.
    Exported,
    /// A chunk or acknowledgement to send to a peer.
    Bulk(NodeId, Bulk),
    /// A transfer to this peer made progress or failed.
    Sending { to: NodeId, alive: bool },
    /// The local snapshot at this entry is corrupt or missing.
    Unreadable(LogId),
    /// A received snapshot is durable and was restored into `machine`.
    Received { from: NodeId, message: InstallSnapshot, machine: M },
}

/// A snapshot could not be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("snapshot has an unexpected group ID or metadata")]
    Mismatch,
}

impl From<io::Error> for LoadError {
    fn from(error: io::Error) -> Self {
        Self::File(error.into())
    }
}

/// A group's snapshot directory.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotDir {
    path: PathBuf,
    group: GroupId,
    /// The progress of the files that are being sent, received or restored.
    transfers: TransferTable,
}

impl SnapshotDir {
    pub(crate) fn open(path: PathBuf, group: GroupId) -> io::Result<Self> {
        wal::private::create_dir(&path)?;
        for entry in fs::read_dir(&path)? {
            let path = entry?.path();
            if path.extension().is_some_and(|ending| ending == TEMP_EXTENSION) {
                fs::remove_file(path)?;
            }
        }
        Ok(Self::at(path, group))
    }

    /// Refers to the directory without creating or cleaning it, for read-only use.
    pub(crate) fn at(path: PathBuf, group: GroupId) -> Self {
        Self { path, group, transfers: TransferTable::default() }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn file(&self, last: LogId) -> PathBuf {
        self.path.join(format!("{:016x}-{:016x}.snapshot", last.index.0, last.term.0))
    }

    /// Returns the path for an incomplete file.
    pub(crate) fn temp_path(&self, name: &str) -> PathBuf {
        self.path.join(name).with_extension(TEMP_EXTENSION)
    }

    /// Lists complete snapshot files, newest first.
    fn files(&self) -> io::Result<Vec<PathBuf>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let path = entry?.path();
            if path.extension().is_some_and(|ending| ending == "snapshot") {
                found.push(path);
            }
        }
        found.sort_unstable_by(|a, b| b.cmp(a));
        Ok(found)
    }

    /// Restores the newest readable snapshot, if any.
    pub(crate) fn newest<M: StateMachine>(
        &self,
        make: &dyn Fn() -> M,
    ) -> io::Result<Option<(SnapshotMeta, M)>> {
        for path in self.files()? {
            match self.load(&path, make) {
                Ok(found) => return Ok(Some(found)),
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "skipping unreadable snapshot");
                }
            }
        }
        Ok(None)
    }

    fn load<M: StateMachine>(
        &self,
        path: &Path,
        make: &dyn Fn() -> M,
    ) -> Result<(SnapshotMeta, M), LoadError> {
        let mut file = FileReader::new(BufReader::with_capacity(FLUSH_BYTES, File::open(path)?))?;
        if file.group() != self.group || !file.meta().is_valid() {
            return Err(LoadError::Mismatch);
        }
        let total = fs::metadata(path).ok().map(|it| it.len());
        let progress = self.transfers.begin(self.group, TransferPhase::Restoring, None, total);
        let (mut machine, mut chunk) = (make(), Vec::new());
        while file.next(&mut chunk)? {
            machine.restore_chunk(&chunk)?;
            progress.add(chunk.len() as u64);
        }
        Ok((file.meta().clone(), machine))
    }

    /// Syncs a complete file, renames it into place and deletes obsolete snapshots.
    pub(crate) fn commit(&self, temp_path: &Path, file: &File, last: LogId) -> io::Result<()> {
        file.sync_all()?;
        fs::rename(temp_path, self.file(last))?;
        File::open(&self.path)?.sync_all()?;
        // Newer files do not count: they may be unreadable.
        let committed = self.file(last);
        for old in self.files()?.into_iter().filter(|path| *path <= committed).skip(FILES_KEPT) {
            fs::remove_file(old)?;
        }
        Ok(())
    }
}

/// Creates a snapshot file that only its owner can read.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// A file that is synced every `FLUSH_BYTES`.
struct SyncingFile {
    file: File,
    unflushed: usize,
}

impl Write for SyncingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.unflushed += written;
        if self.unflushed >= FLUSH_BYTES {
            self.file.sync_data()?;
            self.unflushed = 0;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Returns the next chunk of the snapshot in progress, and whether more follow.
pub(crate) fn next_chunk(machine: &mut impl StateMachine) -> (Vec<u8>, bool) {
    let mut chunk = Vec::new();
    let more = machine.snapshot_chunk(PIECE_BYTES_MAX, &mut chunk);
    (chunk, more)
}

/// A snapshot in progress, which streams chunks from the state machine to the writer thread.
pub(crate) struct SnapshotJob {
    chunks: Option<mpsc::Sender<Option<Vec<u8>>>>,
    /// The size of the chunks so far.
    bytes: u64,
}

impl SnapshotJob {
    /// Produces chunks until the queue is full or the snapshot is complete.
    pub(crate) fn advance(&mut self, machine: &mut impl StateMachine) {
        let mut more = true;
        while let Some(chunks) = self.chunks.as_ref().filter(|it| more && it.capacity() > 0) {
            let next = query("snapshot_chunk", || next_chunk(machine));
            let Some((chunk, has_more)) = next else { return self.abort() };
            (self.bytes, more) = (self.bytes + chunk.len() as u64, has_more);
            // There is room and no other sender, so this fails only if the writer has ended.
            if chunks.try_send(Some(chunk)).is_err() {
                return self.abort();
            }
        }
        if let Some(chunks) = self.chunks.take_if(|_| !more) {
            // The queue may have no room for the end marker yet.
            spawn_blocking(move || chunks.blocking_send(None));
        }
    }

    /// Aborts the snapshot, unless every chunk is already queued.
    pub(crate) fn abort(&mut self) {
        self.chunks = None;
    }

    /// Returns whether chunks remain to be produced.
    pub(crate) const fn has_more(&self) -> bool {
        self.chunks.is_some()
    }
}

/// Runs snapshot I/O on blocking threads.
pub(crate) struct Snapshots<M> {
    dir: SnapshotDir,
    make: Arc<dyn Fn() -> M + Send + Sync>,
    events: mpsc::UnboundedSender<SnapshotEvent<M>>,
    /// Routes each peer's acknowledgements to its sender thread.
    sending: BTreeMap<NodeId, mpsc::UnboundedSender<Answer>>,
    /// Routes inbound chunks to the receiver thread.
    receiving: Option<(NodeId, LogId, mpsc::Sender<Piece>)>,
    /// Counts inbound transfers, to give each its own file: an earlier one may still be open.
    received: u64,
}

impl<M: StateMachine> Snapshots<M> {
    pub(crate) fn new(
        dir: SnapshotDir,
        make: Arc<dyn Fn() -> M + Send + Sync>,
    ) -> (Self, mpsc::UnboundedReceiver<SnapshotEvent<M>>) {
        let (events, events_rx) = mpsc::unbounded_channel();
        (
            Self { dir, make, events, sending: BTreeMap::new(), receiving: None, received: 0 },
            events_rx,
        )
    }

    pub(crate) fn file(&self, last: LogId) -> SnapshotFile {
        SnapshotFile { last, path: self.dir.file(last) }
    }

    pub(crate) fn transfers(&self) -> TransferTable {
        self.dir.transfers.clone()
    }

    /// Starts writing a snapshot. [`SnapshotEvent::Written`] reports the outcome.
    pub(crate) fn take(&self, meta: SnapshotMeta) -> SnapshotJob {
        let (chunks, mut chunks_rx) = mpsc::channel::<Option<Vec<u8>>>(CHUNK_QUEUE_MAX);
        let (dir, events) = (self.dir.clone(), self.events.clone());
        spawn_blocking(move || {
            let temp_path = dir.temp_path("taking");
            let mut write = || {
                let file = SyncingFile { file: create_private(&temp_path)?, unflushed: 0 };
                let written = write_snapshot(file, (dir.group, &meta), &mut chunks_rx)?;
                dir.commit(&temp_path, &written.file, meta.last)
            };
            // A partial file would keep the disk full.
            let taken = write().map(|()| meta).inspect_err(|_| drop(fs::remove_file(&temp_path)));
            // The node may have stopped.
            let _ = events.send(SnapshotEvent::Written(taken));
        });
        SnapshotJob { chunks: Some(chunks), bytes: 0 }
    }

    /// Starts a snapshot without a file. [`SnapshotEvent::Exported`] reports its end.
    pub(crate) fn export(&self, meta: SnapshotMeta) -> (SnapshotJob, SnapshotExport<M>) {
        let (sender, chunks) = mpsc::channel(CHUNK_QUEUE_MAX);
        let (group, events) = (self.dir.group, self.events.clone());
        (
            SnapshotJob { chunks: Some(sender), bytes: 0 },
            SnapshotExport { group, meta, chunks, events },
        )
    }

    /// Starts sending the snapshot named by `message`.
    pub(crate) fn send(&mut self, to: NodeId, message: InstallSnapshot) {
        let (acks, acks_rx) = mpsc::unbounded_channel();
        self.sending.insert(to, acks);
        let (path, events) = (self.dir.file(message.snapshot.last), self.events.clone());
        let dir = self.dir.clone();
        spawn_blocking(move || {
            let progress = || drop(events.send(SnapshotEvent::Sending { to, alive: true }));
            if let Err(error) = verify(&path, progress) {
                tracing::warn!(path = %path.display(), %error, "snapshot is unreadable");
                let _ = events.send(SnapshotEvent::Unreadable(message.snapshot.last));
                let _ = events.send(SnapshotEvent::Sending { to, alive: false });
                return;
            }
            let sent = send(&dir, to, &message, acks_rx, &events);
            match sent {
                Ok(()) => {}
                // The host cancelled this transfer and may have started another.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(peer = %to, %error, "failed to send snapshot");
                    let _ = events.send(SnapshotEvent::Sending { to, alive: false });
                }
            }
        });
    }

    /// Cancels transfers to and from `peer`.
    pub(crate) fn cancel_transfers(&mut self, peer: NodeId) {
        self.sending.remove(&peer);
        self.receiving = self.receiving.take().filter(|(from, ..)| *from != peer);
    }

    /// Handles a chunk or an acknowledgement.
    pub(crate) fn handle_bulk(&mut self, from: NodeId, bulk: Bulk) {
        match bulk {
            Bulk::Answer(ack) => {
                if let Some(sending) = self.sending.get(&from) {
                    // The sender thread may have finished.
                    let _ = sending.send(ack);
                }
            }
            Bulk::Piece(chunk) if chunk.group == self.dir.group => self.handle_chunk(from, chunk),
            Bulk::Piece(_) | Bulk::Note(_) => {}
        }
    }

    fn handle_chunk(&mut self, from: NodeId, chunk: Piece) {
        let last = chunk.snapshot.last;
        let same = |(f, l, chunks): &(NodeId, LogId, mpsc::Sender<Piece>)| {
            (*f, *l) == (from, last) && !chunks.is_closed()
        };
        if !self.receiving.as_ref().is_some_and(same) {
            if chunk.offset > 0 {
                // The rest of a failed transfer's window must not displace the current transfer.
                let ack = Answer { group: chunk.group, last, next: Some(0) };
                let _ = self.events.send(SnapshotEvent::Bulk(from, Bulk::Answer(ack)));
                return;
            }
            self.received += 1;
            let temp_path = self.dir.temp_path(&format!("receiving-{}", self.received));
            let (chunks, chunks_rx) = mpsc::channel(RECEIVE_QUEUE_MAX);
            let (dir, events) = (self.dir.clone(), self.events.clone());
            let make = Arc::clone(&self.make);
            spawn_blocking(move || {
                if let Err(error) = receive(&dir, &temp_path, from, &*make, chunks_rx, &events) {
                    // If this fails, the next start removes the file.
                    let _ = fs::remove_file(&temp_path);
                    tracing::warn!(peer = %from, %error, "failed to receive snapshot");
                    let ack = Answer { group: dir.group, last, next: None };
                    let _ = events.send(SnapshotEvent::Bulk(from, Bulk::Answer(ack)));
                }
            });
            self.receiving = Some((from, last, chunks));
        }
        if let Some((_, _, chunks)) = &self.receiving {
            // The queue holds the sender's window. After an overflow, the transfer times out.
            let _ = chunks.try_send(chunk);
        }
    }
}

/// Tracks when the next snapshot is due and how much of the log to retain.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSchedule {
    /// Bytes applied when the last snapshot began.
    applied_bytes: u64,
    /// Index of the last snapshot. The log is purged up to it once the next one is durable.
    kept: Index,
    /// Size of the last snapshot. Waiting for as much log bounds the write amplification.
    state_bytes: u64,
}

impl SnapshotSchedule {
    pub(crate) const fn is_due(&self, applied_bytes: u64, bytes_between: u64) -> bool {
        let log_bytes = applied_bytes - self.applied_bytes;
        log_bytes >= bytes_between && log_bytes >= self.state_bytes
    }

    /// Records the size of a snapshot that has ended. A failed one is retried without that wait.
    pub(crate) fn ended(&mut self, written: Option<SnapshotJob>) {
        self.state_bytes = written.map_or(0, |job| job.bytes);
    }

    pub(crate) const fn begun(&mut self, applied_bytes: u64) {
        self.applied_bytes = applied_bytes;
    }

    /// Records a durable snapshot at `last`. Returns the index up to which the log may be purged.
    pub(crate) const fn taken(&mut self, last: Index) -> Index {
        std::mem::replace(&mut self.kept, last)
    }
}

/// Interval at which a snapshot in progress checks the writer's queue for room.
pub(crate) const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_files_do_not_displace_a_new_snapshot() {
        let temp = tempfile::tempdir().unwrap();
        let dir = SnapshotDir::at(temp.path().to_owned(), GroupId(1));
        let last = |index| LogId::new(raft_core::Term(1), Index(index));
        for index in [8, 9, 1, 2, 3] {
            let path = dir.temp_path("test");
            dir.commit(&path, &File::create(&path).unwrap(), last(index)).unwrap();
        }
        assert_eq!(dir.files().unwrap(), [9, 8, 3, 2].map(|index| dir.file(last(index))));
    }
}
