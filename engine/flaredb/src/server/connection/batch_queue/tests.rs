use engine::{Index, LogId, Term};

use super::*;
use crate::kv::Write;

const QUEUE: QueueId = QueueId { replica_sets: 1, has_scripts: false, declared_slot: None };
const OTHER_QUEUE: QueueId = QueueId { replica_sets: 2, ..QUEUE };

type Queues = BatchQueues<&'static str>;

/// Queues a run of one command with `keys` keys, and returns the connection's waker.
fn join(queues: &mut Queues, connection: u64, id: QueueId, keys: usize) -> ConnectionWaker {
    let op = Op::Write(Write::Add { key: b"k", delta: connection as i64 }.encode(0));
    let (shape, waker) = (Shape::of(&op, keys).unwrap(), ConnectionWaker::default());
    queues.join(connection, waker.clone(), id, Run { ops: vec![op], slots: vec![0], shape });
    waker
}

/// The number of requests in the batch that the connection starts.
fn start(queues: &mut Queues, connection: u64, now: u64) -> Option<usize> {
    match queues.poll(connection, now, true) {
        Turn::Start(run) => Some(run.ops.len()),
        _ => None,
    }
}

fn result(queues: &mut Queues, connection: u64) -> Settled {
    match queues.poll(connection, 0, true) {
        Turn::Done(settled) => settled,
        turn => panic!("connection {connection} has no result: {turn:?}"),
    }
}

fn replies(all: &[&'static str]) -> Settled {
    Settled::Replies(all.iter().map(|reply| Bytes::from(*reply)).collect())
}

/// Connection 2 carries a batch with connections 3 and 4. Also returns their wakers.
fn shared_batch() -> (Queues, [ConnectionWaker; 3]) {
    let mut queues = Queues::default();
    join(&mut queues, 1, QUEUE, 1);
    assert_eq!(start(&mut queues, 1, 0), Some(1));
    let wakers = [2, 3, 4].map(|connection| join(&mut queues, connection, QUEUE, 1));
    assert_eq!(start(&mut queues, 3, 1), None);
    assert_eq!(queues.finish(1, Settled::TooLarge, 1), (Settled::TooLarge, false));
    assert_eq!(wakers.each_ref().map(ConnectionWaker::take_wakeup), [true, false, false]);
    assert_eq!(start(&mut queues, 2, 1), Some(3));
    (queues, wakers)
}

fn assert_empty(queues: &Queues) {
    assert_eq!((queues.members.len(), queues.queues.len(), queues.batches.len()), (0, 0, 0));
}

#[test]
fn each_member_gets_its_own_replies_although_another_has_closed() {
    let (mut queues, wakers) = shared_batch();
    queues.leave(3, None);
    assert_eq!(queues.finish(2, replies(&["a", "b", "c"]), 2), (replies(&["a"]), true));
    assert!(wakers[2].take_wakeup());
    assert_eq!(result(&mut queues, 4), replies(&["c"]));
    assert_empty(&queues);
}

#[test]
fn only_an_unknown_outcome_is_shared() {
    let lost = Settled::Outcome(Err(RequestError::Uncertain { id: LogId::new(Term(1), Index(1)) }));
    let refused = Settled::Outcome(Err(RequestError::NoLeader));
    for (whole, each) in
        [(lost.clone(), lost), (refused, Settled::Excluded), (Settled::TooLarge, Settled::Excluded)]
    {
        let (mut queues, _) = shared_batch();
        assert_eq!(queues.finish(2, whole, 2).0, each);
        assert_eq!(result(&mut queues, 3), each);
    }
}

#[test]
fn one_member_adopts_the_job_of_a_closed_carrier() {
    let (mut queues, wakers) = shared_batch();
    queues.leave(2, Some("job"));
    assert!(wakers[1].take_wakeup() && wakers[2].take_wakeup());
    assert!(matches!(queues.poll(4, 2, true), Turn::Adopt("job")));
    assert!(matches!(queues.poll(3, 2, true), Turn::Wait));
    assert_eq!(queues.finish(4, replies(&["a", "b", "c"]), 2).0, replies(&["c"]));
    assert_eq!(result(&mut queues, 3), replies(&["b"]));
    assert_empty(&queues);
}

#[test]
fn a_queue_continues_when_all_members_of_its_batch_have_closed() {
    let (mut queues, _) = shared_batch();
    let waker = join(&mut queues, 5, QUEUE, 1);
    [(2, Some("job")), (3, None), (4, None)]
        .into_iter()
        .for_each(|(it, job)| queues.leave(it, job));
    assert!(waker.take_wakeup());
    assert_eq!(start(&mut queues, 5, 2), Some(1));
    queues.leave(5, Some("job"));
    assert_empty(&queues);
}

#[test]
fn a_batch_in_flight_delays_only_its_own_queue_and_not_for_long() {
    let (mut queues, _) = shared_batch();
    join(&mut queues, 5, OTHER_QUEUE, 1);
    assert_eq!(start(&mut queues, 5, 1), Some(1));
    join(&mut queues, 6, QUEUE, 1);
    assert_eq!(start(&mut queues, 6, DELAY_MAX), None);
    assert_eq!(start(&mut queues, 6, 1 + DELAY_MAX), Some(1));
}

#[test]
fn a_full_batch_starts_at_once() {
    let (mut queues, _) = shared_batch();
    let wakers = [5, 6, 7].map(|connection| join(&mut queues, connection, QUEUE, 1000));
    assert_eq!(start(&mut queues, 7, 1), Some(2));
    assert!(wakers[1].take_wakeup());
    assert_eq!(start(&mut queues, 6, 1), None);
}

#[test]
fn the_next_batch_waits_briefly_for_the_members_of_the_last() {
    for returning in [2, 3] {
        let (mut queues, _) = shared_batch();
        join(&mut queues, 5, QUEUE, 1);
        queues.finish(2, replies(&["a", "b", "c"]), 3001);
        [3, 4].into_iter().for_each(|connection| drop(result(&mut queues, connection)));
        (2..2 + returning).for_each(|connection| drop(join(&mut queues, connection, QUEUE, 1)));
        let started = start(&mut queues, 5, 4000);
        assert_eq!(started, (returning == 3).then_some(4));
        assert_eq!(started.or_else(|| start(&mut queues, 5, 4001)), Some(1 + returning as usize));
    }
}
