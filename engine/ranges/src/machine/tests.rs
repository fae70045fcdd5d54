//! One history with every kind of entry, whose bytes are the fixture of range format 1.

mod claims;
mod expiry;
mod outboxes;
mod write_sets;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use engine::{DiskStore, LogId, Replies, Term};

use super::*;
use crate::bounds::{KeyRange, copy};
use crate::request_id::RequestId;
use crate::rows::Rows;
use crate::service::Service;
use crate::storage::{MemoryStorage, Storage as _};
use crate::wire::{
    Attempt, BatchHeader, BatchReply, Entry, Fault, Query, Release, ReleaseCause, Request,
    ResetHorizons, Response, Run, Step, StepError, StepKind, request,
};

const FORMAT_1: &str = include_str!("format-1.txt");

const LEFT: u64 = 2;
const RIGHT: u64 = 3;

/// It panics with its own text, as different builds of a program do.
struct Sums<const VERSION: u8>(&'static str);

impl<const VERSION: u8> Service for Sums<VERSION> {
    type Command = u8;
    type Query = u8;
    type Reply = u8;
    type Error = ();

    const VERSION: u8 = VERSION;

    fn apply(&self, key: &[u8], added: u8, rows: &mut Rows<'_>) -> Result<u8, ()> {
        assert!(added > 0, "{}", self.0);
        let sum = self.read(key, added, rows)?;
        rows.store("sum", &sum);
        Ok(sum)
    }

    fn read(&self, _: &[u8], added: u8, rows: &Rows<'_>) -> Result<u8, ()> {
        Ok(rows.load("sum").unwrap_or(0) + added)
    }
}

fn store(service: impl Service) -> Store {
    Store::new(Arc::new(service), Arc::new(MemoryStorage::default()), 1).unwrap()
}

/// A node that opens its replica again for each entry, and keeps a transcript.
struct History {
    store: Store,
    format: u8,
    index: u64,
    transcript: String,
}

impl History {
    fn open(&self, group: u64) -> Machine {
        self.store.open(GroupId(group), Path::new("")).unwrap()
    }

    fn note(&mut self, kind: &str, bytes: &[u8]) {
        writeln!(self.transcript, "{kind} {}", bytes.escape_ascii()).unwrap();
    }

    fn apply(&mut self, group: u64, entry: &[u8]) -> Vec<u8> {
        self.index += 1;
        let entries = [engine::Entry::command(LogId::new(Term(1), Index(self.index)), copy(entry))];
        let (mut machine, mut replies) = (self.open(group), Replies::default());
        machine.apply(&mut ApplyBatch::new(&entries, &mut replies)).unwrap();
        self.store.commit_applied(&mut [&mut machine]).unwrap();
        self.store.check_disjoint().unwrap();
        self.note("entry", entry);
        self.note("reply", replies.reply(0));
        replies.reply(0).to_vec()
    }

    fn call(&mut self, group: u64, request: impl Into<Request>) -> Response {
        self.call_with_retention(group, request.into(), 50)
    }

    fn call_with_retention(&mut self, group: u64, request: Request, retention_ms: u64) -> Response {
        let header = BatchHeader {
            anchor: request.key().unwrap().clone(),
            router: 7,
            slot: 1,
            sequence: self.index,
            issued_ms: 101,
            unix_ms: 100,
            retention_ms,
        };
        let class = Class { format: self.format, version: 1, may_use_reserve: false };
        only_response(&self.apply(group, &class.frame(&(Entry::Batch(header), request))))
    }

    fn split(&mut self, child: u64, key: &str) {
        self.apply(LEFT, &[&[0, 1, 1][..], &child.to_le_bytes(), &[0; 8], key.as_bytes()].concat());
    }

    fn release(&mut self, cause: ReleaseCause) -> Option<MergePage> {
        let entry = Entry::Release(Release { cause, page_bytes: 30, version_max: 1, unix_ms: 100 });
        wire::decode(&self.apply(RIGHT, &entry.encode())).unwrap()
    }

    fn sums(&mut self) -> BTreeMap<Bytes, u8> {
        let scan = request::Scan { range: (..).into(), query: copy([0]), limit: 9 };
        let (query, mut reply) =
            (Class::INTERNAL.frame(&(Query::Batch, Request::from(scan))), Vec::new());
        self.open(LEFT).read(&query, &mut reply).unwrap();
        self.note("query", &query);
        self.note("reply", &reply);
        let Response::Scanned { items, .. } = only_response(&reply) else { panic!("no page") };
        items.into_iter().map(|(key, sum)| (key, sum[0])).collect()
    }

    fn note_state(&mut self) {
        self.open(LEFT).snapshot().unwrap().for_each(|chunk| self.note("chunk", &chunk.unwrap()));
        for pair in self.store.storage().snapshot().unwrap().range(&[0], &[255]) {
            let (key, value) = pair.unwrap();
            self.note("key", &key);
            self.note("value", &value);
        }
    }
}

fn only_response(reply: &[u8]) -> Response {
    match wire::decode(reply) {
        Some(BatchReply::Served { mut responses, .. }) => responses.remove(0),
        other => panic!("not served: {other:?}"),
    }
}

fn attempt(serial: u64) -> Attempt {
    Attempt { started_ms: 99, router: 7, serial, aborts: 0 }
}

fn add(serial: u64, key: &str, added: u8) -> Run {
    let step = Step { position: 0, key: copy(key), kind: StepKind::Command, input: copy([added]) };
    let attempt = attempt(serial);
    Run { attempt, steps: vec![step], last_key: None, holds_locks: false, receipt: None }
}

/// Attempt 1 commits and attempt 2 is aborted, while a split and a merge move their locks.
fn history(panic_text: &'static str) -> History {
    let store = store(Sums::<1>(panic_text));
    let mut node = History { store, format: 1, index: 0, transcript: String::new() };
    let (z, id) = (copy("z"), wire::CallerId::new(RequestId::new(98, 5), &add(1, "z", 6).steps));
    for (serial, key) in [(1, "n\0"), (2, "p"), (3, "p")] {
        node.call(LEFT, Request::Run(Run { last_key: Some(z.clone()), ..add(serial, key, 4) }));
    }
    node.call(LEFT, Request::Run(add(4, "a", 0)));
    node.split(RIGHT, "m");
    node.note_state();
    node.store.adopt_part(GroupId(RIGHT), Path::new("")).unwrap();
    let receipt = Some((id, vec![copy([4])]));
    node.call(RIGHT, Request::Run(Run { holds_locks: true, receipt, ..add(1, "z", 6) }));
    node.call(RIGHT, request::Resolve { key: z.clone(), attempt: attempt(2) });

    let cause = ReleaseCause::Begin(copy("m"));
    let with_old_node = Release { cause, page_bytes: 30, version_max: 0, unix_ms: 100 };
    assert_eq!(node.apply(RIGHT, &Entry::Release(with_old_node).encode()), [0]);
    let (mut cause, mut pages) = (ReleaseCause::Begin(copy("m")), Vec::new());
    while let Some(page) = node.release(cause) {
        cause = ReleaseCause::Absorbed(page.bounds.start().clone());
        pages.push(Entry::Absorb(page).encode());
        node.apply(LEFT, &pages[pages.len() - 1]);
    }
    assert!(pages.len() > 1 && node.open(RIGHT).info().is_retired);
    node.store.destroy(GroupId(RIGHT)).unwrap();

    let late = node.call(LEFT, Request::Run(Run { holds_locks: true, ..add(2, "z", 1) }));
    assert!(matches!(late, Response::Aborted { .. }), "{late:?}");
    let error = StepError { position: 1, fault: Fault::Rejected(Bytes::new()) };
    let repeated = node.call(LEFT, request::Reject { key: z.clone(), id, error });
    assert!(matches!(repeated, Response::Recorded(Ok(_))), "{repeated:?}");
    let keys = vec![copy("n\0")];
    node.call(LEFT, request::Unlock { keys, attempt: attempt(1), has_committed: true });
    node.call(
        LEFT,
        request::UnlockAll { key: z.clone(), attempt: attempt(2), has_committed: false },
    );
    node.call(LEFT, request::Forget { key: z.clone(), attempt: attempt(1) });
    assert_eq!(node.sums(), [(copy("n\0"), 4), (z, 6)].into());
    assert_eq!(node.apply(LEFT, &Entry::RetireIfEmpty.encode()), [0]);

    // A late page finds the same boundary, but another neighbour.
    node.split(RIGHT + 1, "m");
    node.apply(LEFT, &pages[0]);
    assert_eq!(node.open(LEFT).info().bounds.unwrap().end().unwrap(), "m");
    node.note_state();
    node
}

#[test]
fn the_format_is_stable() {
    let transcript = history("zero").transcript;
    let is_replicated = |line: &&str| !line.starts_with("key ") && !line.starts_with("value ");
    let [found, expected] = [&transcript, FORMAT_1].map(|text| text.lines().filter(is_replicated));
    assert!(found.eq(expected), "the bytes are now:\n{transcript}");
}

/// The inverse of `escape_ascii`.
fn unescape(mut text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !text.is_empty() {
        let escaped = |byte: &u8| text.strip_prefix(&byte.escape_ascii().to_string());
        let (byte, rest) = (0..=u8::MAX).find_map(|byte| Some((byte, escaped(&byte)?))).unwrap();
        bytes.push(byte);
        text = rest;
    }
    bytes
}

#[test]
fn a_database_of_format_1_gets_its_sums_when_it_is_opened() {
    let last_state = FORMAT_1.rsplit_once("\nchunk ").unwrap().1.lines().skip(1);
    let words = Vec::from_iter(last_state.map(|line| unescape(line.split_once(' ').unwrap().1)));
    let storage = MemoryStorage::default();
    storage
        .write(words.chunks(2).map(|it| (it[0].clone(), Some(it[1].clone()))).collect())
        .unwrap();
    let (old, new) =
        (Store::new(Arc::new(Sums::<1>("")), Arc::new(storage), 1).unwrap(), history("zero").store);
    old.adopt_part(GroupId(RIGHT + 1), Path::new("")).unwrap();
    new.adopt_part(GroupId(RIGHT + 1), Path::new("")).unwrap();
    // The second opening reads the sums that the first has stored.
    for group in [LEFT, RIGHT + 1].repeat(2) {
        let [mut old, mut new] =
            [&old, &new].map(|it| it.open(GroupId(group), Path::new("")).unwrap());
        assert!(old.info().bytes > 0);
        assert_eq!(
            (old.state_digest(), old.digest().unwrap()),
            (new.state_digest(), new.digest().unwrap())
        );
    }
    old.check_disjoint().unwrap();
}

#[test]
fn entry_format_3_and_the_stored_sums_are_stable() {
    let mut node = history("zero");
    node.store.adopt_part(GroupId(RIGHT + 1), Path::new("")).unwrap();
    (node.format, node.transcript) = (3, String::new());
    let step = Step { position: 0, key: copy("z"), kind: StepKind::Clear, input: Bytes::new() };
    let clear = Run { steps: vec![step], last_key: Some(copy("zz")), ..add(6, "z", 0) };
    node.call(RIGHT + 1, Request::Run(clear));
    let stopped = node.call(RIGHT + 1, request::Clear { range: ("m"..).into() });
    assert!(matches!(stopped, Response::Scanned { is_locked: true, .. }), "{stopped:?}");
    node.note_state();
    let keys = vec![copy("z")];
    node.call(RIGHT + 1, request::Unlock { keys, attempt: attempt(6), has_committed: true });
    assert_eq!(node.apply(RIGHT + 1, &Entry::Sweep { unix_ms: 200 }.encode()), [1]);
    assert_eq!(node.open(RIGHT + 1).info().bytes, 0);
    node.apply(LEFT, &Entry::Compare.encode());
    node.note("digest", &node.open(LEFT).state_digest().to_le_bytes());
    let diverged = Query::Diverged { index: 1, digest: 2, cause: "cause".into() };
    let warnings = Query::Warnings(Some((1, vec!["warning".into()])));
    let confirmed = Query::Confirmed { index: 1, digest: 2 };
    let others = [
        Query::MergeState,
        Query::Scrub(Bytes::new()),
        Query::ReclaimSpace,
        confirmed,
        Query::Condition,
        Query::Page,
        Query::Applied,
    ];
    for query in [Query::Digest(1), diverged, warnings, Query::Warnings(None)].iter().chain(&others)
    {
        let mut reply = Vec::new();
        node.open(LEFT).read(&query.encode(), &mut reply).unwrap();
        node.note("query", &query.encode());
        node.note("reply", &reply);
    }
    let (query, mut reply) = (Query::PageEnd(30).encode(), Vec::new());
    node.open(LEFT).read(&query, &mut reply).unwrap();
    node.note("query", &query);
    node.note("reply", &reply);
    let cause = ReleaseCause::Begin(node.open(RIGHT + 1).info().bounds.unwrap().start().clone());
    let release = Release { cause, page_bytes: 30, version_max: 1, unix_ms: 200 };
    node.apply(RIGHT + 1, &Entry::ReleaseBefore(release, Some(copy("zz"))).encode());
    assert_eq!(node.open(RIGHT + 1).info().bounds.unwrap().start(), "zz");
    let transcript = &node.transcript;
    assert!(transcript == include_str!("format-3.txt"), "the bytes are now:\n{transcript}");
}

#[test]
fn entry_format_2_is_stable_and_a_node_remembers_it() {
    let mut node = history("zero");
    (node.format, node.transcript) = (2, String::new());
    node.call(LEFT, Request::Run(add(5, "a", 1)));
    let horizons = |node: &History| node.open(LEFT).progress.expiry.horizons();
    let seen = wire::Horizons { batches_ms: 900, attempts_ms: 800, callers_ms: 700 };
    let mut machine = node.open(LEFT);
    machine.progress.expiry.raise_horizons(seen);
    node.store.commit_applied(&mut [&mut machine]).unwrap();
    // The second entry is late, and has not seen the current horizons.
    for unix_ms in [100, 50] {
        node.apply(LEFT, &Entry::ResetHorizons(ResetHorizons { seen, unix_ms }).encode());
        let wire::Horizons { batches_ms, attempts_ms, callers_ms } = horizons(&node);
        assert_eq!([batches_ms, attempts_ms, callers_ms], [900, 100, 100]);
    }
    let (query, mut reply) = (Query::Horizons.encode(), Vec::new());
    node.open(LEFT).read(&query, &mut reply).unwrap();
    node.note("query", &query);
    node.note("reply", &reply);
    let transcript = &node.transcript;
    assert!(transcript == include_str!("format-2.txt"), "the bytes are now:\n{transcript}");

    let storage = Arc::clone(node.store.storage());
    // Release 0.1.3 does not start with any other first byte than 1.
    let record = storage.snapshot().unwrap().get(&[0; 10]).unwrap();
    assert_eq!(record.unwrap()[0], 3);
}

#[test]
fn the_state_does_not_depend_on_the_text_of_a_panic() {
    let [one, other] = ["short", "a longer text"].map(history);
    assert!(other.transcript.contains("a longer text"));
    assert_eq!(one.open(LEFT).digest().unwrap(), other.open(LEFT).digest().unwrap());
}

#[test]
fn only_a_service_with_the_version_of_the_rows_restores_them() {
    let node = history("zero");
    let restore = |store: Store| {
        let mut machine = store.open(GroupId(LEFT), Path::new(""))?;
        node.open(LEFT).snapshot()?.try_for_each(|chunk| machine.restore(&chunk?))?;
        machine.digest()
    };
    assert_eq!(restore(store(Sums::<1>(""))).unwrap(), node.open(LEFT).digest().unwrap());
    assert!(restore(store(Sums::<0>(""))).unwrap_err().to_string().contains("upgrade this node"));
}

#[test]
fn receipts_expire_although_the_last_writer_had_no_agreed_time() {
    let store = store(Sums::<1>(""));
    let mut node = History { store, format: 3, index: 0, transcript: String::new() };
    let receipts = |node: &History| node.open(LEFT).items.total().only(Space::Receipts).items();
    node.call(LEFT, Request::Run(add(1, "a", 1)));
    node.call_with_retention(LEFT, Request::Run(add(2, "b", 1)), u64::MAX);
    assert_eq!(receipts(&node), 2);
    node.apply(LEFT, &Entry::Sweep { unix_ms: 200 }.encode());
    assert_eq!(receipts(&node), 0);
}

/// Returns the responses to a streamed scan of `range`.
fn stream(
    node: &mut History,
    group: u64,
    range: KeyRange,
    last_range: Option<&str>,
) -> Vec<Response> {
    let request =
        request::Stream { range, query: copy([0]), limit: 9, last_range: last_range.map(copy) };
    let (query, mut reply) =
        (Class::INTERNAL.frame(&(Query::Batch, Request::from(request))), Vec::new());
    node.open(group).read(&query, &mut reply).unwrap();
    node.note("query", &query);
    node.note("reply", &reply);
    let Some(BatchReply::Served { responses, .. }) = wire::decode(&reply) else {
        panic!("not served")
    };
    responses
}

#[test]
fn a_descending_scan_finds_the_last_range_and_needs_no_page_in_transit() {
    let store = store(Sums::<1>(""));
    let mut node = History { store, format: 3, index: 0, transcript: String::new() };
    for key in ["a", "m", "n", "x", "y"] {
        node.call(LEFT, Request::Run(add(1, key, 1)));
    }
    node.split(RIGHT, "m");
    node.store.adopt_part(GroupId(RIGHT), Path::new("")).unwrap();
    assert!(node.release(ReleaseCause::Begin(copy("m"))).unwrap().bounds.contains(b"m"));
    node.transcript.clear();
    let left = stream(&mut node, LEFT, (..).into(), Some(""));
    assert!(matches!(&left[..], [Response::EndsAt(end)] if end == "m"), "{left:?}");
    let right = stream(&mut node, RIGHT, ("x"..).into(), Some("m"));
    let [Response::Scanned { items, .. }] = &right[..] else { panic!("{right:?}") };
    assert!(items.iter().map(|(key, _)| key).eq(["y", "x"]));
    let transcript = node.transcript;
    assert!(transcript == include_str!("streams.txt"), "the bytes are now:\n{transcript}");
}

/// A command stores a value with this many hundred levels, as release 0.1.3 could.
struct Chains;

#[derive(Deserialize)]
struct Chain(Option<Box<Chain>>);

impl Service for Chains {
    type Command = u8;
    type Query = u8;
    type Reply = bool;
    type Error = ();

    const VERSION: u8 = 1;

    fn apply(&self, _: &[u8], hundreds: u8, rows: &mut Rows<'_>) -> Result<bool, ()> {
        rows.put("", [vec![1; 50 * usize::from(hundreds)], vec![0]].concat());
        Ok(true)
    }

    fn read(&self, _: &[u8], _: u8, rows: &Rows<'_>) -> Result<bool, ()> {
        Ok(rows.load::<Chain>("").is_some_and(|chain| chain.0.is_some()))
    }
}

#[test]
fn a_streamed_scan_that_needs_a_larger_stack_has_one_response() {
    let mut node = History { store: store(Chains), format: 3, index: 0, transcript: String::new() };
    node.call(LEFT, Request::Run(add(1, "a", 1)));
    node.call(LEFT, Request::Run(add(2, "b", 6)));
    let responses = stream(&mut node, LEFT, (..).into(), None);
    assert!(matches!(&responses[..], [Response::Scanned { items, .. }] if items.len() == 2));
}

#[test]
fn the_queries_about_other_replicas_are_stable() {
    assert_eq!(Query::Outvoted { leader: 3 }.encode()[..], [1, 0, 1, 29, 3]);
    let (query, mut reply) = (Query::ConditionOf(LEFT).encode(), Vec::new());
    history("").open(LEFT).read(&query, &mut reply).unwrap();
    assert_eq!((&query[..], &reply[..]), (&[1, 0, 1, 28, 2][..], &[0][..]));
}
