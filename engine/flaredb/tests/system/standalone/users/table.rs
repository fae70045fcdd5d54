//! Sends every command of the server's table by every path, as a user who may not run it.

use test_support::resp::{Connection, Redis, Reply, connect, text};
use test_support::wait::wait_for;

use super::{is_error, log_in, set_user};
use crate::support::cluster::Cluster;

/// The first two share a slot, and the third is in the other group.
const TAGS: [&str; 3] = ["{a}0", "{a}1", "{b}1"];
/// The beginnings of the names that are allowed, only readable, only writable and forbidden.
const PREFIXES: [&str; 4] = ["ok", "r", "w", "no"];
const RULES: &str = "on >u-secret ~ok* %R~r* %W~w* &ok* +@all";
/// The lines that are tried together.
const LINES: usize = 25;
/// Runs each argument as a command.
const SCRIPT: &str = "local replies = {}
    for at, line in ipairs(ARGV) do
        local words = {}
        for word in line:gmatch('%S+') do table.insert(words, word) end
        replies[at] = redis.pcall(unpack(words))
    end
    return replies";
/// The group in COMMAND DOCS, and the command that fills one of its keys.
const VALUES: [(&str, &str); 6] = [
    ("string", "SET # 1"),
    ("hash", "HSET # 1 1"),
    ("list", "RPUSH # 1 2"),
    ("set", "SADD # 1 2"),
    ("sorted-set", "ZADD # 1 1 2 2"),
    ("stream", "XADD # 0-1 1 1"),
];

/// A command or subcommand, as the server describes it.
struct Command {
    /// Such as `config|get`.
    name: String,
    group: String,
    info: Reply,
    /// Its required arguments. `#` stands for a key and `&` for a channel.
    words: Vec<String>,
}

impl Command {
    fn all(admin: &mut Connection) -> Vec<Self> {
        let names = admin.run("COMMAND LIST");
        let all = names.list().iter().map(|name| Self::describe(admin, name.text()));
        // A command with subcommands cannot run by itself.
        all.filter(|it| it.info.list()[9].list().is_empty() || it.name == "command").collect()
    }

    fn describe(admin: &mut Connection, name: &str) -> Self {
        let [info, docs] = ["INFO", "DOCS"].map(|it| admin.run(&format!("COMMAND {it} {name}")));
        let (info, docs) = (info.list()[0].clone(), &docs.list()[1]);
        let group = docs.field("group").unwrap().text().to_owned();
        let mut words = Vec::from_iter(name.split('|').map(String::from));
        let has_channels = group == "pubsub" && !name.contains("unsub") && !name.contains('|');
        add_arguments(docs, has_channels, &mut words);
        words.resize(words.len().max(info.list()[1].integer().unsigned_abs() as usize), "1".into());
        Self { name: name.to_owned(), group, info, words }
    }

    fn has(&self, flag: &str) -> bool {
        self.info.list()[2].list().contains(&text(flag))
    }

    fn count(&self, mark: &str) -> usize {
        self.words.iter().filter(|word| *word == mark).count()
    }

    /// Gives the key or channel with index `at` a prefix, and allowed names to the others.
    fn line(&self, at: usize, prefix: &str, is_across_groups: bool) -> String {
        let kind = VALUES.iter().find(|(group, _)| *group == self.group).unwrap_or(&VALUES[0]).0;
        let mut indexes = 0..;
        let words = self.words.iter().map(|word| {
            if word != "#" && word != "&" {
                return word.clone();
            }
            let index = indexes.next().unwrap();
            let tag = TAGS[if index == 0 { 0 } else { 1 + usize::from(is_across_groups) }];
            match (word.as_str(), index == at) {
                ("&", false) if self.name == "psubscribe" => "ok*".into(),
                _ => format!("{}{tag}{kind}", if index == at { prefix } else { "ok" }),
            }
        });
        Vec::from_iter(words).join(" ")
    }
}

/// Appends the required arguments and all keys. A repeatable argument appears twice.
fn add_arguments(docs: &Reply, has_channels: bool, words: &mut Vec<String>) {
    let mut arguments = docs.field("arguments").map_or(&[][..], Reply::list);
    if docs.field("type") == Some(&text("oneof")) {
        arguments = &arguments[..1];
    }
    for argument in arguments {
        let has = |flag| argument.field("flags").is_some_and(|it| it.list().contains(&text(flag)));
        let name = argument.field("name").unwrap().text();
        if has("optional") && name != "key" {
            continue;
        }
        words.extend(argument.field("token").map(|token| token.text().to_owned()));
        for _ in 0..1 + usize::from(has("multiple")) {
            match (argument.field("type").unwrap().text(), name) {
                ("pure-token", _) => {}
                ("oneof" | "block", _) => add_arguments(argument, has_channels, words),
                ("key", _) | (_, "source" | "destination") => words.push("#".into()),
                (_, "channel" | "pattern") if has_channels => words.push("&".into()),
                (_, "numkeys" | "numfields") => words.push("2".into()),
                (_, "script") => words.push("return(1)".into()),
                _ => words.push("1".into()),
            }
        }
    }
}

/// A line, and a part of the error that refuses it.
type Forbidden = (String, String);

/// Asserts that the lines are refused by each path that the user may take.
fn assert_refused(client: &mut Connection, all: &[Forbidden]) {
    let check = |replies: &[Reply]| {
        for ((line, reason), reply) in all.iter().zip(replies) {
            assert!(is_error(reply, "NOPERM") && is_error(reply, reason), "{line}: {reply:?}");
        }
    };
    let lines = Vec::from_iter(all.iter().map(|(line, _)| line.as_str()));
    let forbids = |name: &str| all.iter().any(|(_, reason)| *reason == format!("'{name}'"));
    check(&client.pipeline(&lines));
    let in_session = Vec::from_iter(lines.iter().map(|it| format!("FLARE.ONCE 1 1 1 {it}")));
    check(&client.pipeline(&in_session));
    // The allowed commands around them form a batch.
    let reads = ["EXISTS ok{a} ok{b}"; 2];
    check(&client.pipeline(&[&reads, &lines[..], &reads].concat())[2..]);
    if !forbids("multi") && !forbids("exec") {
        let replies = client.pipeline(&[&["MULTI", "SET ok{a} 1"], &lines[..], &["EXEC"]].concat());
        check(&replies[2..]);
        assert!(is_error(&replies[all.len() + 2], "EXECABORT"), "{replies:?}");
    }
    // With one key the leader runs it, and otherwise the client's node.
    for keys in ["0", "1 ok{a}", "2 ok{a} ok{b}"].into_iter().filter(|_| !forbids("eval")) {
        let words = ["EVAL", SCRIPT].into_iter().chain(keys.split(' ')).chain(lines.clone());
        let words = Vec::from_iter(words);
        let replies = wait_for("the script ends within its time limit", || {
            Some(client.call(&words).unwrap()).filter(|reply| !is_error(reply, "time limit"))
        });
        assert_eq!(replies.list().len(), all.len());
        for (line, reply) in lines.iter().zip(replies.list()) {
            let is_refused = is_error(reply, "The user executing the script can't")
                || is_error(reply, "not allowed from script");
            assert!(is_refused, "{line}: {reply:?}");
        }
    }
}

/// Returns each forbidden variant of a command's keys and channels.
fn forbidden_lines(admin: &mut Connection, command: &Command) -> Vec<Forbidden> {
    let channels =
        (0..command.count("&")).map(|at| (command.line(at, "no", false), "channels".into()));
    let mut lines = Vec::from_iter(channels);
    let has_keys = command.info.list()[3].integer() > 0 || command.has("movablekeys");
    if !has_keys || command.group == "pubsub" || command.name == "flare.once" {
        return lines;
    }
    let keys = admin.run(&format!("COMMAND GETKEYSANDFLAGS {}", command.line(0, "ok", false)));
    assert_eq!(keys.list().len(), command.count("#"), "{}", command.name);
    let mut is_written = false;
    for (at, key) in keys.list().iter().enumerate() {
        let has = |flag| key.list()[1].list().contains(&text(flag));
        let writes = ["insert", "update", "delete"].into_iter().any(has);
        is_written |= writes;
        for (prefix, _) in
            [("no", true), ("r", writes), ("w", has("access"))].iter().filter(|it| it.1)
        {
            let layouts = [false, true].into_iter().take(keys.list().len());
            lines.extend(layouts.map(|across| (command.line(at, prefix, across), "keys".into())));
        }
    }
    // As in Redis, the permission to read a stream is enough for its consumers. The others
    // write only with further arguments, which a test below has.
    let reads = ["xreadgroup", "bitfield", "sort", "georadius", "georadiusbymember", "pfdebug"];
    let is_write = command.has("write") && !reads.contains(&command.name.as_str());
    assert!(is_written || !is_write, "{} declares no written key", command.name);
    lines
}

#[test]
fn every_forbidden_command_key_and_channel_is_refused_by_every_path() {
    let cluster = Cluster::start_single("users-table");
    let (mut admin, mut subscriber) =
        (connect(cluster.standalone_addr(1)), connect(cluster.client(1)));
    let mut state = vec!["DBSIZE".to_owned(), "ACL USERS".into(), "CONFIG GET *".into()];
    for (prefix, tag) in PREFIXES.iter().flat_map(|prefix| TAGS.map(|tag| (prefix, tag))) {
        let keys = VALUES.map(|(kind, fill)| (format!("{prefix}{tag}{kind}"), fill));
        admin.pipeline(&keys.each_ref().map(|(key, fill)| fill.replace('#', key)));
        state.extend(
            keys.iter()
                .flat_map(|(key, _)| ["DUMP", "PEXPIRETIME"].map(|it| format!("{it} {key}"))),
        );
    }
    subscriber.run("PSUBSCRIBE *");
    set_user(&mut admin, &format!("u {RULES}"));
    let (commands, before) = (Command::all(&mut admin), admin.pipeline(&state));
    let mut clients = [cluster.client(1), cluster.standalone_addr(1)].map(|addr| log_in(addr, "u"));

    let variants = Vec::from_iter(commands.iter().flat_map(|it| forbidden_lines(&mut admin, it)));
    for chunk in variants.chunks(LINES) {
        clients.iter_mut().for_each(|client| assert_refused(client, chunk));
    }
    // FLARE.ONCE is checked as its inner command.
    let checked = commands.iter().filter(|it| !it.has("no_auth") && it.name != "flare.once");
    let (paths, others): (Vec<_>, Vec<_>) =
        checked.partition(|it| ["multi", "exec", "eval"].contains(&&*it.name));
    for chunk in others.chunks(LINES).chain(paths.chunks(1)) {
        let rules = String::from_iter(chunk.iter().map(|it| format!(" -{}", it.name)));
        set_user(&mut admin, &format!("u +@all{rules}"));
        let lines = chunk.iter().map(|it| (it.line(0, "ok", false), format!("'{}'", it.name)));
        let lines = Vec::from_iter(lines);
        clients.iter_mut().for_each(|client| assert_refused(client, &lines));
    }
    println!("{} commands, {} forbidden keys and channels", commands.len(), variants.len());
    assert!(commands.len() > 250 && variants.len() > 500);
    assert_eq!(admin.pipeline(&state), before);
    admin.run("PUBLISH first 1");
    assert_eq!(subscriber.receive().unwrap().list()[2], text("first"));

    set_user(&mut admin, "u +@all");
    for command in commands.iter().filter(|it| it.count("#") > 0) {
        let line = command.line(0, "ok", true);
        assert_eq!(admin.run(&format!("ACL DRYRUN u {line}")), text("OK"), "{line}");
    }
}

#[test]
fn categories_and_decisions_equal_those_of_redis() {
    let Some(redis) = Redis::start("") else { return };
    let cluster = Cluster::start_single("users-redis");
    let mut servers = [redis.address(), cluster.client(1)].map(connect);
    servers.iter_mut().for_each(|server| set_user(server, &format!("u {RULES}")));
    let [redis, own] = &mut servers;
    let mut compared = 0;
    for command in Command::all(own) {
        let name = command.name.as_str();
        let Reply::List(info) = &redis.run(&format!("COMMAND INFO {name}")).list()[0].clone()
        else {
            continue;
        };
        // Version 8 counts these as blocking.
        if !["wait", "waitaof"].contains(&name) {
            assert_eq!(command.info.list()[6], info[6], "{name}");
        }
        let places = 0..command.count("#") + command.count("&");
        for (at, prefix) in places.flat_map(|at| PREFIXES.map(|prefix| (at, prefix))) {
            let line = format!("ACL DRYRUN u {}", command.line(at, prefix, false));
            assert_eq!(own.run(&line) == text("OK"), redis.run(&line) == text("OK"), "{line}");
        }
        compared += 1;
    }
    assert!(compared > 230, "{compared}");
    for (listing, prefix) in [("COMMAND LIST", ""), ("ACL CAT", "@")] {
        let names = redis.run(listing);
        let rules = names.list().iter().map(|it| format!(" +{prefix}{0} -{prefix}{0}", it.text()));
        set_user(own, &format!("all{}", String::from_iter(rules)));
    }
}

#[test]
fn rules_cover_absent_commands_and_the_options_of_commands() {
    let cluster = Cluster::start_single("users-rules");
    rules_may_name_what_only_redis_has(&cluster);
    options_that_write_or_read_further_keys_need_their_permissions(&cluster);
}

fn rules_may_name_what_only_redis_has(cluster: &Cluster) {
    let mut admin = connect(cluster.client(1));
    let rules =
        "+@all -debug -shutdown -client|pause -function|flush -@json -ft.search +debug|sleep";
    set_user(&mut admin, &format!("u {rules} (+SAVE)"));
    assert_eq!(admin.run("ACL GETUSER u").field("commands"), Some(&text(rules)));
    assert_eq!(admin.run("ACL DRYRUN u CLIENT ID"), text("OK"));
    for typo in ["-flushal", "-client|kil", "-@dangerus", "-flare.admn", "+debug|a|b"] {
        assert!(is_error(&admin.run(&format!("ACL SETUSER u {typo}")), "Unknown"), "{typo}");
    }
}

fn options_that_write_or_read_further_keys_need_their_permissions(cluster: &Cluster) {
    let mut admin = connect(cluster.client(1));
    for (rules, line, is_allowed) in [
        ("~list", "SORT list ALPHA GET #", true),
        ("~list ~w:*", "SORT list BY w:*", false),
        ("%R~*", "SORT_RO list GET w:*", true),
        ("%R~*", "SORT list ALPHA STORE list", false),
        ("%R~*", "BITFIELD bits GET u8 0", true),
        ("%R~*", "BITFIELD bits GET u8 0 INCRBY u8 0 1", false),
        ("~places", "GEORADIUS places 1 1 1 km STOREDIST other", false),
        ("~places", "GEORADIUSBYMEMBER places store 1 km COUNT 1 STORE other", false),
        ("~places", "GEORADIUSBYMEMBER places store 1 km", true),
    ] {
        set_user(&mut admin, &format!("u reset +@all {rules}"));
        let verdict = admin.run(&format!("ACL DRYRUN u {line}"));
        assert_eq!(verdict == text("OK"), is_allowed, "{line}: {verdict:?}");
    }
    set_user(&mut admin, "u reset on nopass +@all ~list");
    assert_eq!(admin.run("AUTH u any"), text("OK"));
    let denied = admin.run("SORT list BY nosort get w:*");
    assert!(format!("{denied:?}").contains("ERR GET option of SORT denied"), "{denied:?}");
}
