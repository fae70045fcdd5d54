//! Connections that share one link with an unlimited buffer, in simulated time.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use raft_core::{AppendEntries, Entry, GroupId, Index, LogId, Message, Term, TimeoutNow};

use super::queue::FrameQueue;
use super::wire::{seal_acknowledgement, seal_fragment, seal_probe};
use super::{ChunkWindow, Class, Scheduler};
use crate::codec::encoded_bytes;
use crate::frame::{self, FRAME_HEADER_BYTES, FrameKind};
use crate::{Bulk, Inbox, NOTE_BYTES_MAX, OutboxLimits};

const MS: Duration = Duration::from_millis(1);
/// 100 Mbit/s.
const BYTES_PER_MS: usize = 12_500;
const CLASSES: [Class; 4] =
    [Class::Entries, Class::Requests, Class::LargeReplies, Class::Snapshots];

struct End {
    scheduler: Scheduler,
    inbox: Inbox,
}

/// Side 0 of each connection sends over the link, and side 1 receives.
struct Link {
    now: Duration,
    rtt: Duration,
    connections: Vec<[End; 2]>,
    /// For each side: the time of arrival, the connection and the bytes that it has sent.
    packets: [VecDeque<(Duration, usize, Vec<u8>)>; 2],
    free_at: [Duration; 2],
    notes: Vec<Bytes>,
    /// The longest time that a Raft message has taken, in milliseconds.
    delay_max: u64,
}

impl Link {
    fn new(connections: usize, rtt: Duration) -> Self {
        let end = |_| {
            let mut scheduler = Scheduler::new(OutboxLimits::default());
            scheduler.measure_path(Duration::ZERO);
            End { scheduler, inbox: Inbox::new() }
        };
        let connections = (0..connections).map(|_| std::array::from_fn(end)).collect();
        let (now, packets, free_at, notes, delay_max) = Default::default();
        let mut link = Self { now, rtt, connections, packets, free_at, notes, delay_max };
        (0..200).for_each(|_| link.step());
        link
    }

    fn step(&mut self) {
        let now = self.now;
        for side in 0..2 {
            for (number, ends) in self.connections.iter_mut().enumerate() {
                let (scheduler, mut out) = (&mut ends[side].scheduler, Vec::new());
                if scheduler.has_output() {
                    scheduler.flush(|| now, &mut out);
                }
                for packet in out.chunks(BYTES_PER_MS) {
                    let time = MS * packet.len() as u32 / BYTES_PER_MS as u32;
                    self.free_at[side] = self.free_at[side].max(now) + time;
                    let arrival = self.free_at[side] + self.rtt / 2;
                    self.packets[side].push_back((arrival, number, packet.to_vec()));
                }
            }
            while self.packets[side].front().is_some_and(|(arrival, ..)| *arrival <= now) {
                let (_, number, packet) = self.packets[side].pop_front().unwrap();
                let End { scheduler, inbox } = &mut self.connections[number][1 - side];
                inbox.feed(&packet);
                while let Some((GroupId(sent_at), _)) = inbox.next().unwrap() {
                    self.delay_max = self.delay_max.max(now.as_millis() as u64 - sent_at);
                }
                while let Some(Bulk::Note(note)) = inbox.take_bulk() {
                    self.notes.push(note);
                }
                scheduler.receive(inbox, || now);
            }
        }
        self.now += MS;
    }

    /// Offers twice the link's rate in each class. Returns the percentage of the link that was
    /// used, and the longest delay of a Raft message.
    fn saturate(&mut self, classes: &[Class], millis: usize) -> (usize, u64) {
        let mut frame = Vec::new();
        Bulk::Note(vec![0; 100_000].into()).seal_into(&mut frame);
        let (mut received, interval) = (0, 4 * self.connections.len());
        self.delay_max = 0;
        for millis in 0..millis {
            let due = self.connections.iter_mut().filter(|_| millis % interval == 0);
            for [End { scheduler, .. }, _] in due {
                for class in classes {
                    if scheduler.queued_bytes(*class) < 1 << 20 {
                        scheduler.queue(*class).extend_from_slice(&frame);
                    }
                }
                let message = Message::TimeoutNow(TimeoutNow { term: Term(1) });
                assert!(scheduler.push(GroupId(self.now.as_millis() as u64), &message));
            }
            self.step();
            received += self.notes.drain(..).map(|note| note.len()).sum::<usize>();
        }
        (100 * received / (millis * BYTES_PER_MS), self.delay_max)
    }
}

#[test]
fn bulk_fills_the_link_and_barely_delays_raft() {
    for (connections, rtt) in [(1, 1), (1, 10), (1, 50), (4, 10), (8, 1), (8, 50)] {
        let mut link = Link::new(connections, rtt * MS);
        let (_, at_start) = link.saturate(&[Class::Snapshots], 2000);
        let (used, delay) = link.saturate(&[Class::Snapshots], 3000);
        let is_good = used >= 90 && at_start < 300 && delay < u64::from(rtt) + 60;
        assert!(is_good, "{connections} at {rtt} ms: {used}%, {at_start} ms, then {delay} ms");
    }
}

#[test]
fn the_queue_of_all_classes_stays_bounded() {
    let (used, delay) = Link::new(8, 10 * MS).saturate(&CLASSES, 20_000);
    assert!(used >= 90 && delay < 500, "{used}%, {delay} ms");
}

#[test]
fn the_rate_recovers_after_the_path_has_become_longer() {
    let mut link = Link::new(1, MS);
    link.rtt = 50 * MS;
    link.saturate(&[Class::Snapshots], 3000);
    let (used, _) = link.saturate(&[Class::Snapshots], 2000);
    assert!(used >= 90, "{used}%");
}

fn append_of(bytes: usize) -> Message {
    let entries = vec![Entry::command(LogId::new(Term(1), Index(1)), vec![0; bytes].into())].into();
    let (term, prev, commit) = (Term(1), LogId::default(), Index(0));
    Message::AppendEntries(AppendEntries { term, prev, commit, entries })
}

#[test]
fn a_flood_of_urgent_messages_takes_as_many_bytes_of_entries_along() {
    let mut scheduler = Scheduler::new(OutboxLimits::default());
    scheduler.measure_path(Duration::ZERO);
    (0..20_000).for_each(|group| assert!(scheduler.push(GroupId(group), &append_of(100))));
    // This fills the window, and no acknowledgement follows.
    scheduler.flush(|| MS, &mut Vec::new());
    let mut flush_with = |urgent: u64| {
        let (before, mut out) = (scheduler.queued_bytes(Class::Entries), Vec::new());
        let message = Message::TimeoutNow(TimeoutNow { term: Term(1) });
        (0..urgent).for_each(|group| assert!(scheduler.push(GroupId(group), &message)));
        scheduler.flush(|| MS, &mut out);
        100 * (before - scheduler.queued_bytes(Class::Entries)) / out.len()
    };
    assert_eq!(flush_with(100), 0);
    let percent = flush_with(25_000);
    assert!((40..=55).contains(&percent), "entries have {percent}% of the bytes");
    // The bytes in flight stay bounded on a link that delivers nothing.
    assert!((0..20).any(|_| flush_with(25_000) == 0));
    assert!(scheduler.queued_bytes(Class::Entries) > 1 << 20);
}

#[test]
fn waiting_raft_messages_share_one_budget() {
    let mut scheduler = Scheduler::new(OutboxLimits { bytes_max: 1_000_000, reserve_bytes: 1000 });
    scheduler.measure_path(Duration::ZERO);
    let (append, mut out, mut accepted) = (append_of(10_000), Vec::new(), 0);
    for group in 0..300 {
        accepted += usize::from(scheduler.push(GroupId(group), &append));
        scheduler.flush(|| MS, &mut out);
    }
    let waiting = accepted * encoded_bytes(&append) - out.len();
    assert!((990_000..1_011_000).contains(&waiting), "{waiting} bytes");
    let urgent = Message::TimeoutNow(TimeoutNow { term: Term(1) });
    let accepted = (0..1000).filter(|_| scheduler.push(GroupId(0), &urgent)).count();
    assert!((900..1100).contains(&(accepted * encoded_bytes(&urgent))), "{accepted} messages");
}

#[test]
fn a_backlog_of_small_messages_leaves_in_order_without_fragments() {
    let mut link = Link::new(1, MS);
    let [sender, receiver] = &mut link.connections[0];
    let (append, mut groups) = (append_of(128), (0..15_000).map(GroupId));
    let (mut received, mut unfragmented) = (Vec::new(), 0);
    for round in 0..20 {
        for group in groups.by_ref().take(5000) {
            assert!(sender.scheduler.push(group, &append));
        }
        let (mut out, mut acknowledgements) = (Vec::new(), Vec::new());
        sender.scheduler.flush(|| link.now, &mut out);
        if round == 0 {
            // The initial window, and at most about one quantum more.
            assert!((256 << 10..324 << 10).contains(&out.len()), "{} bytes", out.len());
        }
        let mut frames = BytesMut::from(&out[..]);
        while let Some((header, _)) = frame::take(&mut frames).unwrap() {
            if header.kind == FrameKind::Messages {
                unfragmented += header.records;
            }
        }
        link.now += MS;
        receiver.inbox.feed(&out);
        receiver.inbox.decode(usize::MAX, |GroupId(group), _| received.push(group)).unwrap();
        receiver.scheduler.receive(&mut receiver.inbox, || link.now);
        receiver.scheduler.flush(|| link.now, &mut acknowledgements);
        sender.inbox.feed(&acknowledgements);
        assert!(sender.inbox.next().unwrap().is_none());
        sender.scheduler.receive(&mut sender.inbox, || link.now);
    }
    assert!(received.into_iter().eq(0..15_000));
    assert_eq!(unfragmented, 15_000);
}

#[test]
fn a_partly_sent_queue_accepts_a_buffer_without_a_copy() {
    let (mut queue, mut frame, mut out) = (FrameQueue::default(), Vec::new(), Vec::new());
    Bulk::Note(Bytes::new()).seal_into(&mut frame);
    let bytes = frame.len();
    *queue.tail() = frame.repeat(3);
    assert_eq!(queue.take(0, (bytes, bytes), &mut out), bytes);
    // An outbox swaps its buffer only with an empty one.
    assert!(queue.tail().is_empty());
    *queue.tail() = frame.repeat(2);
    assert_eq!(queue.take(0, (usize::MAX, bytes), &mut out), 4 * bytes);
    assert_eq!((queue.len(), queue.sent(), out), (0, 5 * bytes as u64, frame.repeat(5)));
}

#[test]
fn little_output_is_not_copied_and_reads_no_clock() {
    let mut link = Link::new(1, MS);
    let scheduler = &mut link.connections[0][0].scheduler;
    for class in [Class::Entries, Class::Requests] {
        Bulk::Note(Bytes::new()).seal_into(scheduler.queue(class));
        let (buffer, mut out) = (scheduler.queue(class).as_ptr(), Vec::new());
        scheduler.flush(|| panic!("the clock was read"), &mut out);
        assert!(out.as_ptr() == buffer && scheduler.is_empty());
    }
}

#[test]
fn an_append_is_repeated_only_after_its_copy_has_left() {
    let append = append_of(100_000);
    let mut link = Link::new(1, 10 * MS);
    for _ in 0..2 {
        link.saturate(&[Class::Snapshots], 200);
        let (scheduler, mut out) = (&mut link.connections[0][0].scheduler, Vec::new());
        (0..5).for_each(|_| assert!(scheduler.push(GroupId(0), &append)));
        scheduler.flush(|| link.now, &mut out);
        assert!((100_000..200_000).contains(&(out.len() + scheduler.queued_bytes(Class::Entries))));
        link.packets[0].push_back((link.now, 0, out));
    }
}

#[test]
fn the_bytes_of_flow_control_frames_do_not_change() {
    let [mut fragment, mut probe, mut acknowledgement] = Default::default();
    seal_fragment(3, &7_u64.to_le_bytes(), &mut fragment);
    seal_probe(1, 8, &mut probe);
    seal_acknowledgement(0, 9, &mut acknowledgement);
    for (frame, words) in [(fragment, [4, 3, 7]), (probe, [5, 1, 8]), (acknowledgement, [6, 0, 9])]
    {
        assert_eq!(&frame[FRAME_HEADER_BYTES..], words.map(u64::to_le_bytes).as_flattened());
    }
}

#[test]
fn malformed_fragments_and_probes_are_errors() {
    let (mut note, mut probe, mut frames) = (Vec::new(), Vec::new(), vec![Vec::new(); 5]);
    Bulk::Note(Bytes::new()).seal_into(&mut note);
    seal_probe(0, 0, &mut probe);
    seal_fragment(4, &note, &mut frames[0]);
    seal_fragment(0, &note.repeat(2), &mut frames[1]);
    seal_fragment(0, &note[1..], &mut frames[2]);
    seal_fragment(0, &probe, &mut frames[3]);
    seal_probe(2, 0, &mut frames[4]);
    for frame in frames {
        let mut inbox = Inbox::new();
        inbox.feed(&frame);
        assert!(inbox.next().is_err(), "{frame:?}");
    }
}

const CHUNK: u64 = 64 << 10;

/// Returns the numbers of the chunks that fill the window.
fn take_all(window: &mut ChunkWindow) -> Vec<u64> {
    let next = || window.has_room(1 << 40).then(|| window.take(MS) / CHUNK);
    Vec::from_iter(std::iter::from_fn(next))
}

#[test]
fn a_dropped_chunk_and_those_behind_it_are_repeated_once() {
    let mut window = ChunkWindow::new(CHUNK as usize);
    assert_eq!(take_all(&mut window), [0]);
    assert!(!window.acknowledge(0, MS));
    assert_eq!(take_all(&mut window), [0]);
    assert!(window.acknowledge(10 * CHUNK, MS));
    assert_eq!(take_all(&mut window), [10, 11, 12, 13]);
    for repeated in [&[10, 11, 12, 13][..], &[], &[], &[]] {
        assert!(!window.acknowledge(10 * CHUNK, MS));
        assert_eq!(take_all(&mut window), repeated);
    }
    // If the repetition was needless, its replies must not cause another.
    assert!(window.acknowledge(14 * CHUNK, 2 * MS) && !take_all(&mut window).is_empty());
    assert!(!window.acknowledge(14 * CHUNK, 2 * MS) && take_all(&mut window).is_empty());
}

#[test]
fn chunks_resume_where_the_receiver_says_and_stop_while_it_is_silent() {
    let mut window = ChunkWindow::new(CHUNK as usize);
    assert_eq!(take_all(&mut window), [0]);
    assert!(window.acknowledge(10 * CHUNK, MS));
    assert_eq!(take_all(&mut window), [10, 11, 12, 13]);
    assert!(take_all(&mut window).is_empty());
    for _ in 0..20 {
        assert!(window.acknowledge(window.in_flight().end, 2 * MS));
        take_all(&mut window);
    }
    assert_eq!(window.in_flight().count(), ChunkWindow::BYTES_MAX);
    assert!(!window.acknowledge(0, MS));
    assert_eq!(take_all(&mut window), [0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn every_frame_arrives_once_and_in_the_order_of_its_class(
        frames in proptest::collection::vec(
            (
                0..4_u8,
                prop_oneof![2..100_usize, 2..NOTE_BYTES_MAX],
                prop_oneof![9 => 0..3, 1 => 0..1500],
            ),
            1..60,
        ),
        rtt in 0..300_u32,
    ) {
        let (mut link, mut sent) = (Link::new(1, MS), Vec::new());
        link.rtt = rtt * MS;
        for (class, bytes, pause) in frames {
            let note = Bytes::from([class, sent.len() as u8].repeat(bytes / 2));
            let queue = link.connections[0][0].scheduler.queue(CLASSES[usize::from(class)]);
            Bulk::Note(note.clone()).seal_into(queue);
            sent.push(note);
            (0..pause).for_each(|_| link.step());
        }
        while link.notes.len() < sent.len() && link.now < 600_000 * MS {
            link.step();
        }
        sent.sort_by_key(|note| note[0]);
        link.notes.sort_by_key(|note| note[0]);
        prop_assert!(link.notes == sent && link.connections[0][0].scheduler.is_empty());
    }
}
