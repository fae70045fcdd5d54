//! Snapshot transfers in simulated time: where they resume, and when they wait or are abandoned.

use std::sync::{Arc, mpsc};

use raft_core::ConfState;
use wal::snapshot::FileWriter;

use super::*;
use crate::api::view::NodeView;
use crate::io::snapshot::dir::SnapshotDir;
use crate::io::snapshot::worker::Worker;
use crate::shard::{NO_TERM, SnapshotEvent};

const TO: NodeId = NodeId(2);
const GROUP: GroupId = GroupId(1);

fn install(index: u64) -> InstallSnapshot {
    let last = LogId::new(Term(1), Index(index));
    let conf = ConfState::of_voters([NodeId(1), TO]);
    InstallSnapshot { term: Term(1), snapshot: Box::new(SnapshotMeta { last, conf }) }
}

fn read_offset(actions: &[Action]) -> Option<u64> {
    actions.iter().find_map(|action| match action {
        Action::Job(SnapshotJob::Read { offset, .. }) => Some(*offset),
        _ => None,
    })
}

fn answer(index: u64, next: Option<u64>) -> Answer {
    Answer { group: GROUP, last: LogId::new(Term(1), Index(index)), next }
}

#[test]
fn it_goes_on_where_the_follower_says_and_no_faster_than_it_may() {
    let mut transfers = Transfers::new(100);
    let now = Instant::now();
    transfers.begin(TO, GROUP, &install(9), now);
    transfers.advance_to(now);
    assert_eq!(read_offset(&transfers.take_actions()), Some(0));
    transfers.read(TO, (GROUP, Index(9)), 1000, 0, Some(Bytes::from(vec![0; 50])), now);
    assert!(matches!(&transfers.take_actions()[..], [Action::Send(TO, Bulk::Piece(_))]));
    transfers.answered(TO, &answer(9, Some(300)), now);
    transfers.advance_to(now + Duration::from_millis(499));
    assert_eq!(read_offset(&transfers.take_actions()), None, "50 bytes take half a second");
    assert_eq!(transfers.next_deadline(), Some(now + Duration::from_millis(500)));
    transfers.advance_to(now + Duration::from_millis(500));
    assert_eq!(read_offset(&transfers.take_actions()), Some(300));
    transfers.read(TO, (GROUP, Index(9)), 1000, 300, Some(Bytes::new()), now);
    transfers.answered(TO, &answer(9, Some(1000)), now);
    assert_eq!(transfers.next_deadline(), None, "it is over");
}

#[test]
fn who_waits_in_line_gets_the_newest_one() {
    let (mut transfers, now) = (Transfers::new(1 << 30), Instant::now());
    transfers.begin(TO, GROUP, &install(9), now);
    transfers.begin(TO, GroupId(2), &install(5), now);
    transfers.advance_to(now);
    transfers.take_actions();
    // The first is being read already.
    for group in [GROUP, GroupId(2)] {
        transfers.renew(group, &install(20).snapshot);
    }
    transfers.read(TO, (GROUP, Index(9)), 5, 0, Some(Bytes::from_static(b"12345")), now);
    transfers.answered(TO, &answer(9, Some(5)), now);
    transfers.take_actions();
    transfers.advance_to(transfers.next_deadline().unwrap());
    let actions = transfers.take_actions();
    let [Action::Job(SnapshotJob::Read { group, index, .. })] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!((*group, *index), (GroupId(2), Index(20)));
}

#[test]
fn whoever_does_not_answer_is_given_up() {
    let mut transfers = Transfers::new(1 << 30);
    let now = Instant::now();
    transfers.begin(TO, GROUP, &install(9), now);
    transfers.begin(TO, GroupId(2), &install(5), now);
    transfers.advance_to(now);
    transfers.read(TO, (GROUP, Index(9)), 10, 0, Some(Bytes::from_static(b"12345")), now);
    transfers.take_actions();
    transfers.answered(TO, &answer(8, Some(5)), now);
    assert!(transfers.take_actions().is_empty(), "an answer to something else");
    transfers.advance_to(now + ANSWER_WAIT);
    let actions = transfers.take_actions();
    assert!(
        matches!(&actions[..], [Action::Report(GROUP, TO, SnapshotStatus::Failed)]),
        "{actions:?}"
    );
    transfers.advance_to(now + ANSWER_WAIT);
    assert_eq!(read_offset(&transfers.take_actions()), Some(0), "the next in line");
    transfers.lost(TO);
    assert!(matches!(
        &transfers.take_actions()[..],
        [Action::Report(GroupId(2), TO, SnapshotStatus::Failed)]
    ));
}

/// A transfer of 10 bytes that has arrived whole.
fn delivered(transfers: &mut Transfers, now: Instant) {
    transfers.begin(TO, GROUP, &install(9), now);
    transfers.advance_to(now);
    transfers.read(TO, (GROUP, Index(9)), 10, 0, Some(Bytes::from(vec![0; 10])), now);
    transfers.answered(TO, &answer(9, Some(10)), now);
    transfers.take_actions();
}

fn told(transfers: &mut Transfers) -> Vec<SnapshotStatus> {
    let tell = |action| match action {
        Action::Report(GROUP, TO, status) => Some(status),
        _ => None,
    };
    transfers.take_actions().into_iter().filter_map(tell).collect()
}

#[test]
fn who_restores_for_long_is_waited_for() {
    let (mut transfers, now) = (Transfers::new(1 << 30), Instant::now());
    delivered(&mut transfers, now);
    for minute in 1..10 {
        let later = now + Duration::from_secs(60 * minute);
        transfers.answered(TO, &answer(9, Some(10)), later);
        assert_eq!(told(&mut transfers), [SnapshotStatus::Moving]);
    }
    // Replies about another snapshot, or from a node that was sent nothing, have no effect.
    transfers.answered(TO, &answer(8, Some(10)), now);
    transfers.answered(NodeId(3), &answer(9, Some(10)), now);
    transfers.lost(TO);
    transfers.answered(TO, &answer(9, Some(10)), now);
    assert_eq!(told(&mut transfers), []);
}

#[test]
fn what_is_refused_is_not_sent_again_at_once() {
    let (mut transfers, mut now) = (Transfers::new(u64::MAX), Instant::now());
    let mut wait = RETRY_FIRST;
    for _ in 0..12 {
        delivered(&mut transfers, now);
        transfers.answered(TO, &answer(9, None), now);
        assert_eq!(told(&mut transfers), [SnapshotStatus::Failed]);
        // The core asks for it again and again.
        for early in [Duration::ZERO, wait - Duration::from_millis(1)] {
            transfers.begin(TO, GROUP, &install(9), now + early);
            transfers.advance_to(now + early);
            assert_eq!(told(&mut transfers), [SnapshotStatus::Failed]);
        }
        // Others do not wait for it.
        transfers.begin(TO, GroupId(2), &install(5), now);
        transfers.advance_to(now);
        assert_eq!(read_offset(&transfers.take_actions()), Some(0));
        transfers.pop_first(TO);
        now += wait;
        wait = (2 * wait).min(RETRY_MAX);
    }
    assert_eq!(wait, RETRY_MAX);
    // The peer may be able to accept the snapshot after a restart.
    delivered(&mut transfers, now);
    transfers.answered(TO, &answer(9, None), now);
    transfers.lost(TO);
    transfers.begin(TO, GROUP, &install(9), now);
    transfers.advance_to(now);
    assert_eq!(read_offset(&transfers.take_actions()), Some(0));
}

#[test]
fn what_cannot_be_read_here_is_not_read_over_and_over() {
    let (mut transfers, now) = (Transfers::new(1 << 30), Instant::now());
    transfers.begin(TO, GROUP, &install(9), now);
    transfers.advance_to(now);
    transfers.read(TO, (GROUP, Index(9)), 0, 0, None, now);
    transfers.begin(TO, GROUP, &install(9), now);
    transfers.advance_to(now);
    let actions = transfers.take_actions();
    let reads = |action: &&Action| matches!(action, Action::Job(_));
    assert_eq!(actions.iter().filter(reads).count(), 1, "{actions:?}");
}

#[test]
fn also_the_first_piece_waits_for_its_time() {
    let (mut transfers, now) = (Transfers::new(10), Instant::now());
    delivered(&mut transfers, now);
    transfers.begin(TO, GroupId(2), &install(5), now);
    transfers.advance_to(now);
    assert_eq!(read_offset(&transfers.take_actions()), None);
    assert_eq!(transfers.next_deadline(), Some(now + Duration::from_secs(1)));
}

const LARGE_FILE_BYTES: u64 = 1 << 30;

/// Completes reads until no window has room. Returns each sent chunk's receiver and its reply.
fn send_all(transfers: &mut Transfers, now: Instant) -> Vec<(NodeId, Answer)> {
    let (data, mut sent) = (Bytes::from(vec![0; CHUNK_BYTES]), Vec::new());
    loop {
        transfers.advance_to(now);
        let actions = transfers.take_actions();
        if actions.is_empty() {
            return sent;
        }
        for action in actions {
            match action {
                Action::Job(SnapshotJob::Read { to, group, index, offset }) => {
                    transfers.read(
                        to,
                        (group, index),
                        LARGE_FILE_BYTES,
                        offset,
                        Some(data.clone()),
                        now,
                    );
                }
                Action::Send(to, Bulk::Piece(Piece { group, offset, .. })) => {
                    sent.push((
                        to,
                        Answer { group, ..answer(9, Some(offset + CHUNK_BYTES as u64)) },
                    ));
                }
                _ => {}
            }
        }
    }
}

/// Runs round trips of 10 ms, and returns the bytes that were sent in each.
fn round_trips(transfers: &mut Transfers, now: &mut Instant, count: usize) -> Vec<u64> {
    let round_trip = |_| {
        let sent = send_all(transfers, *now);
        *now += Duration::from_millis(10);
        sent.iter().for_each(|(from, answer)| transfers.answered(*from, answer, *now));
        (sent.len() * CHUNK_BYTES) as u64
    };
    (0..count).map(round_trip).collect()
}

#[test]
fn the_configured_rate_is_the_only_cap() {
    for mib in [16, 256] {
        let (mut transfers, mut now) = (Transfers::new(mib << 20), Instant::now());
        transfers.begin(TO, GROUP, &install(9), now);
        let bytes: u64 = round_trips(&mut transfers, &mut now, 100).iter().sum();
        assert!((bytes >> 20).abs_diff(mib) <= mib / 10, "{bytes} bytes in a second");
        assert_eq!(transfers.table.list()[0].bytes, bytes);
    }
}

#[test]
fn a_thousand_groups_and_receivers_that_hang_stay_within_the_budget() {
    let (mut transfers, mut now) = (Transfers::new(u64::MAX), Instant::now());
    for group in 1..=1000 {
        transfers.begin(NodeId(2 + group % 8), GroupId(group), &install(9), now);
    }
    assert_eq!(round_trips(&mut transfers, &mut now, 12).into_iter().max(), Some(SHARD_BYTES_MAX));
    assert_eq!((send_all(&mut transfers, now).len() * CHUNK_BYTES) as u64, SHARD_BYTES_MAX);
    assert_eq!(send_all(&mut transfers, now + ANSWER_WAIT / 2), []);
    assert_eq!(send_all(&mut transfers, now + ANSWER_WAIT).len(), 8, "one chunk per peer");
}

/// Completes the reads that are due from valid files of four chunks. Returns the sent chunks.
fn send_from_files(transfers: &mut Transfers, now: Instant) -> Vec<Piece> {
    transfers.advance_to(now);
    for action in transfers.take_actions() {
        let Action::Job(SnapshotJob::Read { to, group, index, offset }) = action else { continue };
        let mut writer = FileWriter::new(Vec::new(), group, &install(index.0).snapshot).unwrap();
        writer.piece(&vec![7; 3 * CHUNK_BYTES]).unwrap();
        let file = writer.finish().unwrap();
        let data = file[offset as usize..].chunks(CHUNK_BYTES).next().map(Bytes::copy_from_slice);
        transfers.read(to, (group, index), file.len() as u64, offset, data, now);
    }
    let chunk = |action| match action {
        Action::Send(_, Bulk::Piece(piece)) => Some(piece),
        _ => None,
    };
    transfers.take_actions().into_iter().filter_map(chunk).collect()
}

/// An inactive replica has asked a candidate for a snapshot, and later the leader.
#[test]
fn two_senders_of_one_group_deliver_it_and_the_snapshots_behind_it() {
    let (temp, (sink, events)) = (tempfile::tempdir().unwrap(), mpsc::channel());
    let dir = SnapshotDir::open(temp.path().to_owned()).unwrap();
    let view = Arc::new(NodeView::new(TO, 1, Vec::new(), Vec::new(), 1, None));
    let report = move |event| sink.send(event).err().map(|unsent| unsent.0);
    let receiver = Worker::start("snap".into(), dir, 1 << 20, view, report).unwrap();
    let mut senders = [(3, NO_TERM, 8), (1, Term(1), 9)].map(|(node, term, index)| {
        // At one chunk per second, the two senders alternate.
        let (mut transfers, now) = (Transfers::new(CHUNK_BYTES as u64), Instant::now());
        for group in [GROUP, GroupId(10 + node)] {
            transfers.begin(TO, group, &InstallSnapshot { term, ..install(index) }, now);
        }
        (NodeId(node), transfers)
    });
    let (mut now, mut arrived) = (Instant::now(), Vec::new());
    for _ in 0..30 {
        now += Duration::from_secs(1);
        for (from, transfers) in &mut senders {
            for piece in send_from_files(transfers, now) {
                assert!(receiver.send(SnapshotJob::Keep { from: *from, piece }));
                loop {
                    match *events.recv_timeout(test_support::wait::TIMEOUT).unwrap() {
                        SnapshotEvent::Arrived(file) => arrived.push(file.group.0),
                        SnapshotEvent::Kept { group, last, next, .. } => {
                            break transfers.answered(TO, &Answer { group, last, next }, now);
                        }
                        event => panic!("{event:?}"),
                    }
                }
            }
        }
    }
    arrived.sort_unstable();
    assert_eq!(arrived, [1, 11, 13]);
}

#[test]
fn a_transfer_whose_part_was_discarded_fails_and_backs_off() {
    let (mut transfers, mut now) = (Transfers::new(u64::MAX), Instant::now());
    transfers.begin(TO, GROUP, &install(9), now);
    round_trips(&mut transfers, &mut now, 2);
    send_all(&mut transfers, now);
    transfers.answered(TO, &answer(9, Some(0)), now);
    assert_eq!(told(&mut transfers), [SnapshotStatus::Failed]);
    for (at, chunks) in [(now, 0), (now + RETRY_FIRST, 1)] {
        transfers.begin(TO, GROUP, &install(9), at);
        assert_eq!(send_all(&mut transfers, at).len(), chunks);
    }
}
