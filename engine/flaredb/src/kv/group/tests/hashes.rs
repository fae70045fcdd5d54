//! Hashes against a simple model, and transactions.

use super::*;
use crate::kv::format::entry::{
    FieldAnswer, HashSet, Step, hash_expire, hash_remove, hash_set, hash_set_for, transaction,
};
use crate::kv::format::query::{Drawn, FieldAsk, HashPart, hash_lives, versions};

/// Values and deadlines of fields.
type Hash = BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>;

/// The value of a key in the model.
#[derive(Clone, Debug, PartialEq)]
enum Value {
    String(Vec<u8>),
    Hash(Hash),
}

#[derive(Clone, Debug)]
enum Act {
    SetString(u8),
    SetFields(u8, u8, u8, HashSet),
    RemoveFields(u8, u8, u8),
    Add(u8, u8, i64),
    AddFloat(u8, u8),
    SetFor(u8, u8, u8, Life, Option<bool>),
    Expire(u8, u8, u8, Life, ExpireIf),
    Wait(u8),
    Rename(u8, u8, bool),
    Copy(u8, u8, bool),
    Delete(u8),
    Clear,
}

fn act() -> impl Strategy<Value = Act> {
    let how = proptest::sample::select(&[HashSet::Count, HashSet::Status, HashSet::Absent][..]);
    let when = proptest::sample::select(&[0u8, 1, 2, 4, 8][..]);
    let parts = (0u8..4, 0u8..6, 0u8..6, how, -3i64..4, life(), when);
    (0u8..28, parts).prop_map(|(kind, (key, a, b, how, delta, life, when))| match kind {
        0 => Act::SetString(key),
        1..7 => Act::SetFields(key, a, b, how),
        7..10 => Act::RemoveFields(key, a, b),
        10..12 => Act::Add(key, a, delta),
        12..14 => Act::Rename(key, a % 4, delta < 0),
        14 => Act::Delete(key),
        15 => Act::AddFloat(key, a),
        16..18 => Act::Copy(key, a % 4, delta < 0),
        18..20 => Act::SetFor(key, a, b, life, [None, Some(false), Some(true)][b as usize % 3]),
        20..24 => Act::Expire(key, a, b, life, ExpireIf(when)),
        24..27 => Act::Wait(when * 4),
        _ if delta == 0 => Act::Clear,
        _ => Act::Delete(key),
    })
}

fn key(n: u8) -> [u8; 2] {
    [b'k', b'0' + n]
}

fn field(n: u8) -> Vec<u8> {
    vec![b'f'; usize::from(n)]
}

fn entry_of(act: &Act, now: u64) -> Bytes {
    match *act {
        Act::SetString(k) => set(&key(k), b"string", Life::Forever, now),
        Act::Wait(_) => Write::AdvanceClock.encode(now),
        Act::SetFor(k, a, b, life, present) => {
            let (a, b) = (field(a), field(b));
            hash_set_for(now, &key(k), [&a[..], b"5", &b, b"6"].into_iter(), life, present)
        }
        Act::Expire(k, a, b, life, when) => {
            let (a, b) = (field(a), field(b));
            let names = [&a[..], &b].into_iter();
            hash_expire(now, &key(k), names, life, when, FieldAnswer::Fate)
        }
        Act::SetFields(k, a, b, how) => {
            let pairs = [&field(a)[..], b"1", &field(b), &[b'0' + a]].map(<[u8]>::to_vec);
            hash_set(now, &key(k), pairs.iter().map(Vec::as_slice), how)
        }
        Act::RemoveFields(k, a, b) => {
            hash_remove(now, &key(k), [&field(a)[..], &field(b)].into_iter())
        }
        Act::Add(k, a, delta) => {
            Write::HashAdd { key: &key(k), field: &field(a), delta }.encode(now)
        }
        Act::Rename(k, to, only_if_absent) => {
            Write::Rename { key: &key(k), to: &key(to), only_if_absent }.encode(now)
        }
        Act::AddFloat(k, a) => {
            Write::HashAddFloat { key: &key(k), field: &field(a), delta: b"3e0" }.encode(now)
        }
        Act::Copy(k, to, replace) => {
            Write::Copy { key: &key(k), to: &key(to), replace }.encode(now)
        }
        Act::Delete(k) => delete(now, [&key(k)[..]].into_iter()),
        Act::Clear => Write::Clear.encode(now),
    }
}

/// Removes expired data from the model.
fn remove_expired(model: &mut BTreeMap<u8, Value>, now: u64) {
    for value in model.values_mut() {
        if let Value::Hash(hash) = value {
            hash.retain(|_, (_, deadline)| deadline.is_none_or(|at| at >= now));
        }
    }
    model.retain(|_, value| !matches!(value, Value::Hash(hash) if hash.is_empty()));
}

fn apply_to(model: &mut BTreeMap<u8, Value>, act: &Act, now: u64) {
    remove_expired(model, now);
    let clock = Model { clock: now, ..Model::default() };
    // A field whose deadline has been reached is removed immediately.
    let put = |hash: &mut Hash, name: Vec<u8>, value: Vec<u8>, deadline: Option<u64>| {
        if deadline.is_some_and(|at| at <= now) {
            hash.remove(&name);
        } else {
            hash.insert(name, (value, deadline));
        }
    };
    let hash = |model: &mut BTreeMap<u8, Value>, k: u8| match model.get(&k) {
        None => Some(Hash::new()),
        Some(Value::Hash(hash)) => Some(hash.clone()),
        Some(Value::String(_)) => None,
    };
    match *act {
        Act::SetString(k) => {
            model.insert(k, Value::String(b"string".to_vec()));
        }
        Act::SetFields(k, a, b, how) => {
            let Some(mut hash) = hash(model, k) else { return };
            if how == HashSet::Absent && hash.contains_key(&field(a)) {
                return;
            }
            hash.insert(field(a), (b"1".to_vec(), None));
            hash.insert(field(b), (vec![b'0' + a], None));
            model.insert(k, Value::Hash(hash));
        }
        Act::SetFor(k, a, b, life, present) => {
            let Some(mut hash) = hash(model, k) else { return };
            let there = [a, b].map(|name| hash.contains_key(&field(name)));
            if present.is_some_and(|present| there.iter().any(|there| *there != present)) {
                return;
            }
            for (name, value) in [(a, b"5"), (b, b"6")] {
                let before = hash.get(&field(name)).and_then(|(_, deadline)| *deadline);
                put(&mut hash, field(name), value.to_vec(), clock.deadline(life, before));
            }
            model.insert(k, Value::Hash(hash));
        }
        Act::Expire(k, a, b, life, when) => {
            let Some(mut hash) = hash(model, k) else { return };
            for name in [a, b].map(field) {
                let Some((value, before)) = hash.get(&name).cloned() else { continue };
                let after = clock.deadline(life, before);
                if when.allows(before, after) && !(life == Life::Forever && before.is_none()) {
                    put(&mut hash, name, value, after);
                }
            }
            model.insert(k, Value::Hash(hash));
        }
        Act::Wait(_) => {}
        Act::RemoveFields(k, a, b) => {
            let Some(mut hash) = hash(model, k) else { return };
            hash.remove(&field(a));
            hash.remove(&field(b));
            model.insert(k, Value::Hash(hash));
        }
        // Floats without a fraction are formatted like integers.
        Act::AddFloat(k, a) => apply_to(model, &Act::Add(k, a, 3), now),
        Act::Copy(k, to, replace) => {
            if let Some(value) = model.get(&k).filter(|_| replace || !model.contains_key(&to)) {
                model.insert(to, value.clone());
            }
        }
        Act::Add(k, a, delta) => {
            let Some(mut hash) = hash(model, k) else { return };
            let (value, _) = hash.entry(field(a)).or_insert((b"0".to_vec(), None));
            let sum = number::parse_i64(value).expect("an integer") + delta;
            *value = sum.to_string().into_bytes();
            model.insert(k, Value::Hash(hash));
        }
        Act::Rename(k, to, only_if_absent) => {
            if model.contains_key(&k) && !(only_if_absent && model.contains_key(&to)) {
                let value = model.remove(&k).expect("it is there");
                model.insert(to, value);
            }
        }
        Act::Delete(k) => {
            model.remove(&k);
        }
        Act::Clear => model.clear(),
    }
    model.retain(|_, value| !matches!(value, Value::Hash(hash) if hash.is_empty()));
}

/// The answer to a query if the group clock were at its stamp.
fn ask_then(kv: &mut Kv, query: &Query<'_>, stamp: u64) -> Vec<u8> {
    let answer = ask(kv, query, stamp);
    match Answer::decode(&answer) {
        Some(Answer::Behind { then, .. }) => then.to_vec(),
        _ => answer,
    }
}

/// Returns the value of a key, as queries report it at `now`.
fn look(kv: &mut Kv, k: u8, now: u64) -> Option<Value> {
    let key = key(k);
    let kind = ask_then(kv, &Query::Kind(&key), now);
    match &kind[..] {
        b"+none" => None,
        b"+string" => Some(Value::String(ask(kv, &Query::Get(&key), now)[1..].to_vec())),
        _ => {
            let all = ask_then(kv, &Query::HashAll { key: &key, part: HashPart::Both }, now);
            let Some(Answer::Map(items)) = Answer::decode(&all) else { panic!("{all:?}") };
            let flat: Vec<Vec<u8>> = items.iter().map(|item| item.unwrap().to_vec()).collect();
            let unit = LifeUnit { millis: true, absolute: true };
            let names = flat.iter().step_by(2).map(Vec::as_slice);
            let lives = hash_lives(now, &key, unit, names);
            let (_, lives) = Query::decode(&lives).unwrap();
            let lives = ask_then(kv, &lives, now);
            let Some(Answer::Answers(lives)) = Answer::decode(&lives) else { panic!("{lives:?}") };
            let deadlines = lives.iter().map(|life| match Answer::decode(life.unwrap()) {
                Some(Answer::Integer(-1)) => None,
                Some(Answer::Integer(at)) => Some(at as u64),
                other => panic!("{other:?}"),
            });
            let pair =
                |(pair, deadline): (&[Vec<u8>], _)| (pair[0].clone(), (pair[1].clone(), deadline));
            let hash: Hash = flat.chunks(2).zip(deadlines).map(pair).collect();
            let size = ask_then(kv, &Query::HashSize(&key), now);
            assert_eq!(Answer::decode(&size), Some(Answer::Integer(hash.len() as i64)));
            Some(Value::Hash(hash))
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(test_support::settings::scaled(32)))]

    #[test]
    fn hashes_do_what_the_model_does(acts in proptest::collection::vec(act(), 0..80)) {
        let (mut kv, mut model) = (kv(), BTreeMap::new());
        let mut now = 1000;
        for act in &acts {
            now += if let Act::Wait(ms) = act { u64::from(*ms) } else { 0 };
            one(&mut kv, entry_of(act, now));
            apply_to(&mut model, act, now);
            for later in [now, now + 7] {
                let mut model = model.clone();
                remove_expired(&mut model, later);
                for k in 0..4 {
                    let seen = look(&mut kv, k, later);
                    prop_assert_eq!(seen, model.get(&k).cloned(), "at {} after {:?}", later, act);
                }
            }
        }
        kv.begin_snapshot();
        let pieces = snapshots::drawn(&mut kv, 64, |_| ());
        let mut copy = snapshots::restored(&pieces).unwrap();
        prop_assert_eq!(copy.digest(), kv.digest());
        prop_assert_eq!(copy.partitions[0].record_bytes, kv.partitions[0].record_bytes);
        prop_assert_eq!(copy.partitions[0].fields.bytes(), kv.partitions[0].fields.bytes());
        // The fields of deleted hashes are freed too, at the same point on every replica.
        for _ in 0..8 {
            now += 5;
            one(&mut kv, Write::AdvanceClock.encode(now));
            one(&mut copy, Write::AdvanceClock.encode(now));
            prop_assert_eq!(copy.digest(), kv.digest());
        }
        remove_expired(&mut model, now);
        let fields: usize = model.values().map(|value| match value {
            Value::Hash(hash) => hash.len(),
            Value::String(_) => 0,
        }).sum();
        prop_assert_eq!(kv.partitions[0].fields.table.len(), fields);
        prop_assert_eq!(copy.partitions[0].fields.table.len(), fields);
    }
}

proptest! {
    /// A restored replica removes the remaining expired data at the same log entries.
    #[test]
    fn who_begins_with_a_snapshot_goes_the_same_way(
        acts in proptest::collection::vec(act(), 0..80),
        many in 0usize..100,
    ) {
        let mut kv = kv();
        let names: Vec<_> = (0..many).map(|n| n.to_string().into_bytes()).collect();
        let pairs = names.iter().flat_map(|name| [&name[..], b"7"]);
        one(&mut kv, hash_set_for(1000, &key(0), pairs, Life::In(9), None));
        let (mut now, mut copy) = (1000, None);
        for (nth, act) in acts.iter().enumerate() {
            now += if let Act::Wait(ms) = act { u64::from(*ms) } else { 0 };
            let reply = one(&mut kv, entry_of(act, now));
            if let Some(copy) = &mut copy {
                prop_assert_eq!(one(copy, entry_of(act, now)), reply);
                prop_assert_eq!(copy.digest(), kv.digest(), "after {:?}", act);
            } else if nth >= acts.len() / 3 {
                kv.begin_snapshot();
                copy = snapshots::restored(&snapshots::drawn(&mut kv, 64, |_| ())).ok();
                prop_assert!(copy.is_some());
            }
        }
    }
}

/// Each entry removes only some of the expired fields.
#[test]
fn many_fields_die_at_once_and_nobody_sees_them() {
    let mut kv = kv();
    let names: Vec<Vec<u8>> = (0..5000).map(|n| format!("f{n}").into_bytes()).collect();
    let pairs = || names.iter().flat_map(|name| [&name[..], b"7"]);
    one(&mut kv, hash_set_for(1000, b"h", pairs(), Life::In(10), None));
    one(&mut kv, hash_set(1000, b"h", [&b"stays"[..], b"1"].into_iter(), HashSet::Count));
    one(&mut kv, hash_set_for(1000, b"gone", pairs(), Life::In(10), None));
    let size = |kv: &mut Kv, key| ask(kv, &Query::HashSize(key), 1011);
    assert!(matches!(Answer::decode(&size(&mut kv, b"h")), Some(Answer::Behind { .. })));

    // These commands all use fields that have expired but have not been removed yet.
    let last = &names[4999];
    let add = Write::HashAdd { key: b"h", field: last, delta: 1 }.encode(1011);
    assert_eq!(Answer::decode(&one(&mut kv, add)), Some(Answer::Integer(1)));
    assert!(kv.partitions[0].fields.table.len() > 9000, "they are buried by and by");
    let again = [&names[4998][..], b"8", &names[4997], b"9"].into_iter();
    let set = one(&mut kv, hash_set(1011, b"h", again, HashSet::Count));
    assert_eq!(Answer::decode(&set), Some(Answer::Integer(2)));
    let removed = one(&mut kv, hash_remove(1011, b"h", [&names[4996][..]].into_iter()));
    assert_eq!(Answer::decode(&removed), Some(Answer::Integer(0)));
    assert_eq!(Answer::decode(&size(&mut kv, b"h")), Some(Answer::Integer(4)));
    assert_eq!(ask(&mut kv, &Query::Kind(b"gone"), 1011), b"+none");
    let copy = Write::Copy { key: b"h", to: b"i", replace: false }.encode(1011);
    assert_eq!(Answer::decode(&one(&mut kv, copy)), Some(Answer::Integer(1)));
    assert_eq!(Answer::decode(&size(&mut kv, b"i")), Some(Answer::Integer(4)));
    for _ in 0..15 {
        one(&mut kv, Write::AdvanceClock.encode(1011));
    }
    assert_eq!((kv.partitions[0].fields.table.len(), kv.partitions[0].table.len()), (8, 2));
    assert!(!kv.partitions[0].fields.ttl_index.any_expires(0, u64::MAX));
}

#[test]
fn a_large_hash_is_scanned_whole_and_goes_in_bounded_steps() {
    let mut kv = kv();
    let name = |i: u32| format!("field {i}").into_bytes();
    for i in 0..20_000 {
        one(&mut kv, hash_set(1, b"h", [&name(i)[..], b"v"].into_iter(), HashSet::Count));
    }
    let (mut from, mut seen) = (0, std::collections::BTreeSet::new());
    loop {
        let query = Query::HashScan { key: b"h", from, count: 100, pattern: b"*" };
        let page = ask(&mut kv, &query, 1);
        let Some(Answer::Page { next, items }) = Answer::decode(&page) else { panic!("no page") };
        assert!(items.len() <= 2 * 110);
        seen.extend(items.iter().step_by(2).map(|field| field.unwrap().to_vec()));
        match next {
            Some(place) => from = place,
            None => break,
        }
    }
    assert_eq!(seen.len(), 20_000);

    one(&mut kv, set(b"h", b"a string now", Life::Forever, 1));
    assert!(kv.partitions[0].fields.table.len() >= 19_000, "nothing takes long");
    let mut entries = 0;
    while kv.partitions[0].fields.table.len() > 0 {
        one(&mut kv, Write::AdvanceClock.encode(1));
        entries += 1;
    }
    assert!((50..200).contains(&entries), "{entries} entries");
}

#[test]
fn a_transaction_is_taken_whole_or_not_at_all() {
    let mut kv = kv();
    one(&mut kv, set(b"a", b"1", Life::Forever, 1));
    let mut asked = Vec::new();
    kv.read(&versions(1, [&b"a"[..], b"none"].into_iter()), &mut asked);
    let Some(Answer::Array(found)) = Answer::decode(&asked) else { panic!("{asked:?}") };
    let known: Vec<Vec<u8>> = found.iter().map(|version| version.unwrap().to_vec()).collect();

    let add = Write::Add { key: b"a", delta: 1 }.encode(1);
    let wrong = hash_set(1, b"a", [&b"f"[..], b"v"].into_iter(), HashSet::Count);
    let nested = transaction(1, std::iter::empty(), std::iter::empty());
    let get = Query::HashField { key: b"a", field: b"f", ask: FieldAsk::Value }.encode(1);
    let steps = [
        Step::Write(&add),
        Step::Write(&wrong),
        Step::Write(&nested),
        Step::Read(&get),
        Step::Known(b"+PONG\r\n"),
        Step::Write(&add),
    ]
    .map(|step| step.encode());
    let watched = [&b"a"[..], &known[0], b"none", &known[1]];
    let entry = transaction(1, watched.into_iter(), steps.iter().map(Vec::as_slice));

    let reply = one(&mut kv, entry.clone());
    let Some(Answer::Answers(answers)) = Answer::decode(&reply) else { panic!("{reply:?}") };
    let answers: Vec<_> = answers.iter().map(|one| Answer::decode(one.unwrap()).unwrap()).collect();
    assert_eq!((answers[0], answers[5]), (Answer::Integer(2), Answer::Integer(3)));
    assert_eq!([answers[1], answers[3]], [Answer::Error(WRONG_TYPE.as_bytes()); 2]);
    assert!(matches!(answers[2], Answer::Error(_)), "no transaction in another");
    assert_eq!(answers[4], Answer::Written(b"+PONG\r\n"));

    // The entry itself has changed the key that it depended on.
    assert_eq!(Answer::decode(&one(&mut kv, entry)), Some(Answer::Changed));
    assert_eq!(ask(&mut kv, &Query::Get(b"a"), 1), b"$3");
}

#[test]
fn a_transaction_is_taken_whole_although_its_answers_are_cut_short() {
    const LONG: usize = 1 << 20;
    let mut kv = kv();
    one(&mut kv, set(b"long", &vec![b'x'; LONG], Life::Forever, 1));
    let get = Step::Read(&Query::Get(b"long").encode(1)).encode();
    let take = Write::GetExpire { key: b"long", life: Life::Forever }.encode(1);
    let add = Write::Add { key: b"a", delta: 1 }.encode(1);
    let mut steps = vec![get; 60];
    steps.extend(vec![Step::Write(&take).encode(); 60]);
    steps.push(Step::Write(&add).encode());
    let entry = transaction(1, std::iter::empty(), steps.iter().map(Vec::as_slice));
    let reply = one(&mut kv, entry);
    assert!(reply.len() < 66 * LONG, "{} bytes", reply.len());
    let Some(Answer::Answers(answers)) = Answer::decode(&reply) else { panic!("no answers") };
    let answers: Vec<_> = answers.iter().map(|one| Answer::decode(one.unwrap()).unwrap()).collect();
    assert!(matches!((answers[3], answers[4]), (Answer::Bulk(_), Answer::Error(_))));
    assert!(matches!((answers[60], answers[119]), (Answer::Bulk(_), Answer::Error(_))));
    assert_eq!(answers[120], Answer::Integer(1), "what it writes is written");
}

#[test]
fn fields_are_drawn_evenly_and_different_ones_are_different() {
    let mut kv = kv();
    let name = |i: u32| format!("{i}").into_bytes();
    for fields in [10u32, 12_000] {
        let from = kv.partitions[0].fields.table.len() as u32;
        for i in from..fields {
            one(&mut kv, hash_set(1, b"h", [&name(i)[..], b"v"].into_iter(), HashSet::Count));
        }
        let mut draw = |drawn, seed| {
            let reply =
                ask(&mut kv, &Query::HashRandom { key: b"h", drawn, values: false, seed }, 1);
            let Some(Answer::Array(items)) = Answer::decode(&reply) else { panic!("{reply:?}") };
            items.iter().map(|field| field.unwrap().to_vec()).collect::<Vec<_>>()
        };
        for count in [1, 7, u64::from(fields), u64::from(fields) + 9] {
            let drawn = draw(Drawn::Different(count), count);
            let different: std::collections::BTreeSet<_> = drawn.iter().collect();
            assert_eq!(drawn.len() as u64, count.min(fields.into()));
            assert_eq!(different.len(), drawn.len(), "{count} of {fields}");
        }
        let drawn = draw(Drawn::Any(20_000), 3);
        let mut tens = [0; 10];
        drawn.iter().for_each(|field| tens[usize::from(field.last().unwrap() - b'0')] += 1);
        assert!(tens.iter().all(|n| (1700..2300).contains(n)), "{tens:?} of {fields}");
    }
}
