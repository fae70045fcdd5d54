//! Commands at the numbers of `docs/flaredb/LIMITS.md`, and just above them.

mod connections;
mod data;
mod scripts;

use flaredb::Settings;
use flaredb::resp::reply::Reply;

use crate::common::commands::{exec, fill};
use crate::common::{Client, Host, settings, show};

const MIB: usize = 1 << 20;

/// A limit, the command that asks for a given amount, and a part of the error above the limit.
type Row<'a> = (usize, &'a dyn Fn(usize) -> String, &'a str);

struct Session(Host, Client);

impl Session {
    fn new() -> Self {
        let mut host = Host::new(1);
        let client = host.connect_standalone();
        Self(host, client)
    }

    fn ask(&mut self, command: &str) -> Reply {
        self.1.ask(&mut self.0, command)
    }

    /// With two groups, `b` and `c` are in the first, and `a` and `d` in the second.
    fn with_scripts(groups: u64, value_bytes_max: usize) -> Self {
        let mut host =
            Host::with_scripts(Settings { value_bytes_max, ..settings(groups as usize) });
        let mut client = host.connect_standalone();
        client.text(&mut host, "FLUSHALL");
        Self(host, client)
    }

    fn text(&mut self, command: &str) -> String {
        show(&self.ask(command))
    }

    /// Runs commands that are separated by `; `, and returns the last raw reply. Text in double
    /// quotes is one argument.
    fn run(&mut self, commands: &str) -> String {
        let last = commands.split("; ").fold(Vec::new(), |_, command| {
            let parts = command.split('"').zip([' ', '"'].into_iter().cycle());
            let words = parts.flat_map(|(part, separator)| part.split(separator));
            let words = Vec::from_iter(words.filter(|it| !it.is_empty()).map(str::as_bytes));
            self.1.raw(&mut self.0, &words)
        });
        String::from_utf8_lossy(&last).into_owned()
    }

    /// Runs commands with each number in place of `#`. Only `above` may give an error.
    #[track_caller]
    fn check_between(&mut self, commands: &str, [within, above]: [usize; 2], error: &str) {
        let [refusal, reply] =
            [above, within].map(|n| self.run(&commands.replace('#', &n.to_string())));
        assert!(refusal.contains(error), "{commands:.99}, {above}: {refusal:.200}");
        assert!(!reply.contains('-'), "{commands:.99}, {within}: {reply:.200}");
    }

    fn fill(&mut self, command: &str, words: &str, count: usize) {
        fill(&mut self.0, &mut self.1, command, words, count);
    }

    fn check(&mut self, rows: &[Row<'_>]) {
        for (limit, command, error) in rows {
            let (above, within) = (command(limit + 1), command(*limit));
            let refusal = show(&self.ask(&above));
            assert!(refusal.contains(error), "{above:.40}: {refusal:.99}");
            let reply = self.ask(&within);
            assert!(!matches!(reply, Reply::Error(_)), "{within:.40}: {}", show(&reply));
        }
    }

    /// Returns the length of the array at this path of the reply.
    fn len(&mut self, command: &str, path: &[usize]) -> usize {
        let items = |reply| match reply {
            Reply::Array(items) => items,
            other => panic!("{command}: {}", show(&other)),
        };
        path.iter().fold(items(self.ask(command)), |mut all, at| items(all.swap_remove(*at))).len()
    }
}

#[test]
fn commands_on_strings_and_patterns() {
    let mut session = Session::new();
    for (key, len) in [("k", MIB), ("{k}128", 128), ("{k}129", 129)] {
        session.ask(&format!("SETRANGE {key} {} x", len - 1));
    }
    session.ask("RPUSH list a");
    session.ask(&format!("HSET hash {} v", "a".repeat(1_000_000)));
    session.check(&[
        (1000, &|n| format!("BLPOP{} 0", " list".repeat(n)), "at most"),
        (1024, &|n| format!("BITOP OR {{k}}to k{}", " {k}none".repeat(n - 1)), "1 GiB"),
        (100_000, &|n| format!("PFCOUNT{}", " h".repeat(n)), "100000 keys"),
        (100_000, &|n| format!("PFMERGE{}", " h".repeat(n)), "100000 keys"),
        (128, &|n| format!("LCS k {{k}}{n} LEN"), "134217728"),
        (16, &|n| format!("HSCAN hash 0 MATCH *{}b", "a".repeat(n - 1)), "too long to match"),
    ]);
}

#[test]
fn commands_on_many_members() {
    let mut session = Session::new();
    session.fill("SADD s", "m#", 100_002);
    session.fill("ZADD z", "# #", 200_002);
    session.fill("HSET h", "# v", 10_001);
    for (command, words) in [("SSCAN s", 1), ("ZSCAN z", 2), ("HSCAN h", 2)] {
        for (count, found) in [(9999, 9999), (10_001, 10_000)] {
            assert_eq!(session.len(&format!("{command} 0 COUNT {count}"), &[1]), found * words);
        }
    }
    session.check(&[
        (100_000, &|n| format!("HRANDFIELD h -{n}"), "100000"),
        (100_000, &|n| format!("SRANDMEMBER s {n}"), "100000"),
        (100_000, &|n| format!("ZRANDMEMBER z -{n}"), "100000"),
        (100_000, &|n| format!("SPOP s {n}"), "100000"),
        (100_000, &|n| format!("ZPOPMIN z {n}"), "100000"),
    ]);
    session.fill("MSET", "{k}# v", 10_001);
    assert_eq!(
        [9999, 10_001].map(|n| session.len(&format!("SCAN 0 COUNT {n}"), &[1])),
        [9999, 10_000]
    );
}

#[test]
fn a_page_ends_with_the_name_that_fills_it() {
    for (add, words, scan, bytes, items) in [
        ("MSET", "# v", "SCAN", MIB, 1),
        ("HSET k", "# v", "HSCAN k", MIB, 2),
        ("SADD k", "#", "SSCAN k", 4 * MIB, 1),
        ("ZADD k", "1 #", "ZSCAN k", 4 * MIB, 2),
    ] {
        for (len, names) in [(bytes / 8 - 16, 9), (bytes / 8, 8)] {
            let mut session = Session::new();
            for digit in 0..10 {
                session
                    .ask(&format!("{add} {}", words.replace('#', &digit.to_string().repeat(len))));
            }
            assert_eq!(session.len(&format!("{scan} 0 COUNT 99"), &[1]), names * items, "{scan}");
        }
    }
}

#[test]
fn commands_of_consumer_groups() {
    let mut session = Session::new();
    // An entry counts as 97 bytes besides its value.
    for (key, len, entries) in [("a", MIB - 97, 2), ("b", MIB - 96, 1)] {
        session.ask(&format!("XGROUP CREATE {key} g 0 MKSTREAM"));
        (0..3).for_each(|_| drop(session.ask(&format!("XADD {key} * f {}", "v".repeat(len)))));
        assert_eq!(session.len(&format!("XREADGROUP GROUP g c STREAMS {key} >"), &[0, 1]), entries);
    }
    let streams = " a".repeat(32) + &" 0".repeat(32);
    let read = |n: usize| format!("XREADGROUP GROUP g {} STREAMS{streams}", "c".repeat(n - 1));
    session.check(&[(16 * MIB / 32, &read, "too long for")]);
}

#[test]
fn watched_keys() {
    // A name counts as 16 bytes more.
    let watch = |n: usize| format!("WATCH {} {}", "a".repeat(MIB), "b".repeat(n - MIB - 32));
    Session::new().check(&[(2 * MIB, &watch, "too many keys")]);

    for (others, idle_ms, expected) in
        [(0, 600_000, "[OK]"), (0, 600_001, "nil"), (131_071, 1, "[OK]"), (131_072, 1, "nil")]
    {
        let Session(mut host, mut client) = Session::new();
        client.send(&mut host, b"SET k 1\r\nWATCH k\r\n");
        host.unix_ms += idle_ms;
        for (words, count) in [("{a}#", others / 2), ("{b}#", others - others / 2)] {
            let mut other = host.connect();
            fill(&mut host, &mut other, "WATCH", words, count);
        }
        assert_eq!(exec(&mut host, &mut client, &["SET k 2"]), expected, "{others}, {idle_ms} ms");
    }
}
