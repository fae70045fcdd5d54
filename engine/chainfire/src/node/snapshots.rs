//! Snapshots in files: written, sent, received and restored on threads that may wait for the disk,
//! while the node goes on. The file is the one of `wal::snapshot`, and it travels as the engine's
//! snapshots do, a chunk at a time.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use net::{Answer, Bulk, PIECE_BYTES_MAX, Piece};
use raft_core::{GroupId, Index, InstallSnapshot, LogId, NodeId, SnapshotMeta};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use wal::snapshot::{FileError, FileReader, FileWriter};

use super::state_machine::{RestoreError, StateMachine};

/// What is written at once, and then flushed, so that the disk never has much to do for a snapshot.
const FLUSH_BYTES: usize = 4 << 20;
/// Files that are kept: the newest, and the one up to which the log was given up.
const FILES_KEPT: usize = 2;
/// How the names of files end that are being written.
const TEMP_EXTENSION: &str = "part";
/// Pieces of a snapshot on their way to its file.
const CHUNK_QUEUE_MAX: usize = 4;

/// A snapshot that was taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The last entry in it.
    pub last: LogId,
    /// Where it is, as `wal::snapshot` reads it.
    pub path: PathBuf,
}

/// What the threads have to say.
pub(crate) enum SnapshotEvent<M> {
    /// A snapshot is durable, or could not be written.
    Written(io::Result<SnapshotMeta>),
    /// To be sent on.
    Bulk(NodeId, Bulk),
    /// The snapshot for this member is on its way still, or will not arrive.
    Sending { to: NodeId, alive: bool },
    /// A snapshot arrived and is durable, and this state machine was made of it.
    Received { from: NodeId, message: InstallSnapshot, machine: M },
}

/// Why a snapshot is of no use.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("it is of another group")]
    Mismatch,
}

impl From<io::Error> for LoadError {
    fn from(error: io::Error) -> Self {
        Self::File(error.into())
    }
}

/// Where the snapshots of a group lie.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotDir {
    path: PathBuf,
    group: GroupId,
}

impl SnapshotDir {
    pub(crate) fn open(path: PathBuf, group: GroupId) -> io::Result<Self> {
        fs::create_dir_all(&path)?;
        for entry in fs::read_dir(&path)? {
            let path = entry?.path();
            if path.extension().is_some_and(|ending| ending == TEMP_EXTENSION) {
                fs::remove_file(path)?;
            }
        }
        Ok(Self { path, group })
    }

    /// The folder as it is, to be read only.
    pub(crate) fn at(path: PathBuf, group: GroupId) -> Self {
        Self { path, group }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn file(&self, last: LogId) -> PathBuf {
        self.path.join(format!("{:016x}-{:016x}.snapshot", last.index.0, last.term.0))
    }

    /// A file that is being written.
    pub(crate) fn temp_path(&self, name: &str) -> PathBuf {
        self.path.join(name).with_extension(TEMP_EXTENSION)
    }

    /// The finished files, the newest first.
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

    /// The newest snapshot that can be read, if there is one.
    pub(crate) fn newest<M: StateMachine>(
        &self,
        make: &dyn Fn() -> M,
    ) -> io::Result<Option<(SnapshotMeta, M)>> {
        for path in self.files()? {
            match self.load(&path, make) {
                Ok(found) => return Ok(Some(found)),
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "a snapshot cannot be used");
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
        if file.group() != self.group || !file.meta().is_sound() {
            return Err(LoadError::Mismatch);
        }
        let (mut machine, mut chunk) = (make(), Vec::new());
        while file.next(&mut chunk)? {
            machine.restore_piece(&chunk)?;
        }
        Ok((file.meta().clone(), machine))
    }

    /// Gives a finished file its name, and removes those that are not needed any more.
    pub(crate) fn commit(&self, temp_path: &Path, file: &File, last: LogId) -> io::Result<()> {
        file.sync_all()?;
        fs::rename(temp_path, self.file(last))?;
        File::open(&self.path)?.sync_all()?;
        for old in self.files()?.into_iter().skip(FILES_KEPT) {
            fs::remove_file(old)?;
        }
        Ok(())
    }
}

/// A file that reaches the disk while it grows.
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

/// The next chunk of the snapshot that was begun last, and whether there is more.
pub(crate) fn next_chunk(machine: &mut impl StateMachine) -> (Vec<u8>, bool) {
    let mut chunk = Vec::new();
    let more = machine.snapshot_piece(PIECE_BYTES_MAX, &mut chunk);
    (chunk, more)
}

/// A snapshot that is being drawn from the state machine, until that has given all of it.
pub(crate) struct SnapshotJob {
    chunks: Option<mpsc::Sender<Option<Vec<u8>>>>,
}

impl SnapshotJob {
    /// Hands on the next pieces while there is room for them.
    pub(crate) fn advance(&mut self, machine: &mut impl StateMachine) {
        let mut more = true;
        while let Some(permit) = self.chunks.as_ref().and_then(|chunks| chunks.try_reserve().ok()) {
            let chunk;
            (chunk, more) = next_chunk(machine);
            permit.send(Some(chunk));
            if !more {
                break;
            }
        }
        if let Some(chunks) = self.chunks.take_if(|_| !more) {
            // There may be no room for the end yet.
            spawn_blocking(move || chunks.blocking_send(None));
        }
    }

    /// The rest cannot be drawn: there will be no file, unless all of it is on its way.
    pub(crate) fn abort(&mut self) {
        self.chunks = None;
    }

    /// Whether there are pieces to come.
    pub(crate) const fn has_more(&self) -> bool {
        self.chunks.is_some()
    }
}

/// Everything about snapshots that waits for disks.
pub(crate) struct Snapshots<M> {
    dir: SnapshotDir,
    make: Arc<dyn Fn() -> M + Send + Sync>,
    events: mpsc::UnboundedSender<SnapshotEvent<M>>,
    /// Answers of members on what they were sent.
    sending: BTreeMap<NodeId, mpsc::UnboundedSender<Answer>>,
    /// Pieces of the snapshot that a member sends.
    receiving: Option<(NodeId, LogId, mpsc::Sender<Piece>)>,
    /// How many there were: each has a file of its own, as an earlier one may still be read.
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

    /// Begins the file of a snapshot. [`SnapshotEvent::Written`] ends it.
    pub(crate) fn take(&self, meta: SnapshotMeta) -> SnapshotJob {
        let (chunks, mut chunks_rx) = mpsc::channel::<Option<Vec<u8>>>(CHUNK_QUEUE_MAX);
        let (dir, events) = (self.dir.clone(), self.events.clone());
        spawn_blocking(move || {
            let mut write = || {
                let temp_path = dir.temp_path("taking");
                let file = SyncingFile { file: File::create(&temp_path)?, unflushed: 0 };
                let mut writer = FileWriter::new(file, dir.group, &meta)?;
                loop {
                    match chunks_rx.blocking_recv() {
                        Some(Some(chunk)) => writer.piece(&chunk)?,
                        Some(None) => break,
                        None => return Err(io::ErrorKind::Interrupted.into()),
                    }
                }
                dir.commit(&temp_path, &writer.finish()?.file, meta.last)
            };
            let taken = write().map(|()| meta);
            // Who wanted it may have ended.
            let _ = events.send(SnapshotEvent::Written(taken));
        });
        SnapshotJob { chunks: Some(chunks) }
    }

    /// Sends the newest snapshot to a member, which then gets `message`.
    pub(crate) fn send(&mut self, to: NodeId, message: InstallSnapshot) {
        let (acks, acks_rx) = mpsc::unbounded_channel();
        self.sending.insert(to, acks);
        let (path, events) = (self.dir.file(message.snapshot.last), self.events.clone());
        let group = self.dir.group;
        spawn_blocking(move || {
            let sent = send(&path, group, to, &message, acks_rx, &events);
            match sent {
                Ok(()) => {}
                // Whoever ended it knows, and may have begun another one.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(%to, %error, "a snapshot was not sent");
                    let _ = events.send(SnapshotEvent::Sending { to, alive: false });
                }
            }
        });
    }

    /// The connection to a member broke.
    pub(crate) fn cancel_transfers(&mut self, peer: NodeId) {
        self.sending.remove(&peer);
        self.receiving = self.receiving.take().filter(|(from, ..)| *from != peer);
    }

    /// Takes a chunk, or the answer to one.
    pub(crate) fn handle_bulk(&mut self, from: NodeId, bulk: Bulk) {
        match bulk {
            Bulk::Answer(ack) => {
                if let Some(sending) = self.sending.get(&from) {
                    // It has ended, or hears it.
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
            self.received += 1;
            let temp_path = self.dir.temp_path(&format!("receiving-{}", self.received));
            let (chunks, chunks_rx) = mpsc::channel(CHUNK_QUEUE_MAX);
            let (dir, events) = (self.dir.clone(), self.events.clone());
            let make = Arc::clone(&self.make);
            spawn_blocking(move || {
                if let Err(error) = receive(&dir, &temp_path, from, &*make, chunks_rx, &events) {
                    // What cannot be removed is when the node starts again.
                    let _ = fs::remove_file(&temp_path);
                    tracing::warn!(%from, %error, "a snapshot was not received");
                    let ack = Answer { group: dir.group, last, next: None };
                    let _ = events.send(SnapshotEvent::Bulk(from, Bulk::Answer(ack)));
                }
            });
            self.receiving = Some((from, last, chunks));
        }
        if let Some((_, _, chunks)) = &self.receiving {
            // One chunk is under way at a time: a member that sends more is not heard.
            let _ = chunks.try_send(chunk);
        }
    }
}

/// A connection that breaks ends this by closing `answers`.
fn send<M>(
    path: &Path,
    group: GroupId,
    to: NodeId,
    message: &InstallSnapshot,
    mut acks: mpsc::UnboundedReceiver<Answer>,
    events: &mpsc::UnboundedSender<SnapshotEvent<M>>,
) -> io::Result<()> {
    let mut file = File::open(path)?;
    let (file_bytes, mut offset) = (file.metadata()?.len(), 0);
    while offset < file_bytes {
        let mut data = vec![0; (file_bytes - offset).min(PIECE_BYTES_MAX as u64) as usize];
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut data)?;
        let (term, snapshot) = (message.term, SnapshotMeta::clone(&message.snapshot));
        let chunk = Piece { group, term, snapshot, file_bytes, offset, data: Bytes::from(data) };
        let _ = events.send(SnapshotEvent::Bulk(to, Bulk::Piece(chunk)));
        let ack = loop {
            let ack = acks.blocking_recv().ok_or(io::ErrorKind::ConnectionAborted)?;
            if ack.last == message.snapshot.last {
                break ack;
            }
        };
        offset = ack.next.ok_or(io::ErrorKind::ConnectionRefused)?;
        let _ = events.send(SnapshotEvent::Sending { to, alive: true });
    }
    Ok(())
}

/// Keeps the pieces of a snapshot until it is whole, and makes a state machine of it.
fn receive<M: StateMachine>(
    dir: &SnapshotDir,
    temp_path: &Path,
    from: NodeId,
    make: &dyn Fn() -> M,
    mut chunks: mpsc::Receiver<Piece>,
    events: &mpsc::UnboundedSender<SnapshotEvent<M>>,
) -> Result<(), LoadError> {
    let mut file = SyncingFile { file: File::create(temp_path)?, unflushed: 0 };
    let mut held = 0;
    let (term, snapshot) = loop {
        let interrupted = io::Error::from(io::ErrorKind::Interrupted);
        let chunk: Piece = chunks.blocking_recv().ok_or(interrupted)?;
        if chunk.offset == held {
            file.write_all(&chunk.data)?;
            held += chunk.data.len() as u64;
        }
        let ack = Answer { group: dir.group, last: chunk.snapshot.last, next: Some(held) };
        let _ = events.send(SnapshotEvent::Bulk(from, Bulk::Answer(ack)));
        if held >= chunk.file_bytes {
            break (chunk.term, chunk.snapshot);
        }
    };
    let (found, machine) = dir.load(temp_path, make)?;
    if found != snapshot {
        return Err(LoadError::Mismatch);
    }
    dir.commit(temp_path, &file.file, snapshot.last)?;
    let message = InstallSnapshot { term, snapshot: Box::new(snapshot) };
    let _ = events.send(SnapshotEvent::Received { from, message, machine });
    Ok(())
}

/// When the next snapshot is due, and how much of the log is kept.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSchedule {
    /// What had been applied at the last one, in bytes.
    applied_bytes: u64,
    /// Where the last one ended: the log is kept from there on when the next is durable.
    kept: Index,
}

impl SnapshotSchedule {
    pub(crate) const fn is_due(&self, applied_bytes: u64, bytes_between: u64) -> bool {
        applied_bytes - self.applied_bytes >= bytes_between
    }

    pub(crate) const fn begun(&mut self, applied_bytes: u64) {
        self.applied_bytes = applied_bytes;
    }

    /// A snapshot that ends here is durable. Returns up to where the log may be given up.
    pub(crate) const fn taken(&mut self, last: Index) -> Index {
        std::mem::replace(&mut self.kept, last)
    }
}

/// How long a node that takes a snapshot rests between looks at whether the disk has room for more.
pub(crate) const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(1);
