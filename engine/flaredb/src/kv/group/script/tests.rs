//! Tests evaluation with a runner whose scripts are lists of encoded steps.

use std::sync::Arc;

use bytes::Bytes;
use engine::{
    ApplyBatch, Entry, EvaluationBatch, Index, LogId, NodeId, Replies, StateMachine, Term,
};

use super::*;
use crate::kv::format::entry::{self, ExpireIf, Life, Presence, SetAnswer, Step};
use crate::kv::format::query::{FieldAsk, LifeUnit};
use crate::kv::format::versions::COLLECTION_VERSION;
use crate::kv::format::{Answer, Query, Write, hash};
use crate::kv::group::Kv;
use crate::kv::partition::types::{CommandId, Operation};
use crate::slots::SlotRange;

const NOW: u64 = 1_800_000_000_000;
const ENTRY_BYTES: usize = 1 << 20;

/// Runs each argument as a step, and replies with the hash of all answers.
#[derive(Debug)]
struct Steps;

impl Runner for Steps {
    fn run(
        &self,
        call: &ScriptCall<'_>,
        _: &mut Context<'_>,
        store: &mut Store<'_>,
        reply: &mut Vec<u8>,
    ) -> bool {
        let mut answers = Vec::new();
        call.args.iter().for_each(|step| store.execute(Step::decode(step).unwrap(), &mut answers));
        reply.extend_from_slice(format!(":{}\r\n", hash(0, &answers) >> 1).as_bytes());
        call.source != b"abort"
    }
}

fn kv() -> Kv {
    let mut kv = Kv::new(SlotRange::ALL, 5, Arc::default());
    kv.set_script_runner(Box::new(Steps));
    kv
}

fn apply(kv: &mut Kv, entry: &Bytes) -> Vec<u8> {
    let entries = [Entry::command(LogId::new(Term(1), Index(1)), entry.clone())];
    let mut replies = Replies::default();
    kv.apply(&mut ApplyBatch::new(&entries, &mut replies));
    replies.reply(0).to_vec()
}

fn call(source: &str, writes: &[Bytes]) -> Bytes {
    let steps = Vec::from_iter(writes.iter().map(|write| Step::Write(write).encode()));
    let (source, args) = (source.as_bytes(), steps.iter().map(Vec::as_slice).collect());
    let keys = vec![&b"{t}"[..]];
    ScriptCall { source, keys, args, ..ScriptCall::default() }.encode()
}

fn request(entry: &[u8]) -> Bytes {
    Request { id: 1, entry, is_batch: false, is_starving: false }.encode(b"{t}")
}

/// Returns the entries to propose for the writes that the batch has taken.
fn evaluate(kv: &mut Kv, writes: &[Bytes], unix_ms: u64) -> Vec<Bytes> {
    let view = NodeView::new(NodeId(1), 1, Vec::new(), Vec::new(), 1, None);
    let mut all = writes.iter();
    let mut batch = EvaluationBatch::new(&mut all, &view, unix_ms, ENTRY_BYTES);
    kv.evaluate(&mut batch);
    let replacements = batch.into_replacements().into_iter().zip(writes);
    replacements.map(|(replacement, write)| replacement.unwrap_or(write.clone())).collect()
}

fn set(key: &[u8], value: &[u8], life: Life, stamp: u64) -> Bytes {
    let (presence, answer) = (Presence::Any, SetAnswer::Status);
    Write::Set { key, value, life, presence, answer }.encode(stamp)
}

fn collection(name: &str, args: &[&[u8]], seed: u64, stamp: u64) -> Bytes {
    Operation::encode(CommandId::named(name).unwrap(), false, || seed, stamp, args.iter().copied())
}

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = hash(self.0, b"next");
        self.0 % bound
    }

    /// A write to one of a few keys, most of which keep one type.
    fn write(&mut self, stamp: u64) -> Bytes {
        let kind = self.below(16);
        let family = if self.below(30) == 0 { self.below(6) } else { kind / 3 };
        let key = format!("{{t}}{family}{}", self.below(2));
        let to = format!("{{t}}{}{}", self.below(6), self.below(2));
        let (key, to, seed) = (key.as_bytes(), to.as_bytes(), self.below(1000));
        let member = format!("{:0>1$}", self.below(40), self.below(3) as usize * 700).into_bytes();
        let life = [Life::Forever, Life::In(30), Life::At(stamp as i64 + 20)][seed as usize % 3];
        let pair = [&member[..], b"v"].into_iter();
        match kind {
            0 => set(key, &member, life, stamp),
            1 => Write::Append { key, tail: &member, bytes_max: 1 << 20 }.encode(stamp),
            2 => Write::Expire { key: to, life: Life::In(400), when: ExpireIf(0) }.encode(stamp),
            3 | 4 => entry::hash_set_for(stamp, key, pair, life, None),
            5 => entry::hash_remove(stamp, key, pair),
            6 | 7 => collection("rpush", &[key, &member, &member], seed, stamp),
            8 => collection("lpop", &[key], seed, stamp),
            9 | 10 => collection("sadd", &[key, &member], seed, stamp),
            11 => collection("spop", &[key], seed, stamp),
            12 | 13 => collection("xadd", &[key, b"maxlen", b"9", b"*", b"*", &member], 0, stamp),
            14 => Write::Copy { key, to, replace: true }.encode(stamp),
            _ if seed % 2 == 0 => Write::Rename { key, to, only_if_absent: false }.encode(stamp),
            _ => entry::delete(stamp, [to].into_iter()),
        }
    }

    /// Scripts, transactions and plain writes.
    fn batch(&mut self, stamp: u64) -> Vec<Bytes> {
        let request = |random: &mut Self| {
            let writes = Vec::from_iter((0..1 + random.below(6)).map(|_| random.write(stamp)));
            let steps = Vec::from_iter(writes.iter().map(|write| Step::Write(write).encode()));
            match random.below(20) {
                0 => request(&call("abort", &writes)),
                1..=3 => entry::transaction(stamp, [].into_iter(), steps.iter().map(|s| &s[..])),
                4..=8 => writes[0].clone(),
                _ => request(&call("", &writes)),
            }
        };
        (0..8).map(|_| request(self)).collect()
    }
}

/// Everything about a partition that does not depend on the layout of its tables.
fn describe(kv: &Kv) -> String {
    let p = &kv.partitions[0];
    let hashes = p.table.iter().filter_map(|record| Some(record.head()?.hash));
    let mut fields = Vec::from_iter(hashes.map(|hash| (hash, p.fields.of(hash).count())));
    fields.sort_unstable();
    let counters = (p.record_bytes, p.fields.bytes(), p.expired, p.had_collections, p.clock);
    let indexes = (&p.deadlines, &p.fields.ttl_index, p.fields.numbers(), fields);
    let slot = p.slot_size(crate::slots::slot_of(b"t"));
    format!("{:x} {counters:?} {indexes:?} {slot} {}", kv.digest(), kv.gauges.keys.read())
}

#[test]
fn speculation_leaves_no_trace_and_predicts_every_entry() {
    let (mut leader, mut follower, mut random) = (kv(), kv(), Random(1));
    let (mut snapshot, mut scripts, mut snapshots) = (None::<(Kv, u64)>, 0, 0);
    for round in 0..400 {
        let stamp = NOW + 7 * round;
        let (writes, before) = (random.batch(stamp), describe(&leader));
        let entries = evaluate(&mut leader, &writes, stamp);
        assert_eq!(describe(&leader), before, "round {round}");
        let (restored, digest) = snapshot.get_or_insert_with(|| {
            assert!(leader.begin_snapshot());
            (kv(), leader.digest())
        });
        let mut chunk = Vec::new();
        let has_more = leader.snapshot_chunk(4000, &mut chunk);
        restored.restore_chunk(&chunk).unwrap();
        if !has_more {
            assert_eq!(restored.digest(), *digest, "the snapshot that ends in round {round}");
            (snapshot, snapshots) = (None, snapshots + 1);
        }
        for (entry, write) in entries.iter().zip(&writes) {
            let reply = apply(&mut leader, entry);
            assert_eq!(reply, apply(&mut follower, entry));
            if is_evaluated(write) {
                assert!(Verdict::of_reply(&reply).is_some(), "a conflict in round {round}");
                scripts += 1;
            }
        }
        assert_eq!(describe(&leader), describe(&follower), "round {round}");
    }
    assert!(scripts > 1000 && snapshots > 5, "{scripts} scripts, {snapshots} snapshots");
}

#[test]
fn the_effects_have_the_answers_that_the_script_saw() {
    let (mut kv, mut random) = (kv(), Random(2));
    for round in 0..300 {
        let stamp = NOW + 7 * round;
        let writes = Vec::from_iter((0..5).map(|_| random.write(stamp)));
        let entry = evaluate(&mut kv, &[request(&call("", &writes))], stamp).remove(0);
        let reply = apply(&mut kv, &entry);
        let Some(Answer::Answers(all)) = Answer::decode(&reply) else { panic!("{reply:?}") };
        let replayed = Vec::from_iter(all.iter().flatten().skip(2).take(5)).concat();
        let answer = format!("\":{}\r\n", hash(0, &replayed) >> 1).into_bytes();
        let expected = Verdict::Done { id: 1, answer, messages: Vec::new() };
        assert_eq!(Verdict::of_reply(&reply), Some(expected), "round {round}");
    }
}

#[test]
fn a_late_entry_keeps_stream_ids_and_absolute_expiry_times() {
    let (at_10, greater) = (Life::At(NOW as i64 + 10), ExpireIf(ExpireIf::GT));
    let writes = [
        collection("xadd", &[b"{t}s", b"maxlen", b"~", b"5", b"*", b"*", b"v"], 0, NOW),
        set(b"{t}n", b"1", Life::At(NOW as i64 + 10), NOW),
        Write::Add { key: b"{t}n", delta: 1 }.encode(NOW),
        set(b"{t}kept", b"1", Life::At(NOW as i64 + 10), NOW),
        Write::Persist(b"{t}kept").encode(NOW),
        entry::hash_set_for(NOW, b"{t}h", [&b"f"[..], b"5"].into_iter(), at_10, None),
        Write::HashAdd { key: b"{t}h", field: b"f", delta: 1 }.encode(NOW),
        Write::Expire { key: b"{t}old", life: Life::In(990), when: greater }.encode(NOW),
    ];
    let mut kv = kv();
    apply(&mut kv, &set(b"{t}old", b"1", Life::In(1000), NOW));
    let entry = evaluate(&mut kv, &[request(&call("", &writes))], NOW).remove(0);
    apply(&mut kv, &Write::AdvanceClock.encode(NOW + 50));
    let id = format!("{NOW}-0");
    assert!(apply(&mut kv, &entry).windows(id.len()).any(|part| part == id.as_bytes()));
    let unit = LifeUnit { millis: true, absolute: false };
    for (query, expected) in [
        (Query::Get(b"{t}n"), Answer::Nil),
        (Query::Get(b"{t}kept"), Answer::Bulk(b"1")),
        (Query::HashField { key: b"{t}h", field: b"f", ask: FieldAsk::Value }, Answer::Bulk(b"6")),
        (Query::Life { key: b"{t}old", unit }, Answer::Integer(950)),
    ] {
        let mut reply = Vec::new();
        kv.read(&query.encode(NOW + 50), &mut reply);
        assert_eq!(Answer::decode(&reply), Some(expected), "{query:?}");
    }
}

#[test]
fn a_rollback_counts_the_keys_of_released_slots_again() {
    let mut kv = kv();
    apply(&mut kv, &set(b"released", b"v", Life::In(1), NOW));
    let slot = crate::slots::slot_of(b"t");
    kv.partitions[0].set_slots(SlotRange { first: slot, last: slot }.into());
    let step = Step::Write(&set(b"{t}", b"v", Life::Forever, NOW)).encode();
    evaluate(&mut kv, &[entry::transaction(NOW + 9, [].into_iter(), [&step[..]].into_iter())], NOW);
    assert_eq!(kv.partitions[0].unowned, 1);
}

#[test]
fn a_panic_during_an_evaluation_leaves_the_state_not_intact() {
    let mut kv = kv();
    evaluate(&mut kv, &[request(&call("", &[set(b"{t}", b"v", Life::Forever, NOW)]))], NOW);
    assert_eq!(kv.is_intact(), Some(true));
    let invalid = ScriptCall { keys: vec![b"{t}"], args: vec![b""], ..ScriptCall::default() };
    let run = || evaluate(&mut kv, &[request(&invalid.encode())], NOW);
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err());
    assert_eq!(kv.is_intact(), Some(false));
}

#[test]
fn a_session_caches_a_result_but_not_a_conflict() {
    let call = call("", &[Write::Add { key: b"{t}", delta: 1 }.encode(NOW)]);
    let once = request(&Write::Once { session: 9, write: 1, first: 1, entry: &call }.encode(NOW));
    let mut kv = kv();
    let stale = evaluate(&mut kv, std::slice::from_ref(&once), NOW).remove(0);
    apply(&mut kv, &set(b"{t}", b"10", Life::Forever, NOW));
    assert_eq!(Answer::decode(&apply(&mut kv, &stale)), Some(Answer::Changed));
    let entries = evaluate(&mut kv, &[once.clone(), once.clone(), once], NOW);
    assert_eq!(entries.len(), 2, "nothing is speculated after a retry");
    let replies = Vec::from_iter(entries.iter().map(|entry| apply(&mut kv, entry)));
    assert!(Verdict::of_reply(&replies[0]).is_some() && replies[0] == replies[1]);
    let mut reply = Vec::new();
    kv.read(&Query::Get(b"{t}").encode(NOW), &mut reply);
    assert_eq!(Answer::decode(&reply), Some(Answer::Bulk(b"11")));
}

#[test]
fn no_version_may_log_a_request_and_effects_need_the_newest() {
    let (mut kv, call) = (kv(), call("", &[]));
    let step = Step::Write(&call).encode();
    let transaction = entry::transaction(NOW, [].into_iter(), [&step[..]].into_iter());
    for entry in [&request(&call), &call, &transaction] {
        assert_eq!(kv.command_version(entry), u8::MAX);
    }
    let effects = evaluate(&mut kv, &[request(&call)], NOW).remove(0);
    assert_eq!(kv.command_version(&effects), COLLECTION_VERSION);
}

#[test]
fn corrupt_requests_and_verdicts_do_not_panic_or_change_anything() {
    let (mut kv, mut random) = (kv(), Random(3));
    let valid = request(&call("", &[]));
    let entry = evaluate(&mut kv, std::slice::from_ref(&valid), NOW).remove(0);
    let (reply, before) = (apply(&mut kv, &entry), describe(&kv));
    for _ in 0..3000 {
        let mut corrupt = |bytes: &[u8]| {
            let mut bytes = bytes[..2 + random.below(bytes.len() as u64 - 1) as usize].to_vec();
            let at = random.below(bytes.len() as u64) as usize;
            bytes[at] = random.below(256) as u8;
            bytes
        };
        Verdict::of_reply(&corrupt(&reply));
        let entries = evaluate(&mut kv, &[corrupt(&valid).into()], NOW);
        assert!(!is_evaluated(&entries[0]));
    }
    assert_eq!(describe(&kv), before);
}

#[test]
fn a_script_whose_writes_return_too_much_to_forward_has_no_effect() {
    let mut kv = kv();
    apply(&mut kv, &set(b"{t}", &vec![0; 3 << 20], Life::Forever, NOW));
    let digest = kv.digest();
    let mut writes = vec![Write::GetExpire { key: b"{t}", life: Life::Keep }.encode(0); 21];
    writes.push(Write::Take(b"{t}").encode(0));
    let effects = evaluate(&mut kv, &[request(&call("", &writes))], NOW).remove(0);
    let verdict = Verdict::of_reply(&apply(&mut kv, &effects));
    assert!(matches!(verdict, Some(Verdict::Aborted { .. })));
    assert_eq!(kv.digest(), digest);
}
