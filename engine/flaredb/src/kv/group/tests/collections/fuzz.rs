//! Runs every collection command with plausible and hostile arguments, and damaged encodings.

use std::collections::BTreeSet;

use test_support::settings::seeds;

use super::*;
use crate::kv::format::{codec, entry, query};
use crate::kv::partition::types::{Command, CommandId, Family, Operation};

const HOSTILE: &[&str] = &[
    "",
    "-0",
    "9223372036854775807",
    "-9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "4611686018427387904",
    "18446744073709551615",
    "18446744073709551615-18446744073709551615",
    "(18446744073709551615-18446744073709551615",
    "18446744073709551615-*",
    "(0-0",
    "0-0",
    "nan",
    "(nan",
    "inf",
    "-inf",
    "1e308",
    "-1.7e308",
    "1e400",
    "5e-324",
    "0x1p3",
    "(",
    "[",
    "-",
    "+",
    "*",
    "~",
    "=",
    "$",
    "\0",
    "\r\n",
    "[^\\",
    "count",
    "streams",
];
const KEYS: [&str; 11] = [
    "list", "set", "zset", "stream", "list2", "set2", "zset2", "stream2", "string", "sketch",
    "absent",
];

/// Builds commands from their documented syntax.
struct Generator {
    random: Workload,
    family: Family,
    /// The repetitions of each `...` in the current command, so that `numkeys` is usually right.
    repeats: u64,
}

impl Generator {
    fn pick<'a>(&mut self, all: &[&'a str]) -> &'a str {
        all[self.random.below(all.len() as u64) as usize]
    }

    fn word(&mut self, placeholder: &str) -> String {
        let small = self.random.below(12);
        match placeholder {
            literal if literal.starts_with(|c: char| !c.is_ascii_lowercase()) => literal.into(),
            "key" | "source" | "destination" if small == 0 => self.pick(&KEYS).into(),
            "key" | "otherkey" | "source" | "destination" => match self.family.kind() {
                Some(kind) => KEYS[kind as usize + 4 * (small as usize % 2)].into(),
                None if self.family == Family::HyperLogLog => "sketch".into(),
                None => self.pick(&["string", "string", "sketch"]).into(),
            },
            _ if self.random.below(5) == 0 => self.pick(HOSTILE).into(),
            "numkeys" | "numids" => self.repeats.to_string(),
            "encoding" => self.pick(&["u1", "i7", "u63", "i64"]).into(),
            "value" | "bit" if self.family == Family::Bitmap => (small % 2).to_string(),
            "pattern" if self.family == Family::Sort => self.pick(&["#", "nosort", "*"]).into(),
            "min-idle-time" => (small / 6).to_string(),
            "group" | "consumer" => self.pick(&["g", "g", "g", "h"]).into(),
            "pattern" => self.pick(&["*", "1*", "[0-5]:*"]).into(),
            "element" | "member" | "pivot" | "value" if small == 0 => "y".repeat(3000),
            _ if self.family == Family::Stream && placeholder.contains("id") => {
                self.pick(&["*", "5-1", "99-*", "100", "2000-1", ">"]).into()
            }
            "min" | "max" | "start" | "stop" if small < 6 => {
                self.pick(&["-", "+", "[1", "(5", "-inf", "+inf", "-1"]).into()
            }
            _ => (small as i64 - 2).to_string(),
        }
    }

    /// Appends words for one of the alternatives in `syntax`.
    fn expand(&mut self, syntax: &[&str], words: &mut Vec<String>) {
        let (mut alternatives, mut rest) = (vec![Vec::new()], syntax);
        while !rest.is_empty() {
            let mut depth = 0;
            let end = rest.iter().position(|token| {
                depth += i32::from(["[", "{"].contains(token));
                depth -= i32::from(["]", "}"].contains(token));
                depth == 0
            });
            let item;
            (item, rest) = rest.split_at(end.unwrap() + 1);
            let items = alternatives.last_mut().unwrap();
            match item {
                ["|"] => alternatives.push(Vec::new()),
                ["..."] => (1..self.repeats).for_each(|_| items.push(items[items.len() - 1])),
                _ => items.push(item),
            }
        }
        for item in &alternatives[self.random.below(alternatives.len() as u64) as usize] {
            match item {
                ["[", ..] if self.random.below(2) == 0 => {}
                [_, inner @ .., _] => self.expand(inner, words),
                _ => words.push(self.word(item[0])),
            }
        }
    }

    fn words(&mut self, family: Family, command: &Command) -> Vec<String> {
        (self.family, self.repeats) = (family, 1 + self.random.below(3));
        let spaced = |text: String, c| text.replace(c, &format!(" {c} "));
        let syntax = match command.name {
            "xinfo" => "STREAM key [FULL [COUNT count]] | GROUPS key | CONSUMERS key group",
            "xgroup" => {
                "{CREATE | SETID} key group id [MKSTREAM] [ENTRIESREAD count] | DESTROY key group \
                 | {CREATECONSUMER | DELCONSUMER} key group consumer"
            }
            _ => command.syntax,
        };
        let syntax = "[]{}|".chars().fold(syntax.to_owned(), spaced);
        let mut words = vec![command.name.to_owned()];
        self.expand(&syntax.split_whitespace().collect::<Vec<_>>(), &mut words);
        let at = 1 + self.random.below(words.len() as u64 - 1) as usize;
        match self.random.below(12) {
            0 => words.truncate(at),
            1 => words.insert(at + 1, self.pick(HOSTILE).into()),
            2 => words[at] = self.pick(HOSTILE).into(),
            _ => {}
        }
        words
    }
}

/// Returns the input after one RESP value.
fn skip_value(input: &[u8], resp3: bool) -> Option<&[u8]> {
    let end = input.iter().position(|byte| *byte == b'\r')?;
    let (line, rest) = (&input[1..end], input[end..].strip_prefix(b"\r\n")?);
    let len = std::str::from_utf8(line).ok()?.parse::<usize>().ok();
    let skip = |values| (0..values).try_fold(rest, |rest, _| skip_value(rest, resp3));
    match (input[0], resp3) {
        (b'+' | b':', _) | (b'_' | b',', true) => Some(rest),
        (b'$' | b'*', false) if line == b"-1" => Some(rest),
        (b'$', _) => rest.get(len?..)?.strip_prefix(b"\r\n"),
        (b'*', _) | (b'~', true) => skip(len?),
        (b'%', true) => skip(2 * len?),
        _ => None,
    }
}

/// Has a large and a small collection of each type, and a string.
fn populated() -> Kv {
    let mut kv = kv();
    for (kind, key) in Kind::ALL.into_iter().zip(KEYS) {
        fill(kind, key.as_bytes(), 0..40, 1).for_each(|entry| drop(one(&mut kv, entry)));
    }
    for line in ["rpush list2 1 2 1 3", "sadd set2 1 2 3", "zadd zset2 1 1 inf 2 -inf 3 1 4"] {
        call(&mut kv, line);
    }
    call(&mut kv, "pfadd sketch a b c");
    call(&mut kv, "xadd stream2 5-1 field value");
    for key in ["stream", "stream2"] {
        call(&mut kv, &format!("xgroup create {key} g 0"));
        call(&mut kv, &format!("xreadgroup group g g count 20 streams {key} >"));
    }
    one(&mut kv, set(b"string", b"1", Life::Forever, 1));
    kv
}

fn snapshot(kv: &mut Kv) -> Vec<Vec<u8>> {
    assert!(kv.begin_snapshot());
    drawn(kv, 1 << 20, |_| ())
}

/// Runs a command on two replicas. Returns whether it succeeded.
fn check(replicas: &mut [Kv; 2], words: &[String], resp3: bool, seed: u64) -> bool {
    let bytes: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
    let request = command(&bytes, resp3, seed % (1 << 16), 1);
    let Some((_, operation)) = Operation::of_entry(&request).or(Operation::of_query(&request))
    else {
        return false;
    };
    let watch = |kv: &mut Kv| KEYS.map(|key| version(kv, key.as_bytes()));
    let before = watch(&mut replicas[0]);
    let [reply, other] = replicas.each_mut().map(|kv| run(kv, &request));
    assert!(reply == other, "{words:?}: the replicas differ");
    let is_ok = match Answer::decode(&reply) {
        Some(Answer::Written(resp)) => {
            assert!(skip_value(resp, resp3) == Some(&[]), "{words:?}: {}", resp.escape_ascii());
            true
        }
        Some(Answer::Error(_)) => false,
        other => panic!("{words:?}: {other:?}"),
    };
    for ((key, before), after) in KEYS.into_iter().zip(before).zip(watch(&mut replicas[0])) {
        if before == after {
            continue;
        }
        assert!(is_ok, "{words:?} failed, but changed {key}");
        assert!(operation.keys().any(|named| named == key.as_bytes()), "{words:?} changed {key}");
        let lens = ["llen", "scard", "zcard"].map(|len| format!("{len} {key}"));
        let lens = lens.map(|line| call(&mut replicas[0], &line));
        let empty = lens.iter().filter(|len| *len == ":0").count();
        assert!(empty != 1, "{words:?} left {key} empty");
    }
    is_ok
}

/// Runs `count` variants of a command, and returns whether any succeeded.
fn fuzz(initial: &[Vec<u8>], id: CommandId, seed: u64, count: u64) -> bool {
    let mut generator = Generator { random: Workload::new(seed), family: id.family(), repeats: 1 };
    let mut replicas = [(); 2].map(|()| restored(initial).unwrap());
    let mut succeeded = false;
    for step in 0..count {
        // Other commands in between vary the data.
        let all = id.family().commands();
        let other = &all[generator.random.below(all.len() as u64) as usize];
        let command = if step % 3 == 2 { other } else { id.command() };
        let words = generator.words(id.family(), command);
        succeeded |= check(&mut replicas, &words, step % 2 == 0, seed + step) && step % 3 != 2;
    }
    assert_eq!(replicas[0].digest(), replicas[1].digest());
    check_accounting(&mut replicas[0]);
    succeeded
}

#[test]
fn no_arguments_cause_a_panic_a_malformed_reply_or_a_partial_change() {
    let initial = snapshot(&mut populated());
    let mut never_succeeded = BTreeSet::new();
    for family in Family::ALL {
        for id in (0..).map_while(|number| CommandId::new(family, number)) {
            let first = hash(0, id.command().name.as_bytes()) >> 40;
            let runs = seeds(1).filter(|seed| fuzz(&initial, id, first + seed, 60));
            never_succeeded.extend((runs.count() == 0).then_some(id.command().name));
        }
    }
    assert_eq!(never_succeeded, BTreeSet::new());
}

proptest! {
    #[test]
    fn damaged_entries_and_queries_get_a_reply(
        seed in 0..u64::from(u32::MAX),
        operands in proptest::collection::vec(prop_oneof![0..5u8, any::<u8>()], 0..24),
        (cut, at, flip) in (0..80usize, 2..40usize, any::<u8>()),
    ) {
        let family = Family::ALL[seed as usize % Family::ALL.len()];
        let chosen = &family.commands()[seed as usize / 16 % family.commands().len()];
        let mut generator = Generator { random: Workload::new(seed), family, repeats: 1 };
        let words = generator.words(family, chosen);
        let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
        let mut damaged = command(&words, false, seed, 1).to_vec();
        damaged.truncate(cut);
        if let Some(byte) = damaged.get_mut(at) {
            *byte ^= flip;
        }
        let arbitrary = [entry::COLLECTION, query::COLLECTION]
            .map(|operation| [codec::start(operation, 1, 0), operands.clone()].concat());
        let mut kv = kv();
        for data in arbitrary.into_iter().chain([damaged]) {
            let _ = (kv.command_version(&data), Operation::version(&data));
            let mut reply = Vec::new();
            kv.read(&data, &mut reply);
            prop_assert!(!reply.is_empty());
            prop_assert!(!one(&mut kv, data.into()).is_empty());
        }
    }
}
