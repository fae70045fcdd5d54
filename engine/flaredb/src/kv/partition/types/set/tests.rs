//! Tests the set commands against a model, and provides the harness for sorted sets too.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::algebra::Operation::{Difference, Intersection};
use super::algebra::{Aggregate, Combination, Input};
use super::storage::Set;
use crate::kv::format::Answer;
use crate::kv::format::hash::hash;
use crate::kv::format::versions::COLLECTION_VERSION;
use crate::kv::partition::Partition;
use crate::kv::partition::types::{CommandId, Db, DbMut, Kind, Limits, Meter, Operation};

/// A partition that runs commands.
pub(crate) struct Store {
    partition: Partition,
    seed: u64,
    version: u8,
}

impl Store {
    pub(crate) fn new() -> Self {
        Self::of_version(COLLECTION_VERSION)
    }

    fn of_version(version: u8) -> Self {
        Self { partition: Partition::scratch(7, 0), seed: 0, version }
    }

    /// Returns the RESP reply to a command whose words are separated by single spaces.
    pub(crate) fn raw(&mut self, line: &str, is_resp3: bool) -> String {
        let mut words = line.split(' ');
        let id = CommandId::named(words.next().unwrap()).unwrap();
        self.seed += 1;
        let data = Operation::encode(id, is_resp3, || self.seed, 0, words.map(str::as_bytes));
        let data = match self.version {
            9 => Operation::with_bulk_limits(data),
            8 => [&data[..12], &[data[12] + 4], &data[13..]].concat().into(),
            _ => data,
        };
        assert_eq!(Operation::version(&data), Some(self.version));
        let (_, operation) = Operation::of_entry(&data).or(Operation::of_query(&data)).unwrap();
        let mut out = Vec::new();
        operation.apply(&mut self.partition, &mut out);
        let mark = if matches!(Answer::decode(&out), Some(Answer::Error(_))) { "-" } else { "" };
        format!("{mark}{}", std::str::from_utf8(&out[1..]).unwrap())
    }

    /// Returns the values in a RESP2 reply, without its structure.
    pub(crate) fn run(&mut self, line: &str) -> Vec<String> {
        let value = |line: &str| match line {
            "$-1" | "*-1" => Some("nil".to_owned()),
            _ if line.starts_with(['$', '*']) => None,
            _ => Some(line.strip_prefix(':').unwrap_or(line).to_owned()),
        };
        self.raw(line, false).lines().filter_map(value).collect()
    }

    pub(crate) fn count(&mut self, line: &str) -> usize {
        self.run(line)[0].parse().unwrap()
    }

    pub(crate) fn encoding(&self, key: &str, kind: Kind) -> Option<&'static str> {
        Db::new(&self.partition, 0).get(key.as_bytes(), kind).unwrap().map(|it| it.encoding())
    }

    pub(crate) fn db(&mut self) -> DbMut<'_> {
        DbMut::new(&mut self.partition)
    }

    pub(crate) fn digest(&self) -> u64 {
        self.partition.digest()
    }

    /// Runs lines of the form `command => reply`, with spaces for the reply's line ends.
    pub(crate) fn expect(&mut self, is_resp3: bool, script: &str) {
        for line in script.trim().lines() {
            let (command, expected) = line.trim().split_once(" => ").unwrap();
            let reply = self.raw(command, is_resp3).replace("\r\n", " ");
            assert_eq!(reply.trim_end(), expected, "{command}");
        }
    }

    /// Returns two members that have the same scan position in this key.
    pub(crate) fn colliding_members(&self, key: &str, kind: Kind) -> [String; 2] {
        let seed = Db::new(&self.partition, 0).get(key.as_bytes(), kind).unwrap().unwrap().seed();
        let mut seen = std::collections::HashMap::new();
        let collision = |n: u32| {
            let other = seen.insert(hash(seed, n.to_string().as_bytes()) >> 32, n)?;
            Some([other.to_string(), n.to_string()])
        };
        (1_000_000..).find_map(collision).unwrap()
    }
}

pub(crate) fn words<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(" ")
}

/// Returns the members in a reply, which must be distinct.
fn distinct(members: Vec<String>) -> BTreeSet<String> {
    let set: BTreeSet<_> = members.iter().cloned().collect();
    assert_eq!(set.len(), members.len());
    set
}

/// Runs of members: integers of each width, short strings, and a few long ones.
fn members() -> impl Strategy<Value = Vec<String>> {
    let len = prop_oneof![8 => 1..6i64, 3 => 40..140i64, 1 => 400..600i64];
    (0..12, -20..100i64, len).prop_map(|(style, first, len)| {
        let member = |n: i64| match style {
            0..6 => n.to_string(),
            6 => (n << 15).to_string(),
            7 => (n << 53).to_string(),
            8 if n % 7 == 0 => format!("{n:065}"),
            8 => format!("0{n}"),
            _ => format!("m{n}"),
        };
        (first..first + len).map(member).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn sets_match_a_model(
        steps in prop::collection::vec((0..12u8, 0..3usize, 0..3usize, members()), 1..30),
    ) {
        let (mut store, mut model) = (Store::new(), <[BTreeSet<String>; 3]>::default());
        for (step, a, b, members) in steps {
            let (list, count) = (words(&members), members.len());
            match step {
                0..4 => {
                    let added = members.into_iter().filter(|m| model[a].insert(m.clone())).count();
                    prop_assert_eq!(store.count(&format!("sadd {a} {list}")), added);
                }
                4 => {
                    let removed = members.iter().filter(|m| model[a].remove(*m)).count();
                    prop_assert_eq!(store.count(&format!("srem {a} {list}")), removed);
                }
                5 => {
                    let popped = distinct(store.run(&format!("spop {a} {count}")));
                    prop_assert_eq!(popped.len(), count.min(model[a].len()));
                    prop_assert!(popped.iter().all(|m| model[a].remove(m)));
                }
                6 => {
                    let moved = model[a].remove(&members[0]) && {
                        model[b].insert(members[0].clone());
                        true
                    };
                    let command = format!("smove {a} {b} {}", members[0]);
                    prop_assert_eq!(store.count(&command), usize::from(moved));
                }
                7 => {
                    let found = words(members.iter().map(|m| u8::from(model[a].contains(m))));
                    prop_assert_eq!(words(store.run(&format!("smismember {a} {list}"))), found);
                }
                8 => {
                    let sample = distinct(store.run(&format!("srandmember {a} {count}")));
                    prop_assert_eq!(sample.len(), count.min(model[a].len()));
                    prop_assert!(sample.is_subset(&model[a]));
                    let common = (&model[a] & &model[b]).len().min(count);
                    let command = format!("sintercard 2 {a} {b} limit {count}");
                    prop_assert_eq!(store.count(&command), common);
                }
                _ => {
                    let (name, result) = match step {
                        9 => ("sunion", &model[a] | &model[b]),
                        10 => ("sinter", &model[a] & &model[b]),
                        _ => ("sdiff", &model[a] - &model[b]),
                    };
                    prop_assert_eq!(&distinct(store.run(&format!("{name} {a} {b}"))), &result);
                    prop_assert_eq!(store.count(&format!("{name}store 0 {a} {b}")), result.len());
                    model[0] = result;
                }
            }
            prop_assert_eq!(store.count(&format!("scard {a}")), model[a].len());
            let exists = store.encoding(&a.to_string(), Kind::Set).is_some();
            prop_assert_eq!(exists, !model[a].is_empty());
        }
        for (key, expected) in model.iter().enumerate() {
            prop_assert_eq!(&distinct(store.run(&format!("smembers {key}"))), expected);
        }
    }

    #[test]
    fn a_scan_returns_each_lasting_member_once_while_others_change(
        lasting in 1..400u32,
        count in 5..40,
        changes in prop::collection::vec((any::<bool>(), 0..300u32, 1..60u32), 12),
        is_sorted: bool,
    ) {
        let mut store = Store::new();
        let (family, score) = if is_sorted { ("z", "1 ") } else { ("s", "") };
        let add = words((0..lasting).map(|n| format!("{score}lasting{n}")));
        store.run(&format!("{family}add k {add}"));
        let (mut cursor, mut seen, mut changes) = ("0".to_owned(), Vec::new(), changes.into_iter());
        loop {
            if let Some((adds, first, len)) = changes.next() {
                let (verb, score) = if adds { ("add", score) } else { ("rem", "") };
                let others = words((first..first + len).map(|n| format!("{score}other{n}")));
                store.run(&format!("{family}{verb} k {others}"));
                if is_sorted {
                    store.run(&format!("zincrby k -7 lasting{}", first % lasting));
                }
            }
            let mut page = store.run(&format!("{family}scan k {cursor} count {count} match l*"));
            cursor = page.remove(0);
            seen.extend(page.into_iter().step_by(1 + usize::from(is_sorted)));
            if cursor == "0" {
                break;
            }
        }
        prop_assert_eq!(distinct(seen), (0..lasting).map(|n| format!("lasting{n}")).collect());
    }
}

#[test]
fn a_scan_page_does_not_separate_members_with_the_same_position() {
    let mut store = Store::new();
    store.run(&format!("sadd k {}", "x".repeat(65)));
    let pair = store.colliding_members("k", Kind::Set);
    assert_eq!(store.count(&format!("sadd k {}", words(&pair))), 2);
    let first = store.run("sscan k 0 count 1");
    let second = store.run(&format!("sscan k {} count 1", first[0]));
    assert_eq!((&second[0][..], first.len() + second.len()), ("0", 2 + 3));
    assert_eq!(store.run("sscan k 4294967296"), ["0"]);
}

#[test]
fn encodings_change_at_the_thresholds_of_redis() {
    let mut store = Store::new();
    for (key, members, encoding) in [
        ("a", words(0..512), "intset"),
        ("a", words(0..513), "hashtable"),
        ("b", words(0..127) + " x", "listpack"),
        ("b", "y".to_owned(), "hashtable"),
        ("c", words(0..128) + " x", "hashtable"),
        ("d", "x".repeat(64), "listpack"),
        ("d", "x".repeat(65), "hashtable"),
    ] {
        store.run(&format!("sadd {key} {members}"));
        assert_eq!(store.encoding(key, Kind::Set), Some(encoding), "{key}");
    }
    let ascending = [i64::MIN, -(1 << 31) - 1, -32769, -32768, -1, 0, 32767, 32768, i64::MAX];
    for at in [5, 4, 6, 3, 7, 2, 1, 8, 0] {
        store.run(&format!("sadd e {}", ascending[at]));
    }
    assert_eq!(words(store.run("smembers e")), words(ascending));
}

#[test]
fn samples_are_uniform_and_equal_on_replicas() {
    let run = || {
        let mut store = Store::new();
        store.run(&format!("sadd k {}", words((0..130).map(|n| format!("m{n}")))));
        let mut draws = BTreeMap::<String, u32>::new();
        let commands = ["srandmember k -6500"].into_iter().chain(["srandmember k 65"; 100]);
        for member in commands.flat_map(|command| store.run(command)) {
            *draws.entry(member).or_default() += 1;
        }
        assert!(draws.len() == 130 && draws.values().all(|n| (60..140).contains(n)), "{draws:?}");
        (draws, store.run("spop k 50"), store.run("sunionstore u k k"), store.digest())
    };
    assert_eq!(run(), run());
}

/// The digests pin the pages that each version writes.
#[test]
fn bulk_changes_of_version_9_have_the_results_of_version_8() {
    let run = |version| {
        let mut store = Store::of_version(version);
        store.run("sadd d 1");
        let [first, second] = store.colliding_members("d", Kind::Set);
        store.run(&format!("sadd s {second} {first} {} {}", words(0..4000), "long".repeat(900)));
        store.run(&format!("zadd z {}", words((0..6000).map(|n| format!("{} m{n}", n % 50)))));
        let replies = [
            "sunionstore d s",
            "sadd d added",
            &format!("smismember d {first} {second} 3999 4000"),
            "smembers d",
            "zunionstore d 2 s z",
            "zscan d 0 count 20000",
            "zremrangebyrank d 100 2100",
            "zscan d 0 count 20000",
            "zremrangebyrank d 1000 -1000",
            "zscan d 0 count 20000",
            "zrangestore z d 5 -5",
            "zrange z 0 -1 withscores",
        ];
        (replies.map(|command| store.run(command)), store.digest())
    };
    let ((old, old_digest), (new, new_digest)) = (run(8), run(9));
    assert!(old == new && new[2] == ["1", "1", "1", "0"] && new[10] == ["1990"]);
    assert_eq!((old_digest, new_digest), (0xe985_2dde_7156_0d14, 0x5475_674a_8f54_66c0));
}

#[test]
fn lookahead_changes_neither_the_result_nor_the_work() {
    let mut store = Store::new();
    store.run("sadd b 0");
    let [first, second] = store.colliding_members("b", Kind::Set);
    let multiples = |of| words((0..30_000).step_by(of));
    store.run(&format!("sadd a {first} {second} {}", multiples(3)));
    store.run(&format!("sadd b {second} {}", multiples(2)));
    store.run(&format!("sadd c {first} {second} {}", words(9000..40_000)));
    store.run(&format!("sadd d {}", multiples(5)));
    let db = Db::new(&store.partition, 0);
    let input = |key| Input::new(db.get(&[key], Kind::Set).unwrap().map(Set::new));
    for (operation, keys, limit, len) in [
        (Intersection, "abc", None, 3501),
        (Intersection, "abc", Some(900), 900),
        (Difference, "adbc", None, 1200),
    ] {
        let inputs: Vec<_> = keys.bytes().map(input).collect();
        let run = |work_max| {
            let meter = Meter::new(Limits::BULK);
            let mut all =
                Combination::new(operation, &inputs, Aggregate::Sum, limit, &meter).unwrap();
            while !all.advance(&inputs, work_max, &meter).unwrap() {}
            (Vec::from_iter(all.into_result().iter().map(|it| (it.0.to_vec(), it.1))), meter.work())
        };
        let (at_once, in_steps) = (run(u64::MAX), run(10_000));
        assert!(at_once == in_steps, "{keys}");
        assert_eq!(at_once.0.len(), len, "{keys}");
    }
    store.run(&format!("zadd z {}", words((0..5000).map(|n| format!("{n} {}", n * 6)))));
    store.run(&format!("zadd y {}", words((0..9000).map(|n| format!("{n} {}", n * 3)))));
    assert_eq!(store.count("zinterstore x 3 z a y"), 4500);
    assert_eq!(store.run("zmscore x 6 26994 27000"), ["4", "13498", "nil"]);
}

#[test]
fn too_much_work_is_refused_without_a_change() {
    let mut store = Store::new();
    store.run(&format!("sadd k {}", words(0..500)));
    let (before, keys) = (store.digest(), words(["k"; 2001]));
    for command in ["sunionstore k", "sinterstore k", "sdiffstore k", "zunionstore k 2001"] {
        let reply = store.raw(&format!("{command} {keys}"), false);
        assert!(reply.starts_with("-ERR the command would read more than 1000000"), "{reply}");
    }
    assert_eq!(store.count(&format!("sintercard 2001 {keys} limit 1")), 1);
    assert!(store.raw("srandmember k -100001", false).starts_with("-ERR a random sample"));
    assert_eq!(store.digest(), before);

    let (member, meter) = (vec![0; 1 << 20], Meter::new(Limits::ORIGINAL));
    let copy = |count, members| super::batch::Batch::copy(count, members, &meter);
    let members = |count| vec![(super::member::Member::Bytes(&member), 1.0); count];
    assert!(copy(64, members(64)).is_ok() && copy(65, members(65)).is_err());
    assert!(copy(100_001, members(0)).is_err());
}

#[test]
fn replies_are_those_of_redis() {
    Store::new().expect(
        true,
        "sadd s a b a => :2
        zadd z 1 a => :1
        smembers s => ~2 $1 a $1 b
        spop none => _
        spop none 1 => ~0
        spop s 0 => ~0
        spop z -1 => -ERR value is out of range, must be positive
        spop s 1 1 => -ERR syntax error
        srandmember s 5 => *2 $1 a $1 b
        srandmember none -5 => *0
        smove none z a => :0
        smove s z a => -WRONGTYPE Operation against a key holding the wrong kind of value
        sinter none z => -WRONGTYPE Operation against a key holding the wrong kind of value
        sintercard 0 s => -ERR numkeys should be greater than 0
        sintercard 3 s => -ERR Number of keys can't be greater than number of args
        sintercard 1 s limit x => -ERR LIMIT can't be negative
        sscan none 0 bad => *2 $1 0 *0
        sscan s 5 count 1 => *2 $1 0 *2 $1 a $1 b
        sscan s -1 => -ERR invalid cursor
        sscan s 0 count 0 => -ERR syntax error
        sinterstore z s none => :0
        sadd z a => :1",
    );
}
