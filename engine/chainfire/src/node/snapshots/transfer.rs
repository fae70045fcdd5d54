//! The threads that send and receive a snapshot file.

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use bytes::Bytes;
use net::flow::ChunkWindow;
use net::{Answer, Bulk, PIECE_BYTES_MAX, Piece, TransferPhase};
use raft_core::{InstallSnapshot, NodeId, SnapshotMeta};
use tokio::sync::mpsc;
use wal::snapshot::{FileError, FileReader};

use super::{LoadError, SnapshotDir, SnapshotEvent, SyncingFile, create_private};
use crate::node::state_machine::StateMachine;

/// The capacity of the receiver's queue: the windows of a transfer and of a cancelled one.
pub(super) const RECEIVE_QUEUE_MAX: usize = 2 * (ChunkWindow::BYTES_MAX / PIECE_BYTES_MAX + 1);

/// Verifies a file's checksums, calling `progress` after each chunk.
pub(super) fn verify(path: &Path, progress: impl Fn()) -> Result<(), FileError> {
    let (mut file, mut chunk) = (FileReader::new(BufReader::new(File::open(path)?))?, Vec::new());
    while file.next(&mut chunk)? {
        progress();
    }
    Ok(())
}

/// Sends a file. Closing `acks` cancels the transfer.
pub(super) fn send<M>(
    dir: &SnapshotDir,
    to: NodeId,
    message: &InstallSnapshot,
    mut acks: mpsc::UnboundedReceiver<Answer>,
    events: &mpsc::UnboundedSender<SnapshotEvent<M>>,
) -> io::Result<()> {
    let (file, started) = (File::open(dir.file(message.snapshot.last))?, Instant::now());
    let (file_bytes, mut window) = (file.metadata()?.len(), ChunkWindow::new(PIECE_BYTES_MAX));
    let group = dir.group;
    let mut progress =
        dir.transfers.begin(group, TransferPhase::Sending, Some(to), Some(file_bytes));
    while window.stored() < file_bytes {
        if window.has_room(file_bytes) && acks.is_empty() && !acks.is_closed() {
            let offset = window.take(started.elapsed());
            let mut data = vec![0; (file_bytes - offset).min(PIECE_BYTES_MAX as u64) as usize];
            file.read_exact_at(&mut data, offset)?;
            let (term, snapshot) = (message.term, SnapshotMeta::clone(&message.snapshot));
            let chunk =
                Piece { group, term, snapshot, file_bytes, offset, data: Bytes::from(data) };
            let _ = events.send(SnapshotEvent::Bulk(to, Bulk::Piece(chunk)));
            continue;
        }
        let ack = acks.blocking_recv().ok_or(io::ErrorKind::ConnectionAborted)?;
        if ack.last == message.snapshot.last {
            let stored = ack.next.ok_or(io::ErrorKind::ConnectionRefused)?;
            // By starting again, a deposed leader and its successor would displace each other's
            // transfers without end.
            if stored < window.stored() {
                return Err(io::Error::other("the peer has discarded its partial file"));
            }
            let in_flight = window.in_flight();
            if window.acknowledge(stored, started.elapsed()) {
                let _ = events.send(SnapshotEvent::Sending { to, alive: true });
            }
            match (in_flight.start..=in_flight.end).contains(&stored) {
                true => progress.add(stored - in_flight.start),
                false => progress = progress.resumed_at(stored),
            }
        }
    }
    Ok(())
}

/// Writes inbound chunks to a file, then restores a state machine from it.
pub(super) fn receive<M: StateMachine>(
    dir: &SnapshotDir,
    temp_path: &Path,
    from: NodeId,
    make: &dyn Fn() -> M,
    mut chunks: mpsc::Receiver<Piece>,
    events: &mpsc::UnboundedSender<SnapshotEvent<M>>,
) -> Result<(), LoadError> {
    let mut file = SyncingFile { file: create_private(temp_path)?, unflushed: 0 };
    let (mut held, mut progress) = (0, None);
    let (term, snapshot) = loop {
        let interrupted = io::Error::from(io::ErrorKind::Interrupted);
        let chunk: Piece = chunks.blocking_recv().ok_or(interrupted)?;
        if chunk.offset == held {
            file.write_all(&chunk.data)?;
            held += chunk.data.len() as u64;
            let (phase, total) = (TransferPhase::Receiving, Some(chunk.file_bytes));
            let begin = || dir.transfers.begin(dir.group, phase, Some(from), total);
            progress.get_or_insert_with(begin).add(chunk.data.len() as u64);
        }
        let ack = Answer { group: dir.group, last: chunk.snapshot.last, next: Some(held) };
        let _ = events.send(SnapshotEvent::Bulk(from, Bulk::Answer(ack)));
        if held >= chunk.file_bytes {
            break (chunk.term, chunk.snapshot);
        }
    };
    drop(progress);
    let (found, machine) = dir.load(temp_path, make)?;
    if found != snapshot {
        return Err(LoadError::Mismatch);
    }
    dir.commit(temp_path, &file.file, snapshot.last)?;
    let message = InstallSnapshot { term, snapshot: Box::new(snapshot) };
    let _ = events.send(SnapshotEvent::Received { from, message, machine });
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft_core::{ConfState, GroupId, Index, LogId, Term};

    use super::*;

    #[test]
    fn a_displaced_transfer_does_not_start_again() {
        let (temp, group, to) = (tempfile::tempdir().unwrap(), GroupId(1), NodeId(2));
        let dir = SnapshotDir::at(temp.path().to_owned(), group);
        let last = LogId::new(Term(1), Index(9));
        std::fs::write(dir.file(last), [0; 100]).unwrap();
        let snapshot = Box::new(SnapshotMeta { last, conf: ConfState::of_voters([to]) });
        let message = InstallSnapshot { term: Term(1), snapshot };
        for (offsets, succeeds) in [([50, 50, 100], true), ([50, 0, 100], false)] {
            let (peer, acks) = mpsc::unbounded_channel();
            for offset in offsets {
                peer.send(Answer { group, last, next: Some(offset) }).unwrap();
            }
            let sent = send::<()>(&dir, to, &message, acks, &mpsc::unbounded_channel().0);
            assert_eq!(sent.is_ok(), succeeds, "{offsets:?}: {sent:?}");
        }
    }
}
