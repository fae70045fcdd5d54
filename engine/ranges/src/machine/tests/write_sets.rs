//! Write sets, whose bytes are the fixture of range format 5.

use engine::Evaluation;

use super::*;

const FORMAT_5: &str = include_str!("../format-5.txt");
/// Only the write set of a command above 99 exceeds it.
const ENTRY_BYTES_MAX: usize = 150;

/// A command replaces the rows with one of that size. A zero is rejected.
struct Sizes;

impl Service for Sizes {
    type Command = u8;
    type Query = u8;
    type Reply = u8;
    type Error = ();

    const VERSION: u8 = 1;

    fn apply(&self, key: &[u8], size: u8, rows: &mut Rows<'_>) -> Result<u8, ()> {
        let old = self.read(key, size.checked_sub(1).ok_or(())?, rows)?;
        rows.clear(..);
        rows.put([size], vec![size; size.into()]);
        Ok(old)
    }

    fn read(&self, _: &[u8], _: u8, rows: &Rows<'_>) -> Result<u8, ()> {
        Ok(rows.scan(..).map(|(_, value)| value.len() as u8).sum())
    }
}

fn node(service: impl Service) -> History {
    History { store: store(service), format: 3, index: 0, transcript: String::new() }
}

fn header(sequence: u64) -> BatchHeader {
    let (issued_ms, unix_ms, retention_ms) = (101, 100, 50);
    BatchHeader {
        anchor: copy("a"),
        router: 7,
        slot: 1,
        sequence,
        issued_ms,
        unix_ms,
        retention_ms,
    }
}

fn batch(sequence: u64, key: &str, size: u8) -> Bytes {
    let class = Class { format: 3, version: 1, may_use_reserve: false };
    let request = Request::Run(add(sequence, key, size));
    class.frame(&(Entry::TimedBatch(header(sequence), 120), request)).into()
}

/// Returns the entries and parts for `writes`, after the entries in flight.
fn evaluate(node: &History, in_flight: &[Bytes], writes: Vec<Bytes>) -> Vec<Bytes> {
    let id = |count: usize| LogId::new(Term(1), Index(node.index + count as u64));
    let entry =
        |(place, data): (usize, &Bytes)| engine::Entry::command(id(place + 1), data.clone());
    let (entries, last) = (in_flight.iter().enumerate().map(entry).collect(), id(in_flight.len()));
    let mut evaluation = Evaluation::new(entries, last, writes, (ENTRY_BYTES_MAX, 100));
    node.open(LEFT).evaluator(true).unwrap().unwrap()(&mut evaluation).unwrap();
    let (entries, parts) = evaluation.results();
    let (last, earlier) = entries.split_last().unwrap();
    earlier.iter().chain(parts).chain([last]).cloned().collect()
}

fn sizes() -> BTreeMap<Bytes, u8> {
    [(copy("a"), 200), (copy("b"), 2)].into()
}

#[test]
fn write_sets_are_stable() {
    let mut node = node(Sizes);
    let mut entries = evaluate(&node, &[], vec![batch(1, "a", 1), batch(2, "b", 2)]);
    let later = vec![batch(3, "a", 3), batch(3, "a", 3), batch(4, "a", 0), batch(5, "a", 200)];
    entries.extend(evaluate(&node, &entries, later));
    for entry in entries {
        node.apply(LEFT, &entry);
    }
    node.note("digest", &node.open(LEFT).state_digest().to_le_bytes());
    let transcript = node.transcript.clone();
    assert!(transcript == FORMAT_5, "the bytes are now:\n{transcript}");
    assert_eq!(node.sums(), sizes());
}

#[test]
fn recorded_write_sets_need_no_service() {
    // Its replies and rows would differ.
    let mut node = node(Sums::<1>(""));
    for entry in FORMAT_5.lines().filter_map(|line| line.strip_prefix("entry ")) {
        node.apply(LEFT, &unescape(entry));
    }
    node.note("digest", &node.open(LEFT).state_digest().to_le_bytes());
    assert_eq!(node.transcript, FORMAT_5);

    // Release 0.1.4 does not start with a first byte above 3.
    let storage = Arc::clone(node.store.storage());
    assert_eq!(storage.snapshot().unwrap().get(&[0; 10]).unwrap().unwrap()[0], 5);
    Store::new(Arc::new(Sizes), storage, 1).unwrap();
}

#[test]
fn a_write_set_gives_the_state_and_the_reply_of_its_batch() {
    let (mut leader, mut old) = (node(Sizes), node(Sizes));
    for (sequence, (key, size)) in (1..).zip([("a", 1), ("b", 2), ("a", 0), ("a", 200)]) {
        let write = batch(sequence, key, size);
        let entries = evaluate(&leader, &[], vec![write.clone()]);
        let replies = Vec::from_iter(entries.iter().map(|entry| leader.apply(LEFT, entry)));
        old.index = leader.index - 1;
        assert_eq!(replies.last(), Some(&old.apply(LEFT, &write)));
        assert_eq!(leader.open(LEFT).digest().unwrap(), old.open(LEFT).digest().unwrap());
    }
    assert_eq!(leader.sums(), sizes());
}

#[test]
fn misplaced_write_sets_and_abandoned_parts_change_nothing() {
    let mut node = node(Sizes);
    let small = evaluate(&node, &[], vec![batch(1, "a", 1)]);
    let large = evaluate(&node, &[], vec![batch(1, "a", 200)]);
    node.apply(LEFT, &large[0]);
    assert_eq!(node.open(LEFT).items.total().items_in(Space::Parts), 1);
    assert!(node.apply(LEFT, &small[0]).is_empty());
    assert_eq!(node.open(LEFT).items.total().items(), 0);
}

#[test]
fn a_snapshot_has_the_parts_of_an_unfinished_write_set() {
    let (mut leader, mut follower) = (node(Sizes), node(Sizes));
    let mut entries = evaluate(&leader, &[], vec![batch(1, "a", 200)]);
    let last = entries.pop().unwrap();
    entries.iter().for_each(|part| drop(leader.apply(LEFT, part)));
    let mut machine = follower.open(LEFT);
    leader.open(LEFT).snapshot().unwrap().for_each(|it| machine.restore(&it.unwrap()).unwrap());
    drop(machine);
    follower.index = leader.index;
    follower.apply(LEFT, &last);
    assert_eq!(follower.sums(), [(copy("a"), 200)].into());
}

#[test]
fn only_batches_and_comparisons_are_evaluated() {
    let evaluated = [Entry::Batch(header(1)), Entry::TimedBatch(header(1), 0), Entry::Compare];
    assert!(evaluated.iter().all(|entry| Machine::is_evaluated(&entry.encode())));
    let others = [Entry::RetireIfEmpty, Entry::Sweep { unix_ms: 0 }, Entry::Part(0)];
    assert!(!others.iter().any(|entry| Machine::is_evaluated(&entry.encode())));
    assert!(!Machine::is_evaluated(&[0, 1, 1, 0]), "a split");
}
