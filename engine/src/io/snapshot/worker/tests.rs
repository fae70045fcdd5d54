//! The worker's promises: no job of the shard is lost, and no bad piece ends it.

use std::sync::atomic::AtomicBool;
use std::sync::mpsc;
use std::time::Duration;

use raft_core::{ConfState, Term};

use super::*;
use crate::api::state_machine::CHUNK_BYTES;
use crate::io::snapshot::outgoing::{PEER_PAUSE_MAX, READ_PAUSE_MAX};

const GROUP: GroupId = GroupId(1);

fn meta(index: u64) -> SnapshotMeta {
    let conf = ConfState::of_voters([1, 2, 3].map(NodeId));
    SnapshotMeta { last: LogId::new(Term(1), Index(index)), conf }
}

fn view() -> Arc<NodeView> {
    Arc::new(NodeView::new(NodeId(1), 1, Vec::new(), Vec::new(), 1, None))
}

fn files() -> (tempfile::TempDir, Files) {
    let temp = tempfile::tempdir().unwrap();
    let files = Files::new(SnapshotDir::open(temp.path().to_owned()).unwrap(), 1 << 20, view());
    (temp, files)
}

/// The file of a snapshot of a group.
fn file(group: GroupId, index: u64) -> Vec<u8> {
    let mut writer = FileWriter::new(Vec::new(), group, &meta(index)).unwrap();
    writer.piece(b"state").unwrap();
    writer.finish().unwrap()
}

/// A hundred bytes of a file that is a hundred longer than its content.
fn keep(from: u64, group: u64, offset: u64) -> SnapshotJob {
    let (group, snapshot) = (GroupId(group), meta(9));
    let mut file = file(group, 9);
    file.resize(file.len() + 100, 0);
    let file_bytes = file.len() as u64;
    let data = file[offset as usize..].iter().take(100).copied().collect::<Vec<_>>().into();
    let piece = Piece { group, term: Term(1), snapshot, file_bytes, offset, data };
    SnapshotJob::Keep { from: NodeId(from), piece }
}

#[test]
fn a_snapshot_without_room_is_given_up_at_once() {
    let (temp, mut files) = files();
    let there = || std::fs::read_dir(temp.path()).unwrap().count();
    files.work(SnapshotJob::Begin { group: GROUP, meta: meta(7) });
    files.creating.as_mut().unwrap().room = 5;
    files.work(SnapshotJob::Piece(b"four".to_vec()));
    assert_eq!(there(), 1);
    files.work(SnapshotJob::Piece(b"more".to_vec()));
    assert_eq!(there(), 0, "others need the room");
    files.work(SnapshotJob::Piece(b"a".to_vec()));
    let event = files.work(SnapshotJob::End);
    assert!(matches!(&event[..], [SnapshotEvent::NotTaken { group: GROUP, index: Index(7) }]));
}

#[test]
fn a_flood_of_pieces_from_peers_takes_no_job_of_the_shard() {
    let temp = tempfile::tempdir().unwrap();
    let dir = SnapshotDir::open(temp.path().to_owned()).unwrap();
    let (event, heard) = mpsc::channel();
    let open = Arc::new(AtomicBool::new(false));
    let gate = Arc::clone(&open);
    let worker = Worker::start("snap".into(), dir.clone(), 1 << 20, view(), move |what| {
        if !gate.load(Ordering::Relaxed) {
            return Some(what);
        }
        event.send(*what).unwrap();
        None
    })
    .unwrap();
    let taken = (0..2 * queue::CHUNKS_MAX).filter(|_| worker.send(keep(2, 1, 0))).count();
    assert!((queue::CHUNKS_MAX..=queue::CHUNKS_MAX + 1).contains(&taken), "{taken} pieces wait");
    assert!(worker.send(SnapshotJob::Begin { group: GROUP, meta: meta(7) }));
    assert!(worker.send(SnapshotJob::Piece(b"one".to_vec())));
    assert!(worker.send(SnapshotJob::Piece(b"two".to_vec())));
    assert!(worker.send(SnapshotJob::End));
    open.store(true, Ordering::Relaxed);
    loop {
        match heard.recv_timeout(test_support::wait::TIMEOUT).unwrap() {
            SnapshotEvent::Taken { meta: taken, .. } => break assert_eq!(taken, meta(7)),
            SnapshotEvent::NotTaken { .. } => panic!("it could be written"),
            _ => {}
        }
    }
    let mut reader = dir.read(GROUP, Index(7)).unwrap();
    let mut pieces = Vec::new();
    let mut piece = Vec::new();
    while reader.next(&mut piece).unwrap() {
        pieces.push(piece.clone());
    }
    assert_eq!(pieces, [b"one", b"two"]);
}

#[test]
fn the_reply_to_a_dropped_chunk_asks_for_it_again() {
    let ((_temp, mut files), (sender, mut receiver)) = (files(), queue::new());
    assert!((0..queue::CHUNKS_MAX).all(|_| sender.send(keep(2, 1, 0))));
    assert!(!sender.send(keep(2, 1, 0)) && !sender.send(keep(2, 1, 100)));
    let jobs = std::iter::from_fn(|| receiver.next(Some(Duration::ZERO)).flatten());
    let events = Vec::from_iter(jobs.flat_map(|task| files.run(task)));
    assert!(matches!(&events[queue::CHUNKS_MAX..], [SnapshotEvent::Kept { next: Some(100), .. }]));
    assert!(sender.send(keep(2, 1, 100)));
}

#[test]
fn a_piece_that_is_too_large_fails_its_snapshot_and_nothing_else() {
    let (_temp, mut files) = files();
    for (index, bytes) in [(7, wal::snapshot::PIECE_BYTES_MAX + 1), (8, 10)] {
        files.work(SnapshotJob::Begin { group: GROUP, meta: meta(index) });
        files.work(SnapshotJob::Piece(vec![0; bytes]));
        let event = files.work(SnapshotJob::End);
        match (index, &event[..]) {
            (7, [SnapshotEvent::NotTaken { index: Index(7), .. }]) => {}
            (8, [SnapshotEvent::Taken { .. }]) => {}
            _ => panic!("{event:?}"),
        }
    }
}

#[test]
fn a_node_that_is_given_up_holds_one_file_open_at_most() {
    let (_temp, mut files) = files();
    for group in 1..=20 {
        let group = GroupId(group);
        files.work(SnapshotJob::Begin { group, meta: meta(7) });
        // More than one chunk, so that the read does not reach the end.
        files.work(SnapshotJob::Piece(vec![3; 2 * CHUNK_BYTES]));
        files.work(SnapshotJob::End);
        let read = SnapshotJob::Read { to: NodeId(2), group, index: Index(7), offset: 0 };
        let event = files.work(read);
        assert!(matches!(&event[..], [SnapshotEvent::ToSend { data: Some(_), .. }]), "{event:?}");
        assert_eq!(files.sending.len(), 1);
    }
    // The snapshot stays readable after it is no longer retained.
    let group = GroupId(20);
    for index in [8, 9, 10] {
        files.work(SnapshotJob::Begin { group, meta: meta(index) });
        files.work(SnapshotJob::End);
    }
    for offset in [1, 2].map(|part| part * CHUNK_BYTES as u64) {
        // Its file is not removed until it has been sent, but one that was retired later is.
        files.remove_part();
        assert_eq!((files.removable(), files.retired.len()), (None, 1));
        let event = files.work(SnapshotJob::Read { to: NodeId(2), group, index: Index(7), offset });
        assert!(matches!(&event[..], [SnapshotEvent::ToSend { data: Some(_), .. }]), "{event:?}");
    }
    files.remove_part();
    assert!(files.retired.is_empty());
}

#[test]
fn a_file_that_nobody_reads_on_does_not_stay_for_ever() {
    let (_temp, mut files) = files();
    for index in 7..11 {
        files.work(SnapshotJob::Begin { group: GROUP, meta: meta(index) });
        files.work(SnapshotJob::Piece(vec![3; 2 * CHUNK_BYTES]));
        files.work(SnapshotJob::End);
        let (to, group, index) = (NodeId(0), GROUP, Index(7));
        files.work(SnapshotJob::Read { to, group, index, offset: 0 });
    }
    assert_eq!(files.retired, [(GROUP, Index(7)), (GROUP, Index(8))]);
    assert_eq!(files.removable(), Some(1));
    files.remove_part();
    assert_eq!(files.removable(), None, "it is being read");
    let read = &mut files.sending.get_mut(&NodeId(0)).unwrap().read;
    *read = read.checked_sub(READ_PAUSE_MAX).unwrap();
    files.remove_part();
    assert!(files.retired.is_empty());
}

#[test]
fn an_idle_worker_deletes_the_file_of_an_abandoned_transfer() {
    let (temp, mut files) = files();
    let (to, group, index) = (NodeId(2), GROUP, Index(7));
    files.work(SnapshotJob::Begin { group, meta: meta(7) });
    files.work(SnapshotJob::Piece(vec![3; 2 * CHUNK_BYTES]));
    files.work(SnapshotJob::End);
    files.work(SnapshotJob::Read { to, group, index, offset: 0 });
    assert_eq!(files.next_removal(), None);
    files.work(SnapshotJob::Reject { group, index });
    assert_eq!(files.removable(), None);
    let read = &mut files.sending.get_mut(&to).unwrap().read;
    *read = read.checked_sub(PEER_PAUSE_MAX - Duration::from_millis(50)).unwrap();
    let (_shard, mut jobs) = queue::new();
    while let timeout @ Some(_) = files.next_removal() {
        assert!(matches!(jobs.next(timeout), Some(None)));
        files.remove_part();
    }
    assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0);
}

#[test]
fn a_node_that_begins_again_and_again_leaves_one_file() {
    let (temp, mut files) = files();
    for group in 1..=20 {
        files.work(keep(2, group, 0));
        files.work(keep(3, group + 100, 0));
    }
    assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 2, "one of each sender");
    let event = files.work(keep(3, 120, 50));
    assert!(matches!(event[..], [SnapshotEvent::Kept { next: Some(100), .. }]), "where it stands");
    // Another sender of the same group takes over from the beginning, once it is there.
    let event = files.work(keep(3, 20, 100));
    assert!(matches!(event[..], [SnapshotEvent::Kept { next: Some(0), .. }]), "{event:?}");
    assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 2);
    let event = files.work(keep(3, 20, 0));
    assert!(matches!(event[..], [SnapshotEvent::Kept { next: Some(100), .. }]), "{event:?}");
    assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 1);
}

#[test]
fn a_file_that_cannot_be_what_was_announced_is_refused_with_its_first_part() {
    let (temp, mut files) = files();
    let piece = |file: Vec<u8>, file_bytes, snapshot| {
        let data = file.into();
        let piece = Piece { group: GROUP, term: Term(1), snapshot, file_bytes, offset: 0, data };
        SnapshotJob::Keep { from: NodeId(2), piece }
    };
    let bad = [
        piece(file(GROUP, 9), 2 << 20, meta(9)),
        piece(file(GROUP, 9), u64::MAX, meta(9)),
        piece(file(GROUP, 9), 500, meta(8)),
        piece(file(GroupId(2), 9), 500, meta(9)),
        piece(vec![0; 100], 500, meta(9)),
        piece(Vec::new(), 500, meta(9)),
    ];
    for job in bad {
        let what = format!("{job:?}");
        let event = files.work(job);
        assert!(matches!(event[..], [SnapshotEvent::Kept { next: None, .. }]), "{what}: {event:?}");
        assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0, "{what}");
    }
    let good = file(GROUP, 9);
    let bytes = good.len() as u64;
    let event = files.work(piece(good, bytes, meta(9)));
    assert!(
        matches!(event[..], [SnapshotEvent::Arrived(_), SnapshotEvent::Kept { .. }]),
        "{event:?}"
    );
}

#[test]
fn snapshots_that_come_drive_out_none_that_are_of_use() {
    let (_temp, mut files) = files();
    for index in [5, 7] {
        files.work(SnapshotJob::Begin { group: GROUP, meta: meta(index) });
        files.work(SnapshotJob::End);
    }
    let kept = |files: &Files| files.dir.list().unwrap().remove(&GROUP).unwrap();
    for index in [20, 30, 40] {
        let data: bytes::Bytes = file(GROUP, index).into();
        let (file_bytes, snapshot) = (data.len() as u64, meta(index));
        let piece = Piece { group: GROUP, term: Term(1), snapshot, file_bytes, offset: 0, data };
        files.work(SnapshotJob::Keep { from: NodeId(2), piece });
        assert_eq!(kept(&files), [index, 7, 5].map(Index), "the state is still that of 7");
        if index < 40 {
            files.work(SnapshotJob::Reject { group: GROUP, index: Index(index) });
            assert_eq!(kept(&files), [7, 5].map(Index));
        }
    }
    files.work(SnapshotJob::Installed { group: GROUP, index: Index(40) });
    assert_eq!(kept(&files), [40, 7].map(Index));
}

#[test]
fn a_corrupt_file_is_not_read_to_its_end() {
    let (temp, mut files) = files();
    let mut writer = FileWriter::new(Vec::new(), GROUP, &meta(7)).unwrap();
    writer.piece(&vec![3; CHUNK_BYTES]).unwrap();
    let intact = writer.finish().unwrap();
    let mut is_read = |bytes: &[u8]| {
        std::fs::write(temp.path().join("0000000000000001-0000000000000007.snap"), bytes).unwrap();
        let mut offsets = [0, CHUNK_BYTES as u64].into_iter();
        offsets.all(|offset| files.read(NodeId(2), GROUP, Index(7), offset).is_ok())
    };
    for offset in [9, 30, 1000, intact.len() - 1] {
        let mut flipped = intact.clone();
        flipped[offset] ^= 1;
        assert!(!is_read(&flipped), "offset {offset}");
        assert!(!is_read(&intact[..offset]), "{offset} bytes");
        assert!(is_read(&intact));
    }
}

#[test]
fn a_transfer_resumes_only_with_the_same_file() {
    let (_temp, mut files) = files();
    let mut next_after = |byte: u8, offset: usize| {
        let mut writer = FileWriter::new(Vec::new(), GROUP, &meta(9)).unwrap();
        writer.piece(&[byte; 900]).unwrap();
        let file = writer.finish().unwrap();
        let (file_bytes, data) = (file.len() as u64, file[offset..][..200].to_vec().into());
        let (term, snapshot, offset) = (Term(1), meta(9), offset as u64);
        let piece = Piece { group: GROUP, term, snapshot, file_bytes, offset, data };
        files.keep_next(NodeId(2), piece).unwrap().0
    };
    assert_eq!([next_after(1, 0), next_after(1, 200), next_after(1, 0)], [200, 400, 400]);
    assert_eq!(next_after(2, 0), 200);
}

#[test]
fn local_jobs_pass_the_chunks_of_peers_unless_they_delete_files() {
    let (sender, mut receiver) = queue::new();
    let jobs = "kkkaafkk".chars().map(|letter| match letter {
        'k' => keep(2, 1, 0),
        'a' => SnapshotJob::Abort,
        _ => SnapshotJob::Forget { group: GROUP },
    });
    jobs.for_each(|job| assert!(sender.send(job)));
    let jobs = std::iter::from_fn(|| receiver.next(Some(Duration::ZERO))?);
    let letters = String::from_iter(jobs.flat_map(|task| match task {
        Task::Job(job) => format!("{job:?}").chars().next(),
        Task::DroppedChunk { .. } => Some('D'),
    }));
    assert_eq!(letters, "AKAKKFKK");
}

#[test]
fn two_shards_of_a_peer_do_not_discard_each_others_files() {
    let (_temp, mut files) = files();
    files.view.note_shards(NodeId(2), 2);
    (1..=3).for_each(|group| drop(files.work(keep(2, group, 0))));
    assert_eq!(Vec::from_iter(files.receiving.keys().map(|group| group.0)), [2, 3]);
}

#[test]
fn a_refused_sender_leaves_the_partial_file_of_another() {
    let (_temp, mut files) = files();
    files.work(keep(2, 1, 0));
    files.bytes_max = 1;
    assert!(matches!(files.work(keep(3, 1, 0))[..], [SnapshotEvent::Kept { next: None, .. }]));
    let events = files.work(keep(2, 1, 50));
    assert!(matches!(events[..], [SnapshotEvent::Kept { next: Some(100), .. }]), "{events:?}");
}
