//! The requests with claims, whose bytes are a fixture of range format 3.

use super::*;
use crate::wire::{
    Action, CallerId, Check, Claim, Commit, Mode, Part, PinnedBatch, SnapshotId, item_digest,
    verdict_digest,
};

fn node(format: u8) -> History {
    History { store: store(Sums::<1>("")), format, index: 0, transcript: String::new() }
}

fn action(kind: StepKind, input: u8) -> Vec<Action> {
    vec![Action { position: 0, kind, input: copy([input]) }]
}

fn write(key: &str, added: u8) -> Claim {
    Claim { actions: action(StepKind::Command, added), ..Claim::new(copy(key), Mode::Exclusive) }
}

fn check(key: &str, sum: u8) -> Claim {
    let check = Check::Key(action(StepKind::Query, 0), verdict_digest(Ok(&[copy([sum])])));
    Claim { checks: vec![check], ..Claim::new(copy(key), Mode::Shared) }
}

fn part(serial: u64, claims: Vec<Claim>, commit: Option<Commit>) -> Request {
    Request::Part(Part { attempt: attempt(serial), commit_key: copy("b"), claims, commit })
}

pub(super) fn ask(node: &mut History, query: Query, request: impl Into<Request>) -> Response {
    let (query, mut reply) = (Class::INTERNAL.frame(&(query, request.into())), Vec::new());
    node.open(LEFT).read(&query, &mut reply).unwrap();
    node.note("query", &query);
    node.note("reply", &reply);
    only_response(&reply)
}

/// Asserts that a response matches a pattern.
macro_rules! assert_matches {
    ($response:expr, $($pattern:tt)+) => {
        let response = $response;
        assert!(matches!(&response, $($pattern)+), "{response:?}");
    };
}
pub(super) use assert_matches;

#[test]
fn claims_and_pauses_are_stable() {
    let (node, b) = (&mut node(3), copy("b"));
    let id = CallerId { request: RequestId::new(98, 5), keys: 0 };
    node.call(LEFT, Request::Run(add(1, "p", 4)));
    let scan = Check::Scan(copy([0]), item_digest(b"p", &[4]));
    let span = Claim { checks: vec![scan], ..Claim::new(copy("n"), Mode::Span(Some(copy("q")))) };
    assert_matches!(node.call(LEFT, part(2, vec![check("p", 3)], None)), Response::Stale(_));
    let claims = vec![check("c", 0), write("d", 1), span];
    assert_matches!(node.call(LEFT, part(2, claims, None)), Response::Claimed { count: 3, .. });
    let phantom = vec![check("c", 0), write("o", 1)];
    assert_matches!(node.call(LEFT, part(3, phantom, None)), Response::Claimed { count: 1, .. });
    let bind = request::Bind { key: copy("z"), id, commit_key: b.clone() };
    assert_matches!(node.call(LEFT, bind), Response::CommitsAt(_));
    node.call(LEFT, request::Heartbeat { key: b.clone(), attempt: attempt(3) });
    let challenge = request::Challenge { key: b.clone(), attempt: attempt(3), seen_ms: 0 };
    assert_matches!(node.call(LEFT, challenge), Response::Alive(100));
    let receipt = Some((id, Some(Ok(vec![None, Some(copy([1]))]))));
    let commit = Commit { holds_locks: true, is_recorded: true, receipt };
    assert_matches!(
        node.call(LEFT, part(2, vec![write("b", 2)], Some(commit))),
        Response::Finished(Ok(_))
    );

    let is_held = request::IsHeld { key: copy("o"), attempt: attempt(2) };
    assert_matches!(ask(node, Query::Batch, is_held), Response::IsHeld(true));
    let read = request::Read { claims: vec![check("b", 2)], since: None };
    assert_matches!(ask(node, Query::Batch, read), Response::Read { .. });
    let read_d = || {
        let claim = Claim { actions: action(StepKind::Query, 0), ..check("d", 0) };
        Request::Run(Run::alone(attempt(5), claim.steps().collect()))
    };
    let unlocked = ask(node, Query::Batch, Request::Unlocked(Box::new(read_d())));
    assert_matches!(unlocked, Response::Finished(Ok(replies)) if replies[0] == [0][..]);

    let pause = request::Pause { key: b.clone(), attempt: attempt(4) };
    assert_matches!(node.call(LEFT, pause), Response::HasPaused(..));
    let keys = || vec![copy("c"), copy("d")];
    let unlock = || request::Unlock { keys: keys(), attempt: attempt(2), has_committed: true };
    assert_matches!(node.call(LEFT, unlock()), Response::Paused(_));
    node.open(LEFT).snapshot().unwrap().for_each(|chunk| node.note("chunk", &chunk.unwrap()));
    let pin = request::Pin { key: b, end: None, attempt: attempt(4), life_ms: 500 };
    assert_matches!(node.call(LEFT, pin), Response::Pinned(holders) if holders.len() == 1);
    assert_matches!(node.call(LEFT, unlock()), Response::Cleaned(2));
    let spans = request::UnlockSpans { range: KeyRange::all(), attempt: attempt(2) };
    assert_matches!(node.call(LEFT, spans), Response::Cleaned(1));
    let (snapshot, committed) = (SnapshotId(attempt(4)), vec![attempt(2)]);
    let pinned = ask(
        node,
        Query::Pinned(PinnedBatch { snapshot, range: LEFT, committed, time_ms: 9 }),
        read_d(),
    );
    assert_matches!(pinned, Response::Finished(Ok(replies)) if replies[0] == [1][..]);
    node.note("query", &Query::KeepPins(snapshot).encode());
    node.note("query", &Query::Unpin(snapshot).encode());
    let transcript = &node.transcript;
    assert!(transcript == include_str!("../claims.txt"), "the bytes are now:\n{transcript}");
}

#[test]
fn the_locks_and_receipts_of_format_1_keep_their_meaning() {
    let (node, z) = (&mut node(1), copy("z"));
    let id = CallerId::new(RequestId::new(98, 5), &add(1, "z", 6).steps);
    node.call(LEFT, Request::Run(Run { last_key: Some(z.clone()), ..add(1, "c", 4) }));
    let receipt = Some((id, vec![copy([4])]));
    node.call(LEFT, Request::Run(Run { holds_locks: true, receipt, ..add(1, "z", 6) }));

    node.format = 3;
    let bind = request::Bind { key: z.clone(), id, commit_key: copy("c") };
    assert_matches!(node.call(LEFT, bind), Response::Recorded(Ok(replies)) if replies.len() == 2);
    let read = || part(2, vec![check("c", 4)], None);
    assert_matches!(node.call(LEFT, read()), Response::Claimed { count: 0, conflict: Some(_), .. });
    let challenge = request::Challenge { key: z.clone(), attempt: attempt(1), seen_ms: 0 };
    assert_matches!(node.call(LEFT, challenge), Response::Resolved { has_committed: true });
    node.call(LEFT, request::UnlockAll { key: z, attempt: attempt(1), has_committed: true });
    assert_matches!(node.call(LEFT, read()), Response::Claimed { count: 1, .. });
}

#[test]
fn a_merge_passes_span_locks_that_exceed_its_pages() {
    let node = &mut node(3);
    node.call(LEFT, Request::Run(add(1, "x", 4)));
    node.split(RIGHT, "m");
    node.store.adopt_part(GroupId(RIGHT), Path::new("")).unwrap();
    for serial in 2..5 {
        let span = vec![Claim::new(copy("m"), Mode::Span(None))];
        let response = node.call(RIGHT, part(serial, span, None));
        assert_matches!(response, Response::Claimed { count: 1, .. });
    }
    let (mut cause, mut starts) = (ReleaseCause::Begin(copy("m")), Vec::new());
    while let Some(page) = node.release(cause) {
        starts.push(page.bounds.start().clone());
        assert!(starts.len() <= 4, "the merge makes no progress: {starts:?}");
        cause = ReleaseCause::Absorbed(page.bounds.start().clone());
        node.apply(LEFT, &Entry::Absorb(page).encode());
    }
    assert!(node.open(RIGHT).info().is_retired);
    assert_matches!(
        node.call(LEFT, part(5, vec![write("z", 1)], None)),
        Response::Claimed { count: 0, conflict: Some(_), .. }
    );
}

#[test]
fn a_pin_leaves_out_the_keys_that_were_absorbed_during_its_pause() {
    let (node, id) = (&mut node(3), attempt(9));
    node.call(LEFT, Request::Run(add(1, "c", 4)));
    node.split(RIGHT, "m");
    node.store.adopt_part(GroupId(RIGHT), Path::new("")).unwrap();
    let pause = request::Pause { key: Bytes::new(), attempt: id };
    assert_matches!(node.call(LEFT, pause), Response::HasPaused(..));
    node.call(RIGHT, Request::Run(add(2, "x", 5)));
    let page = node.release(ReleaseCause::Begin(copy("m"))).unwrap();
    node.apply(LEFT, &Entry::Absorb(page).encode());
    let pin = request::Pin { key: Bytes::new(), end: Some(copy("m")), attempt: id, life_ms: 500 };
    assert_matches!(node.call(LEFT, pin), Response::Pinned(_));

    let batch =
        PinnedBatch { snapshot: SnapshotId(id), range: LEFT, committed: vec![], time_ms: 9 };
    let scan = request::Scan { range: KeyRange::all(), query: copy([0]), limit: 10 };
    assert_matches!(
        ask(node, Query::Pinned(batch), scan),
        Response::Scanned { items, next, .. } if items.len() == 1 && *next == Some(copy("m"))
    );
}

#[test]
fn a_list_of_holders_continues_after_an_attempt() {
    let store = store(Sums::<1>(""));
    let mut node = History { store, format: 3, index: 0, transcript: String::new() };
    for (serial, key) in [(1, "c"), (2, "b"), (3, "a")] {
        node.call(LEFT, Request::Run(Run { last_key: Some(copy("z")), ..add(serial, key, 4) }));
    }
    let later = Class::INTERNAL.frame(&(Query::Holders, Some(attempt(1))));
    assert_eq!(later, [1, 0, 1, 4, 1, 99, 7, 1, 0]);
    for (query, expected) in
        [(Query::Holders.encode(), &["c", "b", "a"][..]), (later.into(), &["b", "a"])]
    {
        let mut reply = Vec::new();
        node.open(LEFT).read(&query, &mut reply).unwrap();
        let holders: Vec<(Bytes, wire::Holder)> = wire::decode(&reply).unwrap();
        assert_eq!(Vec::from_iter(holders.into_iter().map(|(key, _)| key)), expected);
    }
}
