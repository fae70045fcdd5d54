//! Whatever a node accepts at its limits, a node with the same settings restores from a backup.
//!
//! The seed chooses each key's database, name, TTL and sizes. A `TEST_SCALE` above 1 runs every
//! case with values of megabytes.

use test_support::ports;
use test_support::resp::text;
use test_support::resp::{Connection, Reply, connect};
use test_support::settings::{scaled, seed};

use crate::support::chaos::Rng;
use crate::support::site::{Site, flaredb, flaredb_in, run};

const MIB: usize = 1 << 20;
const HASH: &str = "HGETALL k; HPEXPIRETIME k FIELDS 1 f";
const STREAM: &str = "XINFO STREAM k FULL COUNT 0";

/// The writes that build the key `k`, and the reads that show all of it.
///
/// | Word | Stands for |
/// |---|---|
/// | `VALUE` | An argument of the greatest length, or else of a random one |
/// | `LAST`, `BIT` | The offset of the last byte or bit of the longest string |
/// | `MANY` | 200 distinct numbers. The command is repeated with others |
/// | `FILL2`, `FILL4` | That many arguments, of the greatest length that fits in one reply |
/// | `ID` | The highest stream ID |
const CASES: &[(&str, &str)] = &[
    ("SET k VALUE", "GET k"),
    ("SETRANGE k LAST x", "GET k"),
    ("SETBIT k BIT 1; APPEND k ", "GET k"),
    ("PFADD k MANY; PFDEBUG TODENSE k", "DUMP k"),
    ("INCRBYFLOAT k -1e1100", "GET k"),
    ("HINCRBYFLOAT k f 1e1100", HASH),
    ("HSET k f VALUE; HSET k  ; HPEXPIREAT k 70368744177663 FIELDS 1 f", HASH),
    ("HSET k FILL2", HASH),
    ("HSET k MANY", "HLEN k; HMGET k MANY"),
    ("RPUSH k VALUE; RPUSH k ; RPUSH k MANY", "LRANGE k 0 -1"),
    ("SADD k VALUE; SADD k MANY", "SORT k ALPHA"),
    ("ZADD k -inf VALUE; ZADD k inf a 5e-324 b -0 c; ZADD k MANY", "ZRANGE k 0 -1 WITHSCORES"),
    ("XADD k * FILL4", STREAM),
    ("XADD k * MANY; XADD k ID  ; XDEL k ID; XSETID k ID ENTRIESADDED 9223372036854775807", STREAM),
    ("XGROUP CREATE k VALUE ID MKSTREAM", STREAM),
    (
        "XADD k 1 f v; XADD k 2 f v; XGROUP CREATE k g 0; XREADGROUP GROUP g VALUE STREAMS k >; \
         XCLAIM k g  0 1 RETRYCOUNT 9223372036854775807; XDEL k 2; XSETID k 2 ENTRIESADDED 1",
        STREAM,
    ),
];

struct Generator {
    rng: Rng,
    value_max: usize,
    entry_max: usize,
}

impl Generator {
    fn longest_name(&self) -> usize {
        self.value_max.min(3 * MIB)
    }

    fn expand(&mut self, word: &str, round: usize) -> Vec<String> {
        let number = |n| format!("{}", 1_000_000_000_000 + 200 * round + n);
        vec![match word {
            "VALUE" if self.rng.below(4) > 0 => "v".repeat(self.value_max),
            "VALUE" => "v".repeat(self.rng.below(self.value_max as u64) as usize),
            "LAST" => (self.value_max - 1).to_string(),
            "BIT" => (8 * self.value_max - 1).to_string(),
            "ID" => format!("{0}-{0}", u64::MAX),
            "MANY" => return (0..200).map(number).collect(),
            "FILL2" | "FILL4" => {
                let count = word[4..].parse().unwrap();
                return vec!["v".repeat(self.value_max.min((28 * MIB - 100) / count)); count];
            }
            word => word.to_owned(),
        }]
    }

    fn write(&mut self, client: &mut Connection, line: &str) {
        for round in 0..if line.contains("MANY") { 7 } else { 1 } {
            let words = Vec::from_iter(line.split(' ').flat_map(|it| self.expand(it, round)));
            let reply = client.call(&words).unwrap();
            assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        }
    }

    /// Builds a key, and returns the commands that read it.
    fn key(&mut self, client: &mut Connection, case: usize) -> Vec<Vec<String>> {
        let (writes, reads) = CASES[case];
        let select = format!("SELECT {}", self.rng.pick(&[0, 1, 16_382]));
        let ttl = ["PERSIST k", "PEXPIREAT k 9223372036854775807", "PEXPIRE k 100000000"];
        for line in [&*select].into_iter().chain(writes.split("; ")).chain([*self.rng.pick(&ttl)]) {
            self.write(client, line);
        }
        let mut key = format!("{case}{}", self.rng.pick(&["", "{", "{}", "{tag}", "\r\n\0"]));
        if self.rng.below(3) == 0 {
            key += &"k".repeat(self.longest_name() - key.len());
        }
        assert_eq!(client.call(&["RENAME", "k", &key]).unwrap(), text("OK"));
        let mut expand = |word| if word == "k" { vec![key.clone()] } else { self.expand(word, 6) };
        let lines = [&select, "PEXPIRETIME k", "DBSIZE"].into_iter().chain(reads.split("; "));
        lines.map(|line| line.split(' ').flat_map(&mut expand).collect()).collect()
    }

    /// Adds users with the longest name, the most rules and the longest rules.
    fn users(&mut self, client: &mut Connection) {
        let set = |client: &mut Connection, line: String| {
            assert_eq!(client.run(&format!("ACL SETUSER {line}")), text("OK"), "{line:.20}");
        };
        let pattern = |length: usize| "p".repeat(length.min(self.value_max - 1));
        set(client, format!("{} on >secret ( +get ~{} )", "n".repeat(1024), pattern(2000)));
        if self.entry_max > 64 << 10 {
            set(client, format!("long on ~{} &* +@all", pattern((64 << 10) - 13)));
        }
        if self.value_max == 1024 {
            set(client, format!("many on{}", " (&* +@all)".repeat(2046)));
        }
    }
}

fn round_trip(value_max: usize, entry_max: usize, cases: impl Iterator<Item = usize>) {
    let seed = seed(1);
    let mut generator = Generator { rng: Rng::new(seed, value_max as u64), value_max, entry_max };
    let sites = [Site::new(), Site::new()];
    let [(_source, mut from), (_target, mut to)] = sites.each_ref().map(|site| {
        let standalone = ports::address();
        let settings = format!(
            "value_bytes_max = {value_max}\nsegment_bytes = {}\nstandalone = '{standalone}'\n\
             tuning.databases = 16383",
            4 * entry_max
        );
        (site.start(flaredb(), &settings), connect(standalone))
    });
    let keys = Vec::from_iter(cases.map(|case| (case, generator.key(&mut from, case))));
    generator.users(&mut from);
    let restore = *generator.rng.pick(&["restore", "restore --replace"]);
    for (tool, site) in ["backup", restore].into_iter().zip(&sites) {
        let line = format!("{tool} file --at {}", site.client);
        let (code, output) = run(flaredb_in(sites[0].dir.path()).args(line.split(' ')));
        assert_eq!(code, 0, "seed {seed}: {output}");
    }
    for (case, reads) in keys {
        for words in reads {
            let [saved, restored] = [&mut from, &mut to].map(|client| client.call(&words).unwrap());
            assert!(!matches!(saved, Reply::Error(_) | Reply::Nil), "{}: {saved:?}", words[0]);
            assert!(saved == restored, "seed {seed}: {} differs after {}", words[0], CASES[case].0);
        }
    }
    assert!(sites[0].call("ACL LIST") == sites[1].call("ACL LIST"), "the users differ");
}

/// Returns the cases that have `part`, or all in a scaled run.
fn cases_with(part: &str) -> impl Iterator<Item = usize> {
    let is_long = scaled(1u64) > 1;
    (0..CASES.len()).filter(move |case| is_long || CASES[*case].0.contains(part))
}

#[test]
fn the_default_limits_survive_a_backup() {
    round_trip(16 * MIB, 4 * MIB, cases_with("FILL4"));
}

#[test]
fn the_lowest_value_limit_survives_a_backup() {
    round_trip(1024, MIB, 0..CASES.len());
}

#[test]
fn the_highest_value_limit_survives_a_backup() {
    // The reads of other types would exceed the reply limit.
    round_trip(64 * MIB, 4 * MIB, 1..2);
}

#[test]
fn values_above_the_smallest_log_entry_survive_a_backup() {
    round_trip(64 << 10, 16 << 10, 0..CASES.len());
}
