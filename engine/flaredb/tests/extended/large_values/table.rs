//! Sends every data command of the command table against large values.

use std::time::{Duration, Instant};

use test_support::resp::{Connection, Reply};

use super::invocations::Values;
use super::{Servers, multi};

/// The copies of a command in a pipeline or a transaction.
const DEPTH: usize = 4;
/// The group in `COMMAND DOCS`, the name in keys and the length command of each collection type.
const TYPES: [(&str, &str, &str); 5] = [
    ("list", "list", "LLEN"),
    ("set", "set", "SCARD"),
    ("sorted-set", "zset", "ZCARD"),
    ("hash", "hash", "HLEN"),
    ("stream", "stream", "XLEN"),
];
/// The groups whose commands use no values, or only those of other commands.
const OTHER_GROUPS: [&str; 6] =
    ["scripting", "pubsub", "transactions", "connection", "server", "cluster"];
/// These need arguments that a syntax does not describe, or always fail.
const NEVER_SERVED: [&str; 4] = ["move", "object freq", "object idletime", "restore"];

/// Returns the name and the description of each command and subcommand.
fn commands(docs: &Reply) -> Vec<(String, &Reply)> {
    let all = docs.list().chunks(2).flat_map(|pair| match pair[1].field("subcommands") {
        Some(subcommands) => commands(subcommands),
        None => vec![(pair[0].text().replace('|', " "), &pair[1])],
    });
    all.collect()
}

struct Run {
    servers: Servers,
    watcher: Connection,
    elements: usize,
    /// The current command is one of streams, so they have a consumer group.
    has_groups: bool,
    /// The current command writes.
    writes: bool,
    /// No write has been served since the keys were restored.
    is_restored: bool,
    served: usize,
    refused: usize,
}

impl Run {
    /// Makes the keys have their original sizes, within a tenth.
    fn restore(&mut self, keys: [&str; 2]) {
        for (key, first) in keys.into_iter().zip([0, self.elements / 2]) {
            let kind = TYPES.iter().find(|(_, name, _)| key.starts_with(&format!("{{t}}{name}:")));
            let Some((.., length)) = kind else {
                if key.contains("sketch") {
                    self.servers.fill(key, first..first + self.elements);
                    continue;
                }
                let length = if key.contains("number") { 1 } else { self.elements };
                self.servers.call(&format!("SET {key} {}", "1".repeat(length)));
                continue;
            };
            let length = self.servers.call(&format!("{length} {key}")).integer() as usize;
            if length.abs_diff(self.elements) > self.elements / 10 {
                self.servers.call(&format!("DEL {key}"));
                self.servers.fill(key, first..first + self.elements);
            }
            if self.has_groups {
                self.restore_group(key);
            }
        }
    }

    /// Makes at least nine tenths of a stream pending for one consumer, and leaves some unread.
    fn restore_group(&mut self, key: &str) {
        self.servers.call(&format!("XGROUP DESTROY {key} other"));
        let pending = self.servers.call(&format!("XPENDING {key} group"));
        let count = if let Reply::List(summary) = pending { summary[0].integer() } else { 0 };
        if count as usize >= self.elements * 9 / 10 {
            return;
        }
        self.servers.call(&format!("XGROUP DESTROY {key} group"));
        self.servers.call(&format!("XGROUP CREATE {key} group 0"));
        // One reply holds a limited number of entries.
        let reads = self.elements.div_ceil(10_000);
        let count = self.elements * 95 / 100 / reads;
        let read = format!("XREADGROUP GROUP group consumer COUNT {count} STREAMS {key} >");
        (0..reads).for_each(|_| assert_eq!(self.servers.call(&read).list().len(), 1));
    }

    /// Sends commands, each of which must be served or refused. If all are refused, no key may have
    /// changed. Returns their time unless they are.
    fn send(&mut self, keys: [&str; 2], lines: &[String]) -> Option<Duration> {
        if !self.is_restored {
            self.restore(keys);
        }
        let what = lines.join("; ");
        // A key in another group makes the check of a refusal take five commits.
        let target = if what.contains(" target") { "target" } else { "{t}target" };
        self.watcher.call(&["WATCH", keys[0], keys[1], target]).unwrap();
        let begun = Instant::now();
        let mut replies = self.servers.client.pipeline(lines);
        let time = begun.elapsed();
        if lines[0] == "MULTI" {
            replies.drain(..lines.len() - 1);
        }
        let is_refusal = |reply: &Reply| {
            let Reply::Error(text) = reply else { return false };
            let code = text.split(' ').next().unwrap();
            let codes = ["ERR", "WRONGTYPE", "OOM", "EXECABORT", "NOGROUP", "BUSYGROUP"];
            assert!(codes.contains(&code), "{what}: {text}");
            true
        };
        let is_served = replies.iter().filter(|reply| is_refusal(reply)).count() < replies.len();
        if is_served {
            self.watcher.call(&["UNWATCH"]).unwrap();
            if what.contains("target") {
                self.servers.call(&format!("DEL {target}"));
            }
        } else {
            let exec = self.watcher.pipeline(&multi([format!("EXISTS {}", keys[0])]));
            assert!(exec[2] != Reply::Nil, "{what} was refused, but has changed a key");
        }
        self.is_restored = !(is_served && self.writes);
        *(if is_served { &mut self.served } else { &mut self.refused }) += 1;
        if time > Duration::from_secs(1) {
            println!("{time:>8.2?} {} {what}", if is_served { "served " } else { "refused" });
        }
        is_served.then_some(time)
    }

    /// Sends each invocation alone, and the slowest one pipelined, in MULTI and in a script.
    /// Returns whether any was served.
    fn try_command(&mut self, name: &str, docs: &Reply, keys: [&str; 2]) -> bool {
        let info = self.servers.call(&format!("COMMAND INFO {}", name.replace(' ', "|")));
        let flags = info.list()[0].list()[2].list();
        (self.writes, self.is_restored) = (flags.iter().any(|flag| flag.text() == "write"), false);
        let lines = Values { keys, elements: self.elements }.invocations(docs);
        let lines = lines.into_iter().map(|arguments| format!("{name}{arguments}"));
        // It takes one key and one value here.
        let lines = lines.map(|line| line.replace("msetex 2", "msetex 1"));
        let times =
            lines.filter_map(|line| Some((self.send(keys, std::slice::from_ref(&line))?, line)));
        let Some((_, line)) = times.max() else { return false };
        let script = format!("EVAL return(redis.call(unpack(ARGV))) 1 {} {line}", keys[0]);
        for lines in [vec![line.clone(); DEPTH], multi(vec![line; DEPTH]), vec![script]] {
            self.send(keys, &lines);
        }
        true
    }
}

#[test]
fn every_command_is_served_or_refused_without_an_election() {
    let elements = super::elements();
    let mut servers = Servers::start("command-table", (256 << 20) + 512 * elements as u64);
    let docs = servers.assert_stable("COMMAND DOCS", |servers| servers.call("COMMAND DOCS"));
    let watcher = servers.connect(2);
    let [has_groups, writes, is_restored] = [false; 3];
    let mut run =
        Run { servers, watcher, elements, has_groups, writes, is_restored, served: 0, refused: 0 };
    let collections = TYPES.map(|(group, name, _)| (group, name));
    let types =
        Vec::from_iter(collections.into_iter().chain([("string", "text"), ("string", "number")]));
    let others = [("bitmap", "text"), ("hyperloglog", "sketch"), ("geo", "zset")];
    let selected = std::env::var("FLAREDB_LARGE_VALUE_COMMANDS").ok();
    let is_selected =
        |name: &str| selected.as_ref().is_none_or(|all| all.split(',').any(|it| it == name));
    let (mut tried, mut never_served) = (0, Vec::new());
    for (name, docs) in commands(&docs) {
        let group = docs.field("group").unwrap().text();
        if OTHER_GROUPS.contains(&group) || !is_selected(&name) {
            continue;
        }
        let (mut is_served, begun) = (false, Instant::now());
        run.has_groups = group == "stream";
        let own = types.iter().chain(&others).filter(|(of, _)| *of == group);
        // SORT with patterns is slow, and the same for all types.
        let any = types.iter().take(if name.starts_with("sort") { 1 } else { types.len() });
        for (_, kind) in own.chain(any.filter(|_| group == "generic")) {
            // Commands such as DEL would make the test fill both values again and again.
            let names = ["a", if group == "generic" { "a" } else { "b" }];
            let keys = names.map(|name| format!("{{t}}{kind}:{name}"));
            is_served |= run.try_command(&name, docs, [&keys[0], &keys[1]]);
        }
        run.servers.assert_still_stable(&name);
        println!("{:>8.2?} for {name}", begun.elapsed());
        if !is_served {
            never_served.push(name);
        }
        tried += 1;
    }
    let flushed = run.servers.assert_stable("FLUSHALL", |servers| servers.call("FLUSHALL"));
    assert_eq!(flushed.text(), "OK");
    println!(
        "{tried} commands on {elements} elements: {} served, {} refused",
        run.served, run.refused
    );
    assert!(tried > if selected.is_some() { 0 } else { 150 });
    never_served.sort();
    assert_eq!(never_served, Vec::from_iter(NEVER_SERVED.into_iter().filter(|it| is_selected(it))));
}
