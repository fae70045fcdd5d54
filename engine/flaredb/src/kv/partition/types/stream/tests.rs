//! Stream commands against replies recorded from Redis 8, and against a model.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::kv::format::Answer;
use crate::kv::partition::Partition;
use crate::kv::partition::types::{CommandId, Operation};

/// Returns the RESP reply on one line, without the lengths of bulk strings.
fn run(partition: &mut Partition, is_resp3: bool, command: &str) -> String {
    let mut words = command.split(' ');
    let id = CommandId::named(&words.next().unwrap().to_lowercase()).unwrap();
    let data = Operation::encode(id, is_resp3, || 0, 0, words.map(str::as_bytes));
    let (_, operation) = Operation::of_entry(&data).or(Operation::of_query(&data)).unwrap();
    let mut reply = Vec::new();
    operation.apply(partition, &mut reply);
    let Some(Answer::Written(text) | Answer::Error(text)) = Answer::decode(&reply) else {
        panic!("{command}: {reply:?}");
    };
    let lines = std::str::from_utf8(text).unwrap().lines();
    Vec::from_iter(lines.filter(|line| !line.starts_with('$') || *line == "$-1")).join(" ")
}

/// Runs lines of the form `command => reply`. A reply that ends in `...` is a prefix.
fn check(is_resp3: bool, script: &str) {
    let mut partition = Partition::scratch(0, 0);
    for line in script.trim().lines() {
        let (command, expected) = line.trim().split_once(" => ").unwrap();
        let reply = run(&mut partition, is_resp3, command);
        match expected.strip_suffix("...") {
            Some(prefix) => assert!(reply.starts_with(prefix), "{command}: {reply}"),
            None => assert_eq!(reply, expected, "{command}"),
        }
    }
}

#[test]
fn ids_only_increase() {
    check(
        false,
        "XADD s 0-0 a b => ERR The ID specified in XADD must be greater than 0-0
        XADD s NOMKSTREAM * a b => $-1
        XSETID s 1 => ERR no such key
        XADD s 0-* a b => 0-1
        XADD s 5 a b => 5-0
        XADD s 5 a b => ERR The ID specified in XADD is equal or smaller...
        XADD s 4-* a b => ERR The ID specified in XADD is equal or smaller...
        XADD s 5-* a b c => ERR wrong number of arguments for 'xadd' command
        XADD s KEEPREF 5-* a b => 5-1
        XADD s 10- a b => ERR Invalid stream ID specified as stream command argument
        XADD s 99999999999999-18446744073709551615 a b => 99999999999999-18446744073709551615
        XADD s 99999999999999-* a b => ERR The ID specified in XADD is equal or smaller...
        XADD s * a b => 100000000000000-0
        XSETID s 7 => ERR The ID specified in XSETID is smaller than the target stream top item
        XSETID s 100000000000000 ENTRIESADDED 4 => ERR The entries_added specified...
        XSETID s 1 MAXDELETEDID 2 => ERR The ID specified in XSETID is smaller than the provided...
        XSETID s 18446744073709551615-18446744073709551615 => +OK
        XADD s * a b => ERR The stream has exhausted the last possible ID...
        XLEN s => :5",
    );
}

#[test]
fn ranges_and_reads_reply_as_redis() {
    check(
        false,
        "XRANGE s - + COUNT 0 => *0
        XADD s 1-1 a b => 1-1
        XADD s 1-2 c d a b => 1-2
        XADD s 2-0 a e => 2-0
        XRANGE s (1-1 1 => *1 *2 1-2 *4 c d a b
        XREVRANGE s + - COUNT 1 => *1 *2 2-0 *2 a e
        XREVRANGE s - + => *0
        XRANGE s - + COUNT 0 => *-1
        XRANGE s - (0-0 => ERR invalid end ID for the interval
        XRANGE s (- + => ERR Invalid stream ID...
        XREAD COUNT 1 BLOCK 0 STREAMS none s 0 1 => *1 *2 s *1 *2 1-1 *2 a b
        XREAD STREAMS s $ => *-1
        XDEL s 2 2 9 => :1
        XDEL s 1-1 x => ERR Invalid stream ID...
        XREAD STREAMS s + => *1 *2 s *1 *2 1-2 *4 c d a b
        XREAD BLOCK -1 STREAMS s 0 => ERR timeout is negative
        XREAD BLOCK 0.5 STREAMS s 0 => ERR timeout is not an integer or out of range
        XREAD STREAMS s t 0 => ERR Unbalanced 'xread' list of streams...
        XREAD NOACK STREAMS s 0 => ERR The NOACK option is only supported by XREADGROUP...
        XTRIM s MAXLEN 1 LIMIT 1 => ERR syntax error, LIMIT cannot be used without the special...
        XTRIM s MINID = 9 => :2
        XINFO GROUPS s => *0
        XINFO CONSUMERS s g => NOGROUP No such consumer group 'g' for key name 's'
        XINFO STREAM s => *20 length :0 radix-tree-keys :0 radix-tree-nodes :0 \
            last-generated-id 2-0 max-deleted-entry-id 2-0 entries-added :3 \
            recorded-first-entry-id 0-0 groups :0 first-entry $-1 last-entry $-1",
    );
    check(
        true,
        "XADD s 1-1 a b => 1-1
        XREAD STREAMS s 0 => %1 s *1 *2 1-1 *2 a b
        XREAD STREAMS s 1-1 => _
        XINFO STREAM s FULL => %9 length :1 radix-tree-keys :0 radix-tree-nodes :0 \
            last-generated-id 1-1 max-deleted-entry-id 0-0 entries-added :1 \
            recorded-first-entry-id 1-1 entries *1 *2 1-1 *2 a b groups *0",
    );
}

#[test]
fn approximate_trimming_removes_whole_batches() {
    let partition = &mut Partition::scratch(0, 0);
    for n in 1..=550 {
        run(partition, false, &format!("XADD small {n} f v"));
    }
    for (options, removed) in [
        ("MAXLEN ~ 451", ":0"),
        ("MAXLEN ~ 0 LIMIT 199", ":100"),
        ("MINID ~ 350 LIMIT 0", ":200"),
        ("MAXLEN ~ 0", ":250"),
    ] {
        assert_eq!(run(partition, false, &format!("XTRIM small {options}")), removed, "{options}");
    }
    for n in 1..=20 {
        run(partition, false, &format!("XADD large MAXLEN ~ 3 {n} f {}", "v".repeat(5000)));
    }
    assert_eq!(run(partition, false, "XLEN large"), ":3");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// The IDs cross byte boundaries, and there are more lists of field names than schemas.
    #[test]
    fn a_stream_matches_its_model(steps in vec((0..40, 0..300_u64, 0..50_usize), 1..400)) {
        let (partition, mut model) = (&mut Partition::scratch(0, 0), BTreeMap::new());
        let mut last = (0, 0);
        for (choice, number, name) in steps {
            let chosen = model.keys().copied().nth(number as usize % 20).unwrap_or((1, 0));
            let (ms, sequence) = chosen;
            let command = match choice {
                0 => {
                    while model.len() > name {
                        model.pop_first();
                    }
                    format!("XTRIM s MAXLEN {name}")
                }
                1 => {
                    model = model.split_off(&chosen);
                    format!("XTRIM s MINID {ms}-{sequence}")
                }
                2..8 => {
                    model.remove(&chosen);
                    format!("XDEL s {ms}-{sequence}")
                }
                _ => {
                    last = (last.0 + number % 2 * number * number, last.1 + number + 1);
                    let (name, value) = ("n".repeat(name * 5), "v".repeat(name));
                    let fields = format!("{name} {number} f {value}");
                    model.insert(last, format!(" *2 {}-{} *4 {fields}", last.0, last.1));
                    format!("XADD s {}-{} {fields}", last.0, last.1)
                }
            };
            prop_assert!(!run(partition, false, &command).starts_with("ERR"));
            let near = Vec::from_iter(model.range(..=chosen).rev().take(2).map(|(_, e)| &e[..]));
            let found = run(partition, false, &format!("XREVRANGE s {ms}-{sequence} - COUNT 2"));
            prop_assert_eq!(found, format!("*{}{}", near.len(), near.concat()));
        }
        let all = format!("*{}{}", model.len(), String::from_iter(model.into_values()));
        prop_assert_eq!(run(partition, false, "XRANGE s - +"), all);
    }
}
