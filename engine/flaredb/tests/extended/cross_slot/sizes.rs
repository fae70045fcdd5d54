//! Large values, commands and scripts, just below and just above the numbers of
//! `docs/flaredb/LIMITS.md`.
//! With two groups, `b` and `c` are in the first, and `a` and `d` in the second.

use bytes::Bytes;
use engine::{GroupId, StateMachine};
use flaredb::Settings;
use flaredb::kv::Write;

use crate::common::commands::fill;
use crate::common::{Client, Host, settings};

const MIB: usize = 1 << 20;

struct Session(Host, Client);

impl Session {
    fn new(groups: u64, value_bytes_max: usize) -> Self {
        let mut host =
            Host::with_scripts(Settings { value_bytes_max, ..settings(groups as usize) });
        let mut client = host.connect_standalone();
        client.text(&mut host, "FLUSHALL");
        Self(host, client)
    }

    /// Returns the start of the raw reply.
    fn call(&mut self, words: &[&[u8]]) -> String {
        let reply = self.1.raw(&mut self.0, words);
        // Only the number of entries matters, and they are large.
        self.0.logs.iter_mut().flatten().for_each(|(_, entry)| *entry = Bytes::new());
        String::from_utf8_lossy(&reply[..reply.len().min(200)]).replace("\r\n", " ")
    }

    /// Runs commands that are separated by `; `, and returns the last reply. `@N` is N bytes.
    fn run(&mut self, commands: &str) -> String {
        let expand = |word: &str| match word.strip_prefix('@') {
            Some(length) => vec![b'x'; length.parse().unwrap()],
            None => word.into(),
        };
        commands.split("; ").fold(String::new(), |_, command| {
            let words = Vec::from_iter(command.split(' ').map(expand));
            self.call(&Vec::from_iter(words.iter().map(Vec::as_slice)))
        })
    }

    fn eval(&mut self, keys: &str, script: &str) -> String {
        let words = ["EVAL", script].into_iter().chain(keys.split(' '));
        self.call(&Vec::from_iter(words.map(str::as_bytes)))
    }

    /// Checks the replies to the commands with each number in place of `#`.
    #[track_caller]
    fn check(&mut self, commands: &str, cases: [(usize, &str); 2]) {
        for (number, expected) in cases {
            let commands = commands.replace('#', &number.to_string());
            let reply = match commands.strip_prefix("EVAL ").and_then(|it| it.split_once(": ")) {
                Some((keys, script)) => self.eval(keys, script),
                None => self.run(&commands),
            };
            assert!(reply.contains(expected), "{commands:.99}: {reply}");
        }
    }
}

#[test]
fn values_keys_and_messages() {
    let (mut session, max) = (Session::new(2, 16 * MIB), 16 * MIB);
    session.check("SET a @#", [(max + 1, "value_bytes_max"), (max, "+OK")]);
    session.check("SETRANGE a # x", [(max, "-ERR"), (max - 1, ":16777216")]);
    session.check("SETBIT b # 1", [(8 * max, "-ERR"), (8 * max - 1, ":0")]);
    session.check("SET @# v", [(3 * MIB + 1, "3 MiB"), (3 * MIB, "+OK")]);
    session.check("PUBLISH c @#", [(15 * MIB, "15 MiB"), (15 * MIB - 1, ":0")]);
    session
        .check("XADD c 1 f @16777216 g @#", [(12 * MIB - 99, "28 MiB"), (12 * MIB - 100, "1-0")]);
    assert!(session.run("XRANGE c - +").starts_with("*1 *2 $3 1-0"));
    let dump = session.1.raw(&mut session.0, &[b"DUMP", b"a"]);
    let payload = &dump["$16777232\r\n".len()..dump.len() - 2];
    assert_eq!(session.call(&[b"RESTORE", b"d", b"0", payload]), "+OK ");
    let once = format!("FLARE.ONCE {}", &session.run("FLARE.SESSION OPEN")[1..]);
    let restore = format!("{once}1 1 RESTORE e 0");
    let words = Vec::from_iter(restore.split(' ').map(str::as_bytes).chain([payload]));
    assert_eq!(session.call(&words), "+OK ");
    session.check(&format!("{once}2 2 SET @# v"), [(3 * MIB + 1, "3 MiB"), (3 * MIB, "+OK")]);
    for (count, expected) in [(MIB - 1, ":0"), (MIB, "invalid multibulk length")] {
        let words = [vec![&b"SREM"[..]], vec![b"k"; count]].concat();
        assert!(session.call(&words).contains(expected));
    }
}

#[test]
fn writes_with_the_large_limits_have_command_version_14() {
    let mut session = Session::new(2, 16 * MIB);
    let version_of = |session: &mut Session, command| {
        session.1.text(&mut session.0, command);
        let (_, entry) = session.0.logs[1].last().unwrap();
        (session.0.groups[1].command_version(entry), entry.clone())
    };
    assert_eq!(version_of(&mut session, "SETBIT a 0 1").0, 14);
    let (version, entry) = version_of(&mut session, "COPY a {a}b");
    assert!(version == 14 && entry.ends_with(b"\x01\x38\0\x68\xe5\xcf\x8b\x01\0\0\0\x01a{a}b"));
}

/// Restores the first group from a snapshot, and returns the start of each chunk.
fn restore(host: &mut Host) -> Vec<Vec<u8>> {
    let (kv, mut restored) = (&mut host.groups[0], host.server.state_machine(GroupId(1), 7));
    let (mut has_more, mut starts) = (kv.begin_snapshot(), Vec::new());
    while has_more {
        let mut chunk = Vec::new();
        has_more = kv.snapshot_chunk(16 * MIB, &mut chunk);
        assert!(chunk.len() <= 64 * MIB);
        restored.restore_chunk(&chunk).unwrap();
        starts.push(chunk[..chunk.len().min(2)].to_vec());
    }
    assert_eq!(restored.digest(), kv.digest());
    *kv = restored;
    starts
}

#[test]
fn an_element_of_the_highest_limit_survives_a_snapshot_and_is_popped() {
    let mut session = Session::new(1, 64 * MIB);
    session.check("RPUSH b @#", [(64 * MIB + 1, "value_bytes_max"), (64 * MIB, ":1")]);
    let tags = Vec::from_iter(restore(&mut session.0).iter().map(|it| it[0]).filter(|it| *it > 16));
    assert_eq!(tags, [18, 18, 18, 18, 19]);
    assert!(session.run("LPOP b").starts_with("$67108864 x"));
}

#[test]
fn a_staged_entry_survives_a_snapshot_and_takes_effect_with_its_last_part() {
    let (mut host, group) = (Host::new(1), GroupId(1));
    let mut client = host.connect();
    let entry = Write::Append { key: b"k", tail: b"value", bytes_max: 9 }.encode(host.unix_ms);
    let parts = Vec::from_iter(host.groups[0].staging().unwrap().parts(&entry, 0, 28));
    assert_eq!(parts[1], b"\x01\x37\0\x12\0\0\0\x11\0\0\0e"[..]);
    assert_eq!(host.groups[0].command_version(&parts[1]), 14);
    assert_eq!(host.groups[0].command_version(b"\x01\x37\x0f"), 15);

    let empty = host.groups[0].digest();
    host.apply(group, &parts[0]).unwrap();
    assert_ne!(host.groups[0].digest(), empty);
    host.apply(group, &host.groups[0].timer_command().unwrap()).unwrap();
    assert_eq!((host.groups[0].digest(), host.groups[0].timer_command()), (empty, None));

    host.apply(group, &parts[0]).unwrap();
    assert_eq!(restore(&mut host)[0], [17, 1]);
    assert_eq!(client.text(&mut host, "GET k"), "nil");
    host.apply(group, &parts[1]).unwrap();
    assert_eq!(client.text(&mut host, "GET k"), "'value'");
}

#[test]
fn commands_and_copies_of_96_mib() {
    let mut session = Session::new(2, 64 * MIB);
    let cases = [(32 * MIB, "exceeds the limit"), (32 * MIB - 100, ":2")];
    session.check("HSET a f @67108864 g @#", cases);
    session.check("HSET a h @#; RENAME a b", [(100, "exceed 96 MiB"), (1, "+OK")]);
    assert_eq!(session.run("HSTRLEN b f"), ":67108864 ");
}

#[test]
fn memory_and_replies_of_transactions() {
    let mut session = Session::new(2, 64 * MIB);
    // It is rolled back, although it has only a few fast commands.
    let grow = "FLUSHALL; MULTI; SETRANGE a # x; SET {a}b 1; EXEC; DBSIZE";
    session.check(grow, [(64 * MIB - 1, ":0"), (64 * MIB - 99, ":2")]);
    let large = "FLUSHALL; MULTI; SETRANGE a 67108863 x; SET {a}b @#; EXEC; DBSIZE";
    session.check(large, [(4 * MIB - 99, ":0"), (4 * MIB, ":2")]);
    let read = "SET a @#; MULTI; GET a; INCR b; EXEC";
    session.check(read, [(32 * MIB, "exceed 32 MiB"), (32 * MIB - 99, "*2 $")]);
    assert_eq!(session.run("GET b"), "$1 1 ");
    for (count, expected) in [(4097, "-EXECABORT"), (4096, "*4096")] {
        assert!(session.run(&format!("MULTI; {}EXEC", "PING; ".repeat(count))).contains(expected));
    }
    session.check("MULTI; ECHO @#; EXEC", [(4 * MIB, "4 MiB"), (4 * MIB - 12, "*1 $")]);
}

#[test]
fn a_collection_of_300000_members_is_copied_between_groups() {
    let mut session = Session::new(2, 16 * MIB);
    fill(&mut session.0, &mut session.1, "ZADD a", "# a-longer-member-name:#", 300_000);
    assert_eq!(session.run("RENAME a b"), "+OK ");
    assert_eq!(session.run("COPY b d"), ":1 ");
    assert_eq!(session.run("ZRANGESTORE c d 0 9"), ":10 ");
    assert_eq!(
        ["a", "b", "d"].map(|key| session.run(&format!("ZCARD {key}"))).concat(),
        ":0 :300000 :300000 "
    );
    fill(&mut session.0, &mut session.1, "HSET a", "# v", 65_537);
    assert_eq!(session.run("COPY a {a}b"), ":1 ");
}

#[test]
fn sizes_in_scripts() {
    let mut session = Session::new(2, 16 * MIB);
    // `string.rep` is faster for a long string.
    let text = "('x'):rep(1024):rep(#)";
    let cases = [(32 << 10, "nothing was changed"), ((32 << 10) - 1, "$33553408 x")];
    session.check(&format!("EVAL 0: return {text}"), cases);
    session.check(&format!("EVAL 2 a b: redis.call('del', 'a', 'b') return {text}"), cases);
    let each = |command| format!("EVAL 1 a: for i = 1, # do redis.call({command}) end return 1");
    let writes = each("'set', 'a', ('x'):rep(1024):rep(1024)");
    session.check(&writes, [(96, "exceed 96 MiB"), (95, ":1")]);
    session.check(&each("'getex', 'a', 'persist'"), [(56, "56 MiB"), (55, ":1")]);
    session.check(&each("'setrange', '{a}' .. i, 2^20, 'x'"), [(32, "32 MiB"), (31, ":1")]);
    let reads = "return redis.call('append', 'a', '') + redis.call('append', 'b', '')";
    for (bytes, expected) in [(16 * MIB, "32 MiB of data"), (16 * MIB - 99, ":33554333")] {
        session.run(&format!("SET a @16777216; SET b @{bytes}"));
        assert!(session.eval("2 a b", reads).contains(expected));
    }
}

#[test]
fn a_script_deletes_100000_jobs_with_one_hash_tag() {
    let mut session = Session::new(2, 16 * MIB);
    fill(&mut session.0, &mut session.1, "RPUSH {q}", "#", 100_000);
    fill(&mut session.0, &mut session.1, "MSET", "{q}# 1", 100_000);
    let empty = "for id in function() return redis.call('lpop', KEYS[1]) or nil end do \
                 redis.call('del', '{q}' .. id) end";
    assert_eq!(session.eval("1 {q}", empty) + &session.run("DBSIZE"), "$-1 :0 ");
}

#[test]
fn a_script_deletes_as_many_keys_as_a_transaction() {
    let mut session = Session::new(2, 16 * MIB);
    fill(&mut session.0, &mut session.1, "MSET", "c:# 1", 100_001);
    let clear = "for _, key in ipairs(redis.call('keys', 'c:*')) do redis.call('del', key) end";
    assert!(session.eval("0", clear).contains("100000 keys across groups"));
    session.run("DEL c:0");
    assert_eq!(session.eval("0", clear) + &session.run("DBSIZE"), "$-1 :0 ");

    // A queue whose jobs have several keys each, without a hash tag.
    fill(&mut session.0, &mut session.1, "RPUSH queue", "#", 3000);
    fill(&mut session.0, &mut session.1, "MSET", "job:# 1", 3000);
    let empty = "for id in function() return redis.call('lpop', KEYS[1]) or nil end do \
                 redis.call('del', 'job:' .. id) redis.call('del', 'job:' .. id .. ':next') end";
    assert_eq!(session.eval("1 queue", empty) + &session.run("DBSIZE"), "$-1 :0 ");
    // Its effects name the first key once more, and watch both.
    let named = "EVAL 2 a d: local keys = {} for i = 1, 1000 do keys[i] = KEYS[i % 2 + 1] end \
                 for i = 1, # do redis.call('del', unpack(keys)) end return 1";
    session.check(named, [(400, "400000 across slots"), (399, ":1")]);
}
