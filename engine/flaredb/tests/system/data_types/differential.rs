//! Sends the same random commands to the installed Redis and to a standalone port of three nodes,
//! and compares the replies and the data.
//!
//! A seed also selects the protocol, keys in one slot or in many, and small or multi-page
//! collections; eight consecutive seeds cover all combinations. With Redis 8, every third seed
//! compares keyspace notifications too. `TEST_SCALE` runs more seeds, each for longer.

mod compare;

use std::collections::BTreeSet;

use test_support::resp::{Redis, Value, connect};
use test_support::settings::{scaled, seeds};

use self::compare::{as_number, is_tolerated, shape};
use crate::differential::{Command, Grammar, Server, Tester, words};
use crate::support::cluster::Cluster;

/// Runs the commands in `ARGV[2..]`, each ended by `;`, with the protocol version `ARGV[1]`.
const SCRIPT: &str = "
    redis.setresp(tonumber(ARGV[1]))
    local replies, first = {}, 2
    for i = 2, #ARGV do
        if ARGV[i] == ';' then
            replies[#replies + 1] = redis.pcall(unpack(ARGV, first, i - 1)) or false
            first = i + 1
        end
    end
    return replies";

/// One seed's run.
struct Run {
    grammar: Grammar,
    tester: Tester,
    has_events: bool,
}

impl Run {
    fn step(&mut self) {
        match self.grammar.below(40) {
            0..=2 => self.transaction(),
            3..=5 => self.script(),
            6..=8 => {
                let commands = self.several("<command>");
                self.tester.compare(&commands);
            }
            9..=11 => self.single("(<blocking>|<blocking>|<blocking-read>)"),
            12..=14 => self.single("<exact>"),
            // These send other commands to Redis, or have other events.
            15..=16 | 18 if self.has_events => {}
            15..=16 => self.random(),
            17 => self.scan(),
            18 => self.dump_and_restore(),
            19 => self.fill_stream(),
            _ => {
                let command = self.sometimes_mutated("<command>");
                self.tester.compare(&[command]);
            }
        }
    }

    fn sometimes_mutated(&mut self, pattern: &str) -> Command {
        let mut command = self.grammar.command(pattern);
        // Redis 8 accepts an index of LSET that is too large for 32 bits. In Redis 7.0, the rank
        // commands have another arity. A short idle time would make a reply depend on the clock.
        let is_exempt = command[0] == "LSET"
            || !self.tester.is_newer() && command[0].ends_with("RANK")
            || command[0].ends_with("CLAIM")
            || command.iter().any(|word| word == "IDLE");
        if self.grammar.below(6) == 0 && !is_exempt {
            self.grammar.mutate(&mut command);
        }
        command
    }

    fn several(&mut self, pattern: &str) -> Vec<Command> {
        (0..=self.grammar.below(4)).map(|_| self.sometimes_mutated(pattern)).collect()
    }

    fn single(&mut self, pattern: &str) {
        let command = self.grammar.command(pattern);
        self.tester.compare(&[command]);
    }

    fn fill_stream(&mut self) {
        let key = self.grammar.command("(<X>|<G>)").remove(0);
        let count = self.grammar.command("<n>")[0].parse::<usize>().unwrap() / 4;
        let add = |_| {
            let mut command = self.grammar.command("XADD <now>-* <fields>");
            command.insert(1, key.clone());
            command
        };
        let adds: Vec<_> = (0..=count).map(add).collect();
        self.exec(&adds);
    }

    fn transaction(&mut self) {
        let steps = self.several("(<command>|<command>|<command>|<blocking>)");
        self.exec(&steps);
    }

    fn script(&mut self) {
        // Redis 7 refuses blocking commands in scripts.
        let with_blocking = "(<command>|<command>|<command>|<blocking>)";
        let steps = self.several(if self.tester.is_newer() { with_blocking } else { "<command>" });
        // A mutation can turn any of the first words into a key.
        let is_key = |(at, word): &(usize, &String)| *at == 1 || self.grammar.is_key(word);
        let keys = steps.iter().flat_map(|step| step.iter().enumerate().filter(is_key));
        let keys: BTreeSet<_> = keys.map(|(_, key)| key.clone()).collect();
        let mut call = vec!["EVAL".to_owned(), SCRIPT.to_owned(), keys.len().to_string()];
        call.extend(keys);
        // The order of a map in Lua depends on all its keys.
        let has_map = steps.iter().any(|step| ["XINFO", "HGETALL"].contains(&&step[0][..]));
        call.extend(self.grammar.command(if has_map { "2" } else { "(2|2|3)" }));
        call.extend(steps.iter().flat_map(|step| [step.clone(), words(";")].concat()));
        if self.grammar.below(4) > 0 {
            let replies = self.tester.call(&call);
            return self.tester.check_batch("EVAL", &steps, replies.each_ref());
        }
        let replies = self.tester.send(&[words("MULTI"), call, words("EXEC")]);
        let inner = replies.each_ref().map(|all| all[2].items().first().unwrap_or(&all[2]));
        self.tester.check_batch("EVAL", &steps, inner);
    }

    /// Runs `steps` as a transaction.
    fn exec(&mut self, steps: &[Command]) {
        let commands = [&[words("MULTI")], steps, &[words("EXEC")]].concat();
        let ([ours, theirs], last) = (self.tester.send(&commands), commands.len() - 1);
        self.tester.check_each(&commands[..last], &ours, &theirs);
        self.tester.check_batch("EXEC", steps, [&ours[last], &theirs[last]]);
    }

    /// Checks the form of a random reply, and that its members and scores are in Redis's key.
    fn random(&mut self) {
        let command = self.grammar.command("<random>");
        let mut on_copy = command.clone();
        let key = std::mem::replace(&mut on_copy[1], "copy".to_owned());
        let [flaredb, redis] = self.tester.servers();
        redis.call(&["COPY", &key, "copy"]);
        let (ours, theirs) = (flaredb.call(&command), redis.call(&on_copy));
        redis.call(&["DEL", "copy"]);
        self.tester.check(&command, &shape(&ours), &shape(&theirs));

        let mut scalars = ours.scalars();
        scalars.retain(|value| b"$,".contains(&value.kind()));
        let width = if command.len() == 4 { 2 } else { 1 };
        let may_repeat = command.get(2).is_some_and(|count| count.starts_with('-'));
        let mut seen = BTreeSet::new();
        for entry in scalars.chunks(width) {
            let lookup: &[u8] = match command[0].as_str() {
                "SPOP" => b"SREM",
                "SRANDMEMBER" => b"SISMEMBER",
                _ => b"ZSCORE",
            };
            let [_, redis] = self.tester.servers();
            let found = redis.call(&[lookup, key.as_bytes(), entry[0].bytes()]);
            let is_member = match entry {
                [_, score] => as_number(score) == as_number(&found),
                _ => found.kind() != b'_' && found != ":0",
            };
            let is_new = seen.insert(entry[0]);
            assert!(is_member && (is_new || may_repeat), "{command:?}: {entry:?}");
        }
    }

    /// Compares what complete scans return.
    fn scan(&mut self) {
        let command = self.grammar.command("<scan>");
        let [ours, theirs] = self.tester.servers().map(|server| {
            let (mut next, mut found) = (command.clone(), BTreeSet::new());
            loop {
                let reply = server.call(&next);
                let [cursor, page] = reply.items() else { return reply };
                if command[0] == "SSCAN" {
                    found.extend(page.items().iter().cloned());
                } else {
                    let pair = |p: &[Value]| vec![p[0].clone(), as_number(&p[1])];
                    found.extend(page.items().chunks(2).map(|p| Value::Aggregate(b'*', pair(p))));
                }
                next[2] = String::from_utf8(cursor.bytes().to_vec()).unwrap();
                if next[2] == "0" {
                    return Value::Aggregate(b'*', found.into_iter().collect());
                }
            }
        });
        self.tester.check(&command, &ours, &theirs);
    }

    /// Restores each server's dump of a key on the other, and compares the results.
    fn dump_and_restore(&mut self) {
        let command = self.grammar.command("DUMP <key>");
        let [ours, theirs] = self.tester.call(&command);
        self.tester.check(&command, &shape(&ours), &shape(&theirs));
        if ours.kind() == b'$' && theirs.kind() == b'$' {
            let ([flaredb, redis], key) = (self.tester.servers(), command[1].as_bytes());
            let [ours, theirs] = [(flaredb, theirs), (redis, ours)].map(|(server, dump)| {
                server.call(&[&b"RESTORE"[..], key, b"0", dump.bytes(), b"REPLACE"])
            });
            self.tester.check(&words("RESTORE"), &ours, &theirs);
            self.compare_key(&command[1]);
        }
    }

    fn compare_key(&mut self, key: &str) {
        let reads = ["LRANGE 0 -1", "SMEMBERS", "ZRANGE 0 -1 WITHSCORES", "XRANGE - +", "HGETALL"];
        let read = |text: &str| {
            let mut command = words(text);
            command.insert(1, key.to_owned());
            command
        };
        let mut reads: Vec<_> = ["TYPE", "EXPIRETIME"].into_iter().chain(reads).map(read).collect();
        let groups = ["XINFO", "STREAM", key, "FULL", "COUNT", "0"].map(str::to_owned);
        reads.extend(self.tester.is_newer().then(|| groups.to_vec()));
        self.tester.compare(&reads);
    }

    fn compare_all_keys(&mut self) {
        let listed = self.tester.call(&words("KEYS *"));
        for key in BTreeSet::from_iter(listed.iter().flat_map(Value::items)) {
            self.compare_key(std::str::from_utf8(key.bytes()).unwrap());
        }
    }
}

#[test]
fn random_commands_get_the_replies_of_redis() {
    // A high `hz` ends blocking commands on time.
    let Some(redis) = Redis::start("--hz 500") else { return };
    let mut cluster = Cluster::prepare("differential").with_standalone();
    cluster.layout.snapshot_log_bytes = 4 << 20;
    cluster.start_all();

    let steps = scaled(60u64).min(1000);
    for seed in seeds(8) {
        println!("seed {seed}");
        let tag = if seed & 2 == 0 { "{tag}" } else { "" };
        let scale = if seed & 4 == 0 { 8 } else { 800 };
        let ours = Server::Socket(connect(cluster.standalone_addr(1 + seed as usize % 3)));
        let mut tester = Tester::new(ours, &redis, is_tolerated);
        let mut grammar = Grammar::new(seed, tag, scale);
        grammar.add_rules(include_str!("differential/grammar.txt"), tester.is_newer());
        let protocol = if seed & 1 == 0 { "2" } else { "3" };
        tester.call(&words(&format!("HELLO {protocol}")));
        let has_events = tester.is_newer() && seed % 3 == 2;
        let mut configure = words("CONFIG SET notify-keyspace-events");
        configure.push(if has_events { "KEA" } else { "" }.to_owned());
        tester.compare(&[words("FLUSHALL"), configure]);
        if has_events {
            tester.subscribe([cluster.standalone_addr(1), redis.address()], protocol);
        }
        let mut run = Run { grammar, tester, has_events };
        (0..steps).for_each(|_| run.step());
        for database in ["SELECT 0", "SELECT 1"] {
            run.tester.compare(&[words(database)]);
            run.compare_all_keys();
        }
    }
}
