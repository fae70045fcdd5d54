//! Tests handoffs between state machines, with the mail carried by hand.

mod bounded;
mod checked;
mod collections;
mod combined;
mod databases;
mod limits;
mod local_reads;
mod long_strings;
#[path = "../../../../tests/common/mail.rs"]
mod mail;
mod model;
mod transfers;
mod watch_cost;
mod watches;

use bytes::Bytes;
use engine::{ApplyBatch, Entry, GroupId, LogId, Op, Replies, StateMachine};

use super::Control;
use crate::kv::format::entry::{HashSet, Life, Presence, SetAnswer, Step, hash_set, transaction};
use crate::kv::format::{Answer, Query, Write, codec, hash};
use crate::kv::group::distributed::Plan;
use crate::kv::group::{Kv, routing};
use crate::slots::{SlotMap, SlotRange, slot_of};

const GROUPS: u64 = 3;
const UPPER_HALF: SlotRange = SlotRange { first: 8192, last: 16_383 };

fn new_group(group: u64) -> Kv {
    Kv::for_group(GroupId(group), SlotMap::new(1), 7)
}

fn apply(kv: &mut Kv, entry: &Bytes) -> Bytes {
    let (entries, mut replies) =
        ([Entry::command(LogId::default(), entry.clone())], Replies::default());
    kv.apply(&mut ApplyBatch::new(&entries, &mut replies));
    Bytes::copy_from_slice(replies.reply(0))
}

fn read(kv: &mut Kv, query: &[u8]) -> Bytes {
    let mut reply = Vec::new();
    kv.read(query, &mut reply);
    reply.into()
}

fn set(key: &str, value: &[u8], stamp: u64) -> Bytes {
    let (life, presence, answer) = (Life::Forever, Presence::Any, SetAnswer::Status);
    Write::Set { key: key.as_bytes(), value, life, presence, answer }.encode(stamp)
}

/// The chunks of the snapshot that has been begun.
fn chunks(kv: &mut Kv) -> Vec<Vec<u8>> {
    let mut chunks = vec![Vec::new()];
    while kv.snapshot_chunk(200, chunks.last_mut().unwrap()) {
        chunks.push(Vec::new());
    }
    chunks
}

fn restore(group: u64, chunks: &[Vec<u8>]) -> Kv {
    let mut copy = new_group(group);
    chunks.iter().for_each(|chunk| copy.restore_chunk(chunk).unwrap());
    copy
}

/// Groups 1 to 3, with two replicas each. Group 1 starts with all slots.
struct Cluster(Vec<[Kv; 2]>);

impl Cluster {
    fn new() -> Self {
        Self((1..=GROUPS).map(|group| [new_group(group), new_group(group)]).collect())
    }

    fn group(&mut self, group: u64) -> &mut Kv {
        &mut self.0[group as usize - 1][0]
    }

    fn apply(&mut self, group: u64, entry: &Bytes) -> Bytes {
        let [a, b] = self.0[group as usize - 1].each_mut().map(|kv| apply(kv, entry));
        assert_eq!(a, b, "the replicas of group {group} reply differently");
        a
    }

    /// Returns the error, or an empty string.
    fn control(&mut self, group: u64, control: Control) -> String {
        match Answer::decode(&self.apply(group, &control.encode())) {
            Some(Answer::Error(text)) => String::from_utf8_lossy(text).into_owned(),
            Some(Answer::Status(b"OK")) => String::new(),
            other => panic!("{other:?}"),
        }
    }

    fn start(&mut self, from: u64, to: u64, range: SlotRange, retire: bool) -> String {
        self.control(from, Control::Start { to: GroupId(to), range, retire, batch_bytes: 512 })
    }

    /// Delivers up to `bytes` of mail and its acknowledgement. Returns whether there was any.
    fn deliver(&mut self, from: u64, to: u64, bytes: usize) -> bool {
        let Some([data, ack]) = mail::packets(self.group(from), from, to, bytes) else {
            return false;
        };
        // The leader adds its clock to the mail of transactions.
        let admission = self.group(to).admit(&Op::Write(data.clone()), 1);
        self.apply(to, admission.command().unwrap_or(&data));
        self.apply(from, &ack);
        true
    }

    fn round(&mut self) -> bool {
        let pairs = (1..=GROUPS).flat_map(|from| (1..=GROUPS).map(move |to| (from, to)));
        pairs.filter(|(from, to)| self.deliver(*from, *to, usize::MAX)).count() > 0
    }

    fn settle(&mut self) {
        while self.round() {}
        assert!(self.0.iter().flatten().all(|kv| kv.ownership().is_idle()));
    }

    fn slots(&mut self) -> Vec<String> {
        (1..=GROUPS).map(|group| self.group(group).slots().to_string()).collect()
    }

    fn fill(&mut self, keys: usize) {
        for key in 0..keys {
            self.apply(1, &set(&format!("key{key}"), b"value", 1));
        }
    }

    fn run_until_released(&mut self) {
        while !self.group(1).ownership().outgoing.unwrap().released {
            self.deliver(1, 2, usize::MAX);
            self.deliver(2, 1, usize::MAX);
        }
    }
}

#[test]
fn released_slots_are_refused_hidden_from_counts_and_swept() {
    let mut cluster = Cluster::new();
    cluster.fill(500);
    let key = (0..).map(|n| format!("key{n}")).find(|k| slot_of(k.as_bytes()) >= 8192).unwrap();
    let (write, get) = (set(&key, b"new", 2), Query::Get(key.as_bytes()).encode(2));
    cluster.start(1, 2, UPPER_HALF, false);
    cluster.run_until_released();
    for group in [1, 2] {
        assert_eq!(routing::moved(&cluster.apply(group, &write)).as_ref(), Some(&write));
        assert_eq!(routing::moved(&read(cluster.group(group), &get)).as_ref(), Some(&get));
    }
    assert!(!cluster.group(1).is_settled());
    assert!(routing::moved(&cluster.apply(1, &Write::Clear.encode(2))).is_some());
    let kept = cluster.group(1).export().count();
    let size = read(cluster.group(1), &Query::Size.encode(2));
    assert_eq!(Answer::decode(&size), Some(Answer::Integer(kept as i64)));
    assert_eq!(cluster.group(1).export_in(&SlotRange::ALL.into()).count(), 500);
    assert_eq!(cluster.group(2).export_in(&SlotRange::ALL.into()).count(), 0);
    assert!(cluster.control(1, Control::Cancel).contains("can no longer be cancelled"));

    cluster.settle();
    assert_eq!(read(cluster.group(2), &get), &b"$value"[..]);
    let stored = [1, 2].map(|group| cluster.group(group).partitions[0].table.len());
    assert_eq!(stored, [kept, 500 - kept]);
}

#[test]
fn a_cancelled_handoff_leaves_nothing_behind() {
    let mut cluster = Cluster::new();
    cluster.fill(500);
    cluster.start(1, 2, SlotRange::ALL, true);
    cluster.round();
    assert!(cluster.group(2).partitions[0].table.len() > 0);
    assert_eq!(cluster.control(1, Control::Cancel), "");
    cluster.settle();
    assert_eq!(cluster.slots(), ["0-16383", "", ""]);
    assert!(cluster.group(2).partitions.is_empty() && !cluster.group(1).ownership().retiring);
}

#[test]
fn invalid_jobs_change_nothing() {
    let mut cluster = Cluster::new();
    let before = [1, 2].map(|group| cluster.group(group).digest());
    for (from, to, range, retire, cause) in [
        (1, 1, UPPER_HALF, false, "same group"),
        (2, 1, UPPER_HALF, false, "owns none of the slots 8192-16383"),
        (1, 2, UPPER_HALF, true, "cannot retire"),
        (1, 2, SlotRange { first: 9, last: 8 }, false, "invalid slot range"),
        (1, 2, SlotRange { first: 9, last: 16_384 }, false, "invalid slot range"),
    ] {
        assert!(cluster.start(from, to, range, retire).contains(cause), "{cause}");
    }
    assert!(cluster.control(1, Control::Cancel).contains("no handoff"));
    assert_eq!([1, 2].map(|group| cluster.group(group).digest()), before);
}

#[test]
fn groups_that_merge_into_each_other_both_stay() {
    let mut cluster = Cluster::new();
    cluster.start(1, 2, UPPER_HALF, false);
    cluster.settle();
    for (from, to) in [(1, 2), (2, 1)] {
        assert_eq!(cluster.start(from, to, SlotRange::ALL, true), "");
    }
    cluster.deliver(1, 2, usize::MAX);
    cluster.settle();
    assert_eq!(cluster.slots(), ["0-8191", "8192-16383", ""]);
    cluster.start(1, 2, SlotRange::ALL, true);
    cluster.settle();
    assert!(cluster.group(1).ownership().is_retired());
}

/// Splits group 1, and begins a transaction on one key of each half.
fn with_open_transaction() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start(1, 2, UPPER_HALF, false);
    cluster.settle();
    let keys = [&b"bar"[..], b"foo"];
    let steps = keys.map(|key| Step::Write(&Write::Add { key, delta: 1 }.encode(0)).encode());
    let block = Op::Write(transaction(1, std::iter::empty(), steps.iter().map(Vec::as_slice)));
    let routes = [(slot_of(keys[0]), GroupId(1)), (slot_of(keys[1]), GroupId(2))];
    cluster.apply(1, &Plan::begin(None, &block, &routes, 1));
    cluster
}

#[test]
fn a_merged_group_is_not_retired_before_its_transactions_end() {
    let mut cluster = with_open_transaction();
    // The request for locks, the vote and the commit. The result of group 2 is delayed.
    for (from, to) in [(1, 2), (2, 1), (1, 2)] {
        assert!(cluster.deliver(from, to, usize::MAX));
    }
    cluster.start(1, 3, SlotRange::ALL, true);
    let without_group_2 = [(1, 3), (3, 1), (1, 1)];
    while without_group_2.iter().any(|(from, to)| cluster.deliver(*from, *to, usize::MAX)) {}
    let merged = cluster.group(1).ownership();
    assert!(merged.partitions.is_empty() && merged.is_idle() && !merged.is_retired(), "{merged:?}");
    cluster.settle();
    assert!(cluster.group(1).ownership().is_retired());
}

#[test]
fn fast_writers_are_throttled_until_the_release() {
    let mut cluster = Cluster::new();
    cluster.start(1, 2, SlotRange::ALL, false);
    let mut was_throttled = false;
    for round in 0..200 {
        let Some(outgoing) = cluster.group(1).ownership().outgoing else { break };
        was_throttled |= outgoing.throttled;
        for key in (0..20).filter(|_| !outgoing.throttled) {
            cluster.apply(1, &set(&format!("{round}:{key}"), &[0; 100], 1));
        }
        cluster.round();
    }
    assert!(was_throttled);
    assert_eq!(cluster.slots(), ["", "0-16383", ""]);
}

#[test]
fn a_handoff_to_a_slow_target_ends_although_writers_never_pause() {
    for (round_ms, slots) in [(1000, ["", "0-16383", ""]), (5000, ["0-16383", "", ""])] {
        let (mut cluster, mut now) = (Cluster::new(), 1);
        cluster.start(1, 2, SlotRange::ALL, false);
        for _ in 0..200 {
            for elapsed in [0, round_ms] {
                now += elapsed;
                cluster.apply(1, &Write::AdvanceClock.encode(now));
            }
            let Some(outgoing) = cluster.group(1).ownership().outgoing else { break };
            for key in ["a", "b", "c"].into_iter().filter(|_| !outgoing.throttled) {
                cluster.apply(1, &set(key, &[0; 600], now));
            }
            cluster.round();
        }
        assert_eq!(cluster.group(1).ownership().outgoing, None);
        assert_eq!(cluster.slots(), slots);
    }
}

#[test]
fn a_silent_or_destroyed_target_ends_the_job() {
    for destroyed in [false, true] {
        let mut cluster = Cluster::new();
        cluster.start(1, 2, UPPER_HALF, false);
        // Idle time does not count.
        cluster.apply(1, &set("a", b"", 1_000_000));
        cluster.apply(1, &set("a", b"", 1_060_000));
        assert!(cluster.group(1).ownership().outgoing.is_some());
        if destroyed {
            cluster.control(1, Control::PeerDestroyed(GroupId(2)));
        } else {
            cluster.apply(1, &set("a", b"", 1_060_001));
        }
        cluster.settle();
        let failure = cluster.group(1).ownership().failure.unwrap();
        assert!(failure.contains(if destroyed { "destroyed" } else { "did not reply" }));
        assert_eq!(cluster.slots(), ["0-16383", "", ""]);
    }
}

#[test]
fn an_incomplete_copy_is_refused() {
    let mut cluster = Cluster::new();
    cluster.fill(500);
    cluster.start(1, 2, SlotRange::ALL, false);
    cluster.round();
    cluster.0[1].iter_mut().for_each(|kv| kv.partitions[0].clear());
    cluster.settle();
    assert!(cluster.group(1).ownership().failure.unwrap().contains("verification"));
    assert_eq!(cluster.group(1).export().count(), 500);
}

#[test]
fn the_old_snapshot_format_is_kept_until_the_first_handoff() {
    let mut cluster = Cluster::new();
    let first_tags = |cluster: &mut Cluster| {
        [1, 2, 3].map(|group| {
            cluster.group(group).begin_snapshot();
            let chunks = chunks(cluster.group(group));
            assert_eq!(restore(group, &chunks).digest(), cluster.group(group).digest());
            chunks[0][0]
        })
    };
    assert_eq!(first_tags(&mut cluster), [1, 1, 1]);
    cluster.start(1, 2, UPPER_HALF, false);
    cluster.settle();
    assert_eq!(first_tags(&mut cluster), [9, 9, 1]);
}

/// Entries, messages and snapshots of command version 2 must never change.
#[test]
fn the_formats_do_not_change() {
    let mut cluster = Cluster::new();
    let start =
        Control::Start { to: GroupId(2), range: UPPER_HALF, retire: false, batch_bytes: 64 };
    assert_eq!(start.encode_for(2)[..], *b"\x01\x1a\0\0\0\0\0\0\0\0\0\x02\x80\x40\xff\x7f\0\x40");
    cluster.fill(20);
    let pairs = [&b"field"[..], b"value"].into_iter();
    let entry = hash_set(1, b"foo", pairs, HashSet::Count);
    cluster.apply(1, &Write::Once { session: 9, write: 1, first: 1, entry: &entry }.encode(1));
    cluster.apply(1, &start.encode_for(2));
    let mut checksum = 0;
    loop {
        cluster.apply(1, &set("foo2", b"", 2));
        for group in [1, 2] {
            cluster.group(group).begin_snapshot();
            checksum = hash(checksum, &chunks(cluster.group(group)).concat());
        }
        if !cluster.round() {
            break;
        }
    }
    assert_eq!(checksum, 14_801_204_706_959_181_413);
}
