//! Tests the sorted-set commands against a model.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{score, small};
use crate::kv::format::hash::hash;
use crate::kv::partition::types::set::tests::{Store, words};
use crate::kv::partition::types::tree::Tree;
use crate::kv::partition::types::{Kind, double};

type Model = BTreeMap<String, f64>;
type Ordered = Vec<(String, f64)>;

fn ordered(model: &Model) -> Ordered {
    let mut members: Ordered = model.clone().into_iter().collect();
    members.sort_by(|a, b| a.1.partial_cmp(&b.1).unwrap());
    members
}

/// Parses a reply of alternating members and scores.
fn scored(reply: Vec<String>) -> Ordered {
    reply.chunks(2).map(|pair| (pair[0].clone(), pair[1].parse().unwrap())).collect()
}

fn scores() -> impl Strategy<Value = f64> {
    let special =
        prop::sample::select(&[f64::INFINITY, f64::NEG_INFINITY, -0.0, 0.1, 1e18, -1e300]);
    prop_oneof![5 => (-8..8).prop_map(f64::from), 1 => special]
}

fn pairs() -> impl Strategy<Value = Ordered> {
    let member = (0..400u32).prop_map(|n| match n {
        0 => "m".repeat(65),
        1..100 => format!("m{n}"),
        _ => (i64::from(n) - 200).to_string(),
    });
    let len = prop_oneof![1..5usize, 50..200usize];
    len.prop_flat_map(move |len| prop::collection::vec((member.clone(), scores()), len))
}

/// Runs ZADD on both, and compares the number of added or changed members.
fn add(store: &mut Store, key: usize, model: &mut Model, option: &str, pairs: Ordered) {
    let list = words(pairs.iter().map(|(member, score)| format!("{score:e} {member}")));
    let mut changed = 0;
    for (member, score) in pairs {
        let applies = match (model.get(&member), option) {
            (None, _) => option != "xx",
            (Some(_), "nx") => false,
            (Some(old), "gt") => score > *old,
            (Some(old), "lt") => score < *old,
            (Some(old), _) => score != *old,
        };
        if applies {
            model.insert(member, score);
            changed += 1;
        }
    }
    assert_eq!(store.count(&format!("zadd {key} ch {option} {list}")), changed);
}

/// Returns the name and result of an operation, with the aggregate MAX.
fn combine(step: u8, a: &Model, b: &Model) -> (&'static str, Model) {
    let (name, keeps): (_, fn(bool, bool) -> bool) = match step % 3 {
        0 => ("zunion", |_, _| true),
        1 => ("zinter", |in_a, in_b| in_a && in_b),
        _ => ("zdiff", |_, in_b| !in_b),
    };
    let mut result = Model::new();
    for (member, score) in a.iter().chain(b) {
        if keeps(a.contains_key(member), b.contains_key(member)) {
            let total = result.entry(member.clone()).or_insert(*score);
            *total = total.max(*score);
        }
    }
    (name, result)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn sorted_sets_match_a_model(
        steps in prop::collection::vec(
            (0..15u8, 0..2usize, pairs(), -150..150i64, -150..150i64, scores(), scores()),
            1..30,
        ),
    ) {
        let (mut store, mut models) = (Store::new(), <[Model; 2]>::default());
        for (step, key, pairs, start, stop, min, max) in steps {
            let (all, model) = (ordered(&models[key]), &mut models[key]);
            let (count, len) = (pairs.len(), all.len() as i64);
            let absolute = |index: i64| if index < 0 { index + len } else { index };
            let in_ranks = |rank: &i64| (absolute(start)..=absolute(stop)).contains(rank);
            let by_rank = (0..len).filter(in_ranks).map(|rank| rank as usize);
            let by_score = all.iter().filter(|(_, score)| min < *score && *score <= max).cloned();
            let mut removed = Ordered::new();
            match step {
                0..6 => {
                    let option = ["ch", "ch", "nx", "xx", "gt", "lt"][usize::from(step)];
                    add(&mut store, key, model, option, pairs);
                }
                6 => {
                    let list = words(pairs.iter().map(|pair| &pair.0));
                    let found = pairs.iter().filter(|p| model.remove(&p.0).is_some()).count();
                    prop_assert_eq!(store.count(&format!("zrem {key} {list}")), found);
                }
                7 => {
                    let reversed: Ordered =
                        by_rank.clone().map(|rank| all[all.len() - 1 - rank].clone()).collect();
                    let command = format!("zrevrange {key} {start} {stop} withscores");
                    prop_assert_eq!(scored(store.run(&command)), reversed);
                    removed = by_rank.map(|rank| all[rank].clone()).collect();
                    let command = format!("zremrangebyrank {key} {start} {stop}");
                    prop_assert_eq!(store.count(&command), removed.len());
                }
                8 => {
                    removed = by_score.collect();
                    let command = format!("zremrangebyscore {key} ({min:e} {max:e}");
                    prop_assert_eq!(store.count(&command), removed.len());
                }
                9 => {
                    removed = all.iter().rev().take(count).cloned().collect();
                    let reply = store.run(&format!("zpopmax {key} {count}"));
                    prop_assert_eq!(&scored(reply), &removed);
                }
                10 => {
                    let offset = start.unsigned_abs() as usize % 8;
                    let page: Ordered = by_score.rev().skip(offset).take(count).collect();
                    let range =
                        format!("{key} {max:e} ({min:e} byscore rev limit {offset} {count}");
                    let reply = store.run(&format!("zrange {range} withscores"));
                    prop_assert_eq!(&scored(reply), &page);
                    prop_assert_eq!(store.count(&format!("zrangestore 0 {range}")), page.len());
                    models[0] = page.into_iter().collect();
                }
                11 => {
                    for (member, _) in pairs.iter().take(20) {
                        let rank = all.iter().position(|other| other.0 == *member);
                        let rank = rank.map_or("nil".to_owned(), |rank| rank.to_string());
                        prop_assert_eq!(store.run(&format!("zrank {key} {member}")), [rank]);
                    }
                }
                _ => {
                    let (name, result) = combine(step, &models[key], &models[1 - key]);
                    let options = if name == "zdiff" { "" } else { " aggregate max" };
                    let inputs = format!("2 {key} {}{options}", 1 - key);
                    let reply = store.run(&format!("{name} {inputs} withscores"));
                    prop_assert_eq!(scored(reply), ordered(&result));
                    prop_assert_eq!(store.count(&format!("{name}store 0 {inputs}")), result.len());
                    models[0] = result;
                }
            }
            removed.iter().for_each(|(member, _)| _ = models[key].remove(member));
            let reply = store.run(&format!("zrange {key} 0 -1 withscores"));
            prop_assert_eq!(scored(reply), ordered(&models[key]));
            let indexed = store.run(&format!("zscan {key} 0 count 1000")).split_off(1);
            prop_assert_eq!(&scored(indexed).into_iter().collect::<Model>(), &models[key]);
            let exists = store.encoding(&key.to_string(), Kind::SortedSet).is_some();
            prop_assert_eq!(exists, !models[key].is_empty());
        }
    }

    #[test]
    fn lexicographical_ranges_match_a_model(
        len in prop_oneof![1..128usize, 129..200usize],
        scores_rise: bool,
        bounds in prop::collection::vec(("[(\\[][01][0-9]{1,2}", "[(\\[][01][0-9]{1,2}"), 8),
    ) {
        let mut store = Store::new();
        let members: Vec<_> = (0..len).map(|n| format!("{n:03}")).collect();
        let pairs = (0..len).map(|n| format!("{} {n:03}", if scores_rise { n / 3 } else { 5 }));
        store.run(&format!("zadd k {}", words(pairs)));
        for (min, max) in bounds {
            let includes = |bound: &str, member: &str| bound.strip_prefix('[') == Some(member);
            let within = members.iter().map(String::as_str).filter(|m| {
                (*m > &min[1..] || includes(&min, m)) && (*m < &max[1..] || includes(&max, m))
            });
            let reply = store.run(&format!("zrangebylex k {min} {max}"));
            prop_assert_eq!(reply, within.collect::<Vec<_>>());
        }
    }
}

proptest! {
    #[test]
    fn stored_entries_keep_their_value_and_order(
        a in prop_oneof![any::<f64>(), (any::<i64>(), 0..64).prop_map(|(n, s)| (n >> s) as f64)],
        b in scores(),
        number in prop_oneof![Just(i64::MIN), Just(i64::MAX), any::<i64>(), -200..200i64],
    ) {
        prop_assert_eq!(score::to_ordered(a).partial_cmp(&score::to_ordered(b)), a.partial_cmp(&b));
        prop_assert_eq!(score::from_ordered(score::to_ordered(a)), a);
        for member in [number.to_string(), format!("0{number}")] {
            let page = [&[0, 1], &small::encode(member.as_bytes(), a)[..]].concat();
            let (_, entry) = small::find(&page, member.as_bytes()).unwrap();
            prop_assert_eq!((&entry.member()[..], entry.score()), (member.as_bytes(), a));
        }
    }
}

#[test]
fn members_with_the_same_scan_position_keep_their_own_scores() {
    let mut store = Store::new();
    store.run(&format!("zadd k 0 {}", "x".repeat(65)));
    assert_eq!(store.encoding("k", Kind::SortedSet), Some("skiplist"));
    let [a, b] = store.colliding_members("k", Kind::SortedSet);
    assert_eq!(store.count(&format!("zadd k 1 {a} 2 {b} -0 zero")), 3);
    assert_eq!(store.run(&format!("zmscore k {a} {b} zero")), ["1", "2", "0"]);
    assert_eq!(store.count(&format!("zrem k {a}")), 1);
    assert_eq!(store.run(&format!("zmscore k {a} {b}")), ["nil", "2"]);
}

#[test]
fn a_longer_member_with_the_same_scan_position_does_not_hide_a_member() {
    let mut store = Store::new();
    store.run(&format!("zadd k 0 {} 1 a", "x".repeat(65)));
    // Finding such a pair takes 2^32 hashes, so this forges the entry of the member "a\0".
    let mut db = store.db();
    let mut pages = db.open(b"k", Kind::SortedSet).unwrap().unwrap();
    let prefix = hash(pages.seed(), b"a").to_be_bytes();
    assert!(Tree::at(1).insert(&mut pages, &[&prefix[..4], b"a\0", &[0; 8]].concat()));
    assert_eq!(store.run("zscore k a"), ["1"]);
    assert_eq!(store.run("zrem k a a"), ["1"]);
}

#[test]
fn scores_are_summed_from_the_smallest_input_to_the_largest() {
    let mut store = Store::new();
    for command in ["zadd a 0.1 m 0 x 0 y", "zadd b 0.2 m 0 x", "zadd c 0.3 m"] {
        store.run(command);
    }
    for command in ["zunion 3 a b c withscores", "zinter 3 a b c withscores"] {
        let total = store.run(command).pop().unwrap();
        assert_eq!(double::parse(total.as_bytes()), Some(0.3 + 0.2 + 0.1));
        assert_ne!(double::parse(total.as_bytes()), Some(0.1 + 0.2 + 0.3));
    }
}

#[test]
fn no_score_becomes_nan() {
    Store::new().expect(
        true,
        "zadd up inf m => :1
        zadd down -inf m => :1
        zadd one 1 m => :1
        zincrby up -inf m => -ERR resulting score is not a number (NaN)
        zadd up 1 m nan n => -ERR value is not a valid float
        zrange up 0 -1 withscores => *1 *2 $1 m ,inf
        zunion 2 up down withscores => *1 *2 $1 m ,0
        zunion 2 one up weights 1 0 withscores => *1 *2 $1 m ,1
        zinter 2 up one weights 0 1 withscores => *1 *2 $1 m ,1
        zinter 2 one up weights 1 0 withscores => *1 *2 $1 m ,0
        zinter 2 one up weights 1 0 aggregate min withscores => *1 *2 $1 m ,1",
    );
}

#[test]
fn replies_are_those_of_redis() {
    Store::new().expect(
        true,
        "zadd z 1 a 2 b 3 c 4 d 5 e => :5
        sadd s a => :1
        zadd z nx 1 => -ERR syntax error
        zadd z nx gt 1 a => -ERR GT, LT, and/or NX options at the same time are not compatible
        zadd z incr 1 a 2 b => -ERR INCR option supports a single increment-element pair
        zadd z gt incr -1 a => _
        zadd none xx 1 a => :0
        zincrby n -0 a => ,-0
        zscore n a => ,0
        zrevrank z a withscore => *2 :4 ,1
        zcount z ( 1e400 => :5
        zcount z nan 1 => -ERR min or max is not a float
        zlexcount z a + => -ERR min or max not valid string range item
        zrange z 0 0 limit 1 -1 => *1 $1 a
        zrange z 0 5 byscore limit -1 2 => *0
        zrange z -9223372036854775808 -5 => *1 $1 a
        zrange z 4 9223372036854775807 => *1 $1 e
        zrangebyscore z 0 5 rev => -ERR syntax error
        zinter 2 z s weights 2 5 withscores => *1 *2 $1 a ,7
        zinter 2 z s aggregate count withscores => *1 *2 $1 a ,2
        zintercard 2 z z limit 3 => :3
        zdiffstore d 0 z => -ERR at least 1 input key is needed for 'zdiffstore' command
        zdiff 1 z weights 1 => -ERR syntax error
        zrandmember n -2 withscores => *2 *2 $1 a ,0 *2 $1 a ,0
        zpopmin z => *2 $1 a ,1
        zpopmin z 1 => *1 *2 $1 b ,2
        zpopmin z 0 => *0
        bzpopmax none z s 0 => *3 $1 z $1 e ,5
        bzpopmin z -1 => -ERR timeout is negative
        zmpop 1 z min count 0 => -ERR count should be greater than 0
        zmpop 2 z min => -ERR syntax error
        bzmpop 0 2 none z max count 9 => *2 $1 z *2 *2 $1 d ,4 *2 $1 c ,3
        bzmpop 0 1 z min => _",
    );
}
