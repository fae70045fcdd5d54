//! Sends the same random commands to the installed Redis and to a standalone port of three nodes,
//! and compares the replies and the data.
//!
//! A seed also selects the protocol, keys in one slot or in many, and small or multi-page
//! collections; eight consecutive seeds cover all combinations. With Redis 8, every third seed
//! compares keyspace notifications too. `TEST_SCALE` runs more seeds, each for longer.

mod compare;
mod events;
mod grammar;
mod wire;

use std::collections::BTreeSet;
use std::process;

use test_support::ports::address;
use test_support::settings::{scaled, seeds};
use test_support::temp_dir;

use self::compare::{as_number, difference, normalize, shape};
use self::events::Subscribers;
use self::grammar::{Command, Grammar};
use self::wire::{Value, Wire};
use crate::redis_server;
use crate::support::chaos::Rng;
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
    seed: u64,
    grammar: Grammar,
    ours: Wire,
    theirs: Wire,
    is_newer: bool,
    subscribers: Option<Subscribers>,
    /// The last commands, whose surplus events show with those of the next.
    previous: String,
    commands: usize,
    /// The first difference. After it the data may differ, so later ones say nothing.
    difference: Option<String>,
}

fn bytes(command: &[String]) -> Vec<&[u8]> {
    command.iter().map(String::as_bytes).collect()
}

fn words(text: &str) -> Command {
    text.split(' ').map(str::to_owned).collect()
}

impl Run {
    fn step(&mut self) {
        match self.grammar.below(40) {
            0..=2 => self.transaction(),
            3..=5 => self.script(),
            6..=8 => {
                let commands = self.several("<command>");
                self.pipeline(&commands);
            }
            9..=11 => self.single("(<blocking>|<blocking>|<blocking-read>)"),
            12..=14 => self.single("<exact>"),
            // These send other commands to Redis, or have other events.
            15..=16 | 18 if self.subscribers.is_some() => {}
            15..=16 => self.random(),
            17 => self.scan(),
            18 => self.dump_and_restore(),
            19 => self.fill_stream(),
            _ => {
                let command = self.sometimes_mutated("<command>");
                self.pipeline(&[command]);
            }
        }
    }

    fn sometimes_mutated(&mut self, pattern: &str) -> Command {
        let mut command = self.grammar.command(pattern);
        // Redis 8 accepts an index of LSET that is too large for 32 bits. In Redis 7.0, the rank
        // commands have another arity. A short idle time would make a reply depend on the clock.
        let is_exempt = command[0] == "LSET"
            || !self.is_newer && command[0].ends_with("RANK")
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
        self.pipeline(&[command]);
    }

    fn pipeline(&mut self, commands: &[Command]) {
        let (ours, theirs) = self.send(commands);
        self.check_each("", commands, &ours, &theirs);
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
        self.batch("MULTI ", &adds, &[&[words("MULTI")], &adds[..], &[words("EXEC")]].concat());
    }

    fn transaction(&mut self) {
        let steps = self.several("(<command>|<command>|<command>|<blocking>)");
        self.batch("MULTI ", &steps, &[&[words("MULTI")], &steps[..], &[words("EXEC")]].concat());
    }

    fn script(&mut self) {
        // Redis 7 refuses blocking commands in scripts.
        let with_blocking = "(<command>|<command>|<command>|<blocking>)";
        let steps = self.several(if self.is_newer { with_blocking } else { "<command>" });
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
            return self.batch("EVAL ", &steps, &[call]);
        }
        let (ours, theirs) = self.send(&[words("MULTI"), call, words("EXEC")]);
        let inner = |exec: &Value| exec.items().first().unwrap_or(exec).clone();
        self.check_batch("MULTI EVAL ", &steps, &inner(&ours[2]), &inner(&theirs[2]));
    }

    /// Sends commands of which the last replies with an element for each of the `steps`.
    fn batch(&mut self, context: &str, steps: &[Command], commands: &[Command]) {
        let (ours, theirs) = self.send(commands);
        let last = commands.len() - 1;
        self.check_each("queued ", &commands[..last], &ours, &theirs);
        self.check_batch(context, steps, &ours[last], &theirs[last]);
    }

    /// Checks the form of a random reply, and that its members and scores are in Redis's key.
    fn random(&mut self) {
        let command = self.grammar.command("<random>");
        let (key, mut on_copy) = (command[1].as_bytes(), bytes(&command));
        on_copy[1] = b"copy";
        let copy = [vec![b"COPY", key, b"copy"], on_copy, vec![b"DEL", b"copy"]];
        let theirs = self.theirs.pipeline(&copy).remove(1);
        let ours = self.ours.call(&bytes(&command));
        self.check("", &command, &shape(&ours), &shape(&theirs));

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
            let found = self.theirs.call(&[lookup, key, entry[0].bytes()]);
            let is_member = match entry {
                [_, score] => as_number(score) == as_number(&found),
                _ => found.kind() != b'_' && found != Value::Scalar(b':', b"0".to_vec()),
            };
            let is_new = seen.insert(entry[0]);
            assert!(is_member && (is_new || may_repeat), "{}: {command:?}: {entry:?}", self.seed);
        }
    }

    /// Compares what complete scans return.
    fn scan(&mut self) {
        let command = self.grammar.command("<scan>");
        let [ours, theirs] = [&mut self.ours, &mut self.theirs].map(|wire| {
            let (mut next, mut found) = (command.clone(), BTreeSet::new());
            loop {
                let reply = wire.call(&bytes(&next));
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
        self.check("", &command, &ours, &theirs);
    }

    /// Restores each server's dump of a key on the other, and compares the results.
    fn dump_and_restore(&mut self) {
        let command = self.grammar.command("DUMP <key>");
        let (ours, theirs) = self.send(std::slice::from_ref(&command));
        self.check("", &command, &shape(&ours[0]), &shape(&theirs[0]));
        if ours[0].kind() == b'$' && theirs[0].kind() == b'$' {
            let key = command[1].as_bytes();
            let restored = [(&mut self.ours, &theirs[0]), (&mut self.theirs, &ours[0])]
                .map(|(wire, dump)| wire.call(&[b"RESTORE", key, b"0", dump.bytes(), b"REPLACE"]));
            self.check("restored ", &command, &restored[0], &restored[1]);
            self.compare_key("restored ", &command[1]);
        }
    }

    fn compare_key(&mut self, context: &str, key: &str) {
        let reads = ["LRANGE 0 -1", "SMEMBERS", "ZRANGE 0 -1 WITHSCORES", "XRANGE - +", "HGETALL"];
        let read = |text: &str| {
            let mut command = words(text);
            command.insert(1, key.to_owned());
            command
        };
        let mut reads: Vec<_> = ["TYPE", "EXPIRETIME"].into_iter().chain(reads).map(read).collect();
        let groups = ["XINFO", "STREAM", key, "FULL", "COUNT", "0"].map(str::to_owned);
        reads.extend(self.is_newer.then(|| groups.to_vec()));
        let (ours, theirs) = self.send(&reads);
        self.check_each(context, &reads, &ours, &theirs);
    }

    fn compare_all_keys(&mut self) {
        let (ours, theirs) = self.send(&[words("KEYS *")]);
        let keys: BTreeSet<_> = ours[0].items().iter().chain(theirs[0].items()).collect();
        for key in keys {
            self.compare_key("finally ", std::str::from_utf8(key.bytes()).unwrap());
        }
    }

    fn send(&mut self, sent: &[Command]) -> (Vec<Value>, Vec<Value>) {
        let commands: Vec<_> = sent.iter().map(|command| bytes(command)).collect();
        let replies = (self.ours.pipeline(&commands), self.theirs.pipeline(&commands));
        if let Some([ours, theirs]) = self.subscribers.as_mut().map(Subscribers::take) {
            let sent = sent.join(&";".to_owned());
            self.check(
                &format!("after {:.1500}, events of ", self.previous),
                &sent,
                &ours,
                &theirs,
            );
            if !theirs.items().is_empty() {
                self.previous.clear();
            }
            self.previous.extend(sent.iter().map(|word| format!("{word:.20} ")));
            self.subscribers.take_if(|_| self.difference.is_some());
        }
        replies
    }

    fn check_batch(&mut self, context: &str, steps: &[Command], ours: &Value, theirs: &Value) {
        if [ours, theirs].iter().all(|reply| reply.items().len() == steps.len()) {
            self.check_each(context, steps, ours.items(), theirs.items());
        } else {
            self.check(context, &steps.join(&";".to_owned()), ours, theirs);
        }
    }

    fn check_each(&mut self, context: &str, sent: &[Command], ours: &[Value], theirs: &[Value]) {
        for ((command, ours), theirs) in sent.iter().zip(ours).zip(theirs) {
            self.check(context, command, ours, theirs);
        }
    }

    fn check(&mut self, context: &str, command: &[String], ours: &Value, theirs: &Value) {
        self.commands += 1;
        let name = &command[0];
        let [ours, theirs] = [ours, theirs].map(|reply| normalize(name, reply, self.is_newer));
        if ours != theirs && self.difference.is_none() {
            if shape(&ours) == shape(&theirs) && self.lists_a_set_unsorted(command) {
                return;
            }
            let shown: Vec<_> = command.iter().map(|word| format!("{word:.50}")).collect();
            let (shown, difference) = (format!("{shown:?}"), difference(&ours, &theirs));
            let text = format!("seed {}: {context}{shown:.500} {difference}", self.seed);
            self.difference = Some(text);
        }
    }

    /// Such a reply has no defined order. Any key may have become a set.
    fn lists_a_set_unsorted(&mut self, command: &[String]) -> bool {
        command[0].starts_with("SORT")
            && command.iter().any(|word| word == "nosort")
            && self.theirs.call(&[b"TYPE", command[1].as_bytes()]).bytes() == b"set"
    }
}

#[test]
fn random_commands_get_the_replies_of_redis() {
    let Ok(version) = process::Command::new("redis-server").arg("--version").output() else {
        test_support::skip("redis-server is not installed");
        return;
    };
    let is_newer = !String::from_utf8_lossy(&version.stdout).contains(" v=7.");
    let (directory, redis) = (temp_dir(), address());
    // A high `hz` ends blocking commands on time.
    let _process = redis_server::spawn("redis-server", directory.path(), redis, &["--hz", "500"]);
    let mut cluster = Cluster::prepare("differential").with_standalone();
    cluster.layout.snapshot_log_bytes = 4 << 20;
    cluster.start_all();

    let steps = scaled(60u64).min(1000);
    let (mut commands, mut differences) = (0, Vec::new());
    for seed in seeds(8) {
        let tag = if seed & 2 == 0 { "{tag}" } else { "" };
        let scale = if seed & 4 == 0 { 8 } else { 800 };
        let mut run = Run {
            seed,
            grammar: Grammar::new(Rng::new(seed, 0), tag, scale, is_newer),
            ours: Wire::open(cluster.standalone_addr(1 + seed as usize % 3)),
            theirs: Wire::open(redis),
            is_newer,
            subscribers: None,
            previous: String::new(),
            commands: 0,
            difference: None,
        };
        let protocol = if seed & 1 == 0 { "2" } else { "3" };
        run.send(&[words(&format!("HELLO {protocol}"))]);
        let has_events = is_newer && seed % 3 == 2;
        let mut configure = words("CONFIG SET notify-keyspace-events");
        configure.push(if has_events { "KEA" } else { "" }.to_owned());
        run.pipeline(&[words("FLUSHALL"), configure]);
        let addresses = [cluster.standalone_addr(1), redis];
        run.subscribers = has_events.then(|| Subscribers::new(addresses, protocol));
        for _ in 0..steps {
            if run.difference.is_none() {
                run.step();
            }
        }
        for database in ["SELECT 0", "SELECT 1"] {
            run.pipeline(&[words(database)]);
            run.compare_all_keys();
        }
        commands += run.commands;
        differences.extend(run.difference);
    }
    println!("{commands} replies compared, {} seeds with a difference", differences.len());
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
