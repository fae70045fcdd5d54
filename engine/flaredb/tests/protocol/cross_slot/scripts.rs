//! Scripts whose keys are in several slots. With two groups, `b` and `c` are in the first, and `a`
//! and `d` in the second.

mod clocks;
mod locks;
mod strings;

use bytes::Bytes;
use engine::{GroupId, Op, StateMachine};
use flaredb::resp::reply::put_command;

use crate::common::{Client, Host, parse_all, settings, show};

/// A host with a client, and the cost of its last command.
struct Session {
    host: Host,
    client: Client,
    queries: usize,
    read_bytes: usize,
    writes: usize,
}

impl Session {
    fn new(groups: usize) -> Self {
        let mut host = Host::with_scripts(settings(groups));
        let client = host.connect_standalone();
        // A group answers reads without locks once it has applied an entry.
        let mut session = Self { host, client, queries: 0, read_bytes: 0, writes: 0 };
        session.call("FLUSHALL");
        session
    }

    /// Runs a command of another client.
    fn call(&mut self, command: &str) -> String {
        self.host.connect_standalone().text(&mut self.host, command)
    }

    /// Repeats a command for the numbers below `count`, which replace `#` in `each`.
    fn fill(&mut self, command: &str, each: &str, count: usize) {
        for from in (0..count).step_by(1000) {
            let all = (from..count.min(from + 1000)).map(|n| each.replace('#', &n.to_string()));
            let reply = self.call(&format!("{command} {}", Vec::from_iter(all).join(" ")));
            assert!(!reply.starts_with('-'), "{reply}");
        }
    }

    fn begin(&mut self, script: &str, keys: &str, times: usize) {
        let (keys, mut bytes) = (Vec::from_iter(keys.split_whitespace()), Vec::new());
        let count = keys.len().to_string();
        let words = ["EVAL", script, &count].into_iter().chain(keys).map(str::as_bytes);
        put_command(&mut bytes, &Vec::from_iter(words));
        (self.queries, self.read_bytes, self.writes) = (0, 0, 0);
        self.client.feed(&self.host, &bytes.repeat(times));
    }

    fn is_tick(&self, group: GroupId) -> bool {
        group.0 > self.host.groups.len() as u64
    }

    fn step(&mut self) {
        let (group, op, ticket) = self.client.requests.pop_front().unwrap();
        if self.is_tick(group) {
            return self.client.settle(&self.host, ticket, Ok(Bytes::new()));
        }
        let outcome = self.host.perform(group, &op);
        match op {
            Op::Write(_) => self.writes += 1,
            _ => {
                self.queries += 1;
                self.read_bytes += outcome.as_ref().map_or(0, Bytes::len);
            }
        }
        self.client.settle(&self.host, ticket, outcome);
    }

    /// Also stops at a pause.
    fn run_until_write(&mut self) {
        while matches!(self.client.requests[0], (group, Op::Read(_), _) if !self.is_tick(group)) {
            self.step();
        }
    }

    /// Returns the replies, separated by spaces.
    fn finish(&mut self) -> String {
        while !self.client.requests.is_empty() {
            assert!(self.queries + self.writes < 1000, "the script makes no progress");
            self.step();
        }
        let replies = parse_all(&self.client.send(&mut self.host, b""));
        Vec::from_iter(replies.iter().map(show)).join(" ")
    }

    fn eval(&mut self, script: &str, keys: &str) -> String {
        self.begin(script, keys, 1);
        self.finish()
    }
}

const TAKE: &str = "local job = redis.call('lpop', KEYS[1]) redis.call('sadd', KEYS[2], job)
    return job";

#[test]
fn a_script_reads_only_the_parts_of_large_values_that_it_uses() {
    let mut session = Session::new(2);
    session.fill("RPUSH a", "job#", 50_001);
    session.fill("SADD b", "old#", 20_000);
    session.fill("HSET c", "job# data#", 20_000);
    session.fill("ZADD d", "# old#", 20_000);
    assert_eq!(session.eval(TAKE, "a b"), "'job0'");
    assert!(session.read_bytes < 30_000 && session.queries <= 4, "{}", session.read_bytes);
    let script = "local job = redis.call('rpoplpush', 'a', 'active')
        redis.call('zadd', 'd', 5.5, job) redis.call('hdel', 'c', 'job7')
        return {job, redis.call('zrank', 'd', job), redis.call('hlen', 'c'),
            redis.call('hget', 'c', 'job8'), redis.call('smove', 'b', 'e', 'old9')}";
    assert_eq!(session.eval(script, "a b c d"), "['job50000' :6 :19999 'data8' :1]");
    assert!(session.read_bytes < 100_000 && session.writes == 1, "{}", session.read_bytes);
    assert_eq!(session.call("LRANGE active 0 -1"), "['job50000']");
    assert_eq!(session.call("LLEN a"), ":49999");

    // A batch, and a loop over many pages, take few more reads than one pop.
    session.begin(TAKE, "a b", 200);
    assert!(session.finish().ends_with("'job199' 'job200'"));
    assert!(session.queries <= 20 && session.writes <= 2, "{} queries", session.queries);
    let drain = "local n = 0 while n < 5000 and redis.call('lpop', 'a') do n = n + 1 end return n";
    assert_eq!(session.eval(drain, "a b"), ":5000");
    assert!(session.queries <= 20, "{} queries", session.queries);
}

#[test]
fn excerpts_give_the_replies_and_effects_of_whole_values() {
    const CALLS: &[&str] = &[
        "lpop L",
        "rpop L 300",
        "lpush L m#",
        "lindex L #",
        "lset L # x",
        "lrem L -1 m#",
        "linsert L before m# y",
        "ltrim L 2 -40",
        "rpoplpush L M",
        "lmove M L left left",
        "lmpop 2 M L right count 3",
        "lrange L # 1500",
        "llen M",
        "sadd S n#",
        "srem S m#",
        "smove S T m#",
        "sismember S m#",
        "scard S",
        "sintercard 2 S T",
        "zadd Z # n#",
        "zrem Z m#",
        "zpopmin Z 20",
        "zrank Z m#",
        "zrangebyscore Z # +inf limit 0 3",
        "zremrangebyrank Z 100 140",
        "zincrby Z 77 m#",
        "hget H m#",
        "hset H n# 1",
        "hdel H m#",
        "hincrby H m# 2",
        "hlen H",
        "hmget H m# n#",
        "xadd X 9000-* f #",
        "xrange X # + count 2",
        "xtrim X minid #",
        "xlen X",
        "xdel X #-1",
        "append V x",
        "strlen V",
        "get L",
        "hlen V",
        "exists L S Z H X V",
        "expire H 1000",
        "type X",
    ];
    let mut session = Session::new(2);
    for tag in ["", "{t}"] {
        session.fill(&format!("RPUSH {tag}L"), "m#", 20_000);
        session.fill(&format!("SADD {tag}S"), "m#", 3000);
        session.fill(&format!("ZADD {tag}Z"), "# m#", 3000);
        session.fill(&format!("HSET {tag}H"), "m# #", 3000);
        session.call(&format!("SETRANGE {tag}V 9000 x"));
        let add = "for i = 1, 3000 do redis.call('xadd', KEYS[1], i .. '-1', 'f', i) end";
        session.eval(add, &format!("{tag}X"));
    }
    let mut state = 1u64;
    let mut below = |bound: usize| {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (state >> 33) as usize % bound
    };
    let script = |calls: &[String], tag: &str| {
        let word = |word: &str| match word.len() == 1 && word.as_bytes()[0].is_ascii_uppercase() {
            true => format!("'{tag}{word}'"),
            false => format!("'{word}'"),
        };
        let call = |call: &String| Vec::from_iter(call.split(' ').map(word)).join(",");
        let calls = calls.iter().map(|it| format!("redis.pcall({})", call(it)));
        format!("return {{{}}}", Vec::from_iter(calls).join(","))
    };
    for _ in 0..120 {
        let call = |_| CALLS[below(CALLS.len())].replace('#', &below(3000).to_string());
        let calls = Vec::from_iter((0..6).map(call));
        let expected = session.eval(&script(&calls, "{t}"), "{t}").replace("{t}", "");
        assert_eq!(session.eval(&script(&calls, ""), "a b"), expected, "{calls:?}");
    }
    for read in ["LRANGE #L 0 -1", "LRANGE #M 0 -1", "ZRANGE #Z 0 -1", "XRANGE #X - +", "SCARD #S"]
    {
        let expected = session.call(&read.replace('#', "{t}"));
        assert!(session.call(&read.replace('#', "")) == expected, "{read}");
    }
}

#[test]
fn a_change_is_a_conflict_only_if_it_changes_an_answer() {
    let mut session = Session::new(2);
    session.fill("RPUSH a", "job#", 2000);
    for (other, reply, commits) in
        [("RPUSH a new", "'job0'", 1), ("LPOP a", "'job2'", 2), ("SADD b job3", "'job3'", 2)]
    {
        session.begin(TAKE, "a b", 1);
        session.run_until_write();
        session.call(other);
        assert_eq!((&*session.finish(), session.writes), (reply, commits), "{other}");
    }
    assert_eq!(session.call("SCARD b"), ":3");
}

#[test]
fn a_script_ends_although_its_needs_depend_on_the_time_on_chance_or_on_other_clients() {
    let mut session = Session::new(2);
    session.fill("SADD a", "member#", 20_000);
    session.fill("HSET c", "field# 1", 2000);
    session.fill("RPUSH b", "job#", 1000);
    for (script, keys, disturbance, expected) in [
        ("return redis.call('SADD', 'c2', unpack(redis.call('SPOP', 'a', 10)))", "a c", "PING", 10),
        (
            "return redis.call('HSET', 'c', redis.call('XADD', 'd', '*', 'f', 1), 1)",
            "d c",
            "PING",
            1,
        ),
        ("return redis.call('SADD', 'a', redis.call('LINDEX', 'b', 0))", "b a", "LPOP b", 1),
    ] {
        session.begin(script, keys, 1);
        // Time passes, and the other client acts, before each round of reads.
        while matches!(session.client.requests[0].1, Op::Read(_)) {
            session.host.unix_ms += 3;
            session.call(disturbance);
            (0..session.client.requests.len()).for_each(|_| session.step());
            assert!(session.queries < 100, "{script}");
        }
        assert_eq!(session.finish(), format!(":{expected}"), "{script}");
    }
}

#[test]
fn a_script_that_only_reads_sees_all_groups_at_one_time() {
    let mut session = Session::new(2);
    session.call("MSET a 0 b 0");
    session.begin("return redis.call('mget', 'a', 'b')", "a b", 1);
    session.step();
    session.call("MSET a 1 b 1");
    assert_eq!((&*session.finish(), session.writes), ("['1' '1']", 0));
}

#[test]
fn only_data_that_a_script_really_uses_counts_towards_its_limit() {
    let mut session = Session::new(2);
    let fill = "for i = 1, 3 do redis.call('rpush', 'a', ('x'):rep(1000):rep(1000)) end";
    (0..12).for_each(|_| _ = session.eval(fill, "a"));
    session.call("SET c 1");
    let script = "return redis.call('get', 'c') or #redis.call('lrange', 'a', 0, -1)";
    assert_eq!(session.eval(script, "a b"), "'1'");
    session.call("DEL c");
    assert!(session.eval(script, "a b").contains("uses more than 32 MiB"));
}

#[test]
fn the_leader_runs_a_script_whose_keys_are_in_one_group() {
    let mut session = Session::new(1);
    session.fill("RPUSH a", "job#", 5000);
    let logged = session.host.logs[0].len();
    let script = "return redis.call('sadd', 'taken', redis.call('rpoplpush', KEYS[1], KEYS[2]))";
    assert_eq!(session.eval(script, "a b"), ":1");
    assert_eq!((session.queries, session.host.logs[0].len()), (0, logged + 1));
    assert_eq!(session.call("SMEMBERS taken"), "['job4999']");
    assert_eq!(session.call("LRANGE b 0 -1"), "['job4999']");
    assert_eq!(session.call("DBSIZE"), ":3");
}

#[test]
fn the_commands_beside_a_script_have_the_work_limit() {
    let mut session = Session::new(2);
    (0..20).for_each(|_| session.fill("RPUSH a", &"x".repeat(1 << 20), 1));
    // On the leader, and at the commit of a script that has run on copies.
    for key in ["a", "b"] {
        let script = format!("EVAL \"return redis.call('set', KEYS[1], 1)\" 1 {{{key}}}new\r\n");
        let block = format!("MULTI\r\n{script}{}EXEC\r\n", "LREM a 0 y\r\n".repeat(310));
        session.client.feed(&session.host, block.as_bytes());
        while !session.client.requests.is_empty() {
            session.step();
        }
        let replies = String::from_utf8(session.client.send(&mut session.host, b"")).unwrap();
        assert!(replies.contains("limit on work"), "{key}: {:?}", replies.rsplit("QUEUED").next());
        assert_eq!(session.call("DBSIZE"), ":1");
    }
}

#[test]
fn keys_and_scan_see_all_groups_and_the_writes_of_the_script() {
    let mut session = Session::new(2);
    session.fill("MSET", "key:# 1", 3000);
    let script = "redis.call('del', 'key:10') redis.call('set', 'key:1x', 1)
        local keys = redis.call('keys', 'key:1?') table.sort(keys) return table.concat(keys, ' ')";
    let expected = "'key:11 key:12 key:13 key:14 key:15 key:16 key:17 key:18 key:19 key:1x'";
    for keys in ["", "a", "a b"] {
        session.call("MSET key:10 1 key:1x 1");
        session.call("DEL key:1x");
        assert_eq!(session.eval(script, keys), expected, "{keys}");
    }
    let scan = "local cursor, n = '0', 0 redis.call('set', 'key:new', 1) repeat
        local page = redis.call('scan', cursor, 'match', 'key:*') cursor, n = page[1], n + #page[2]
        until cursor == '0' return n";
    assert_eq!(session.eval(scan, ""), ":3001");
    assert!(session.eval("return redis.call('scan', 5)", "").contains("cursor"));
}

#[test]
fn a_sum_over_listed_keys_takes_a_fixed_number_of_reads() {
    let mut session = Session::new(2);
    let count = test_support::settings::scaled(2000_usize).min(100_000);
    session.fill("MSET", "key:# 2", count);
    let sum = "local sum, keys = 0, redis.call('keys', 'key:*') table.sort(keys)
        for _, key in ipairs(keys) do sum = sum + redis.call('get', key) end return sum";
    assert_eq!(session.eval(sum, ""), format!(":{}", 2 * count));
    assert!(session.read_bytes < 150 * count, "{} bytes", session.read_bytes);
    // A script that uses one of them copies no others.
    assert_eq!(session.eval("return redis.call('get', redis.call('keys', '*')[1])", ""), "'2'");
    assert!(session.read_bytes < 15 * count, "{} bytes", session.read_bytes);
}

#[test]
fn moves_and_pops_across_groups_share_a_batch_and_copy_only_excerpts() {
    let mut session = Session::new(2);
    session.fill("RPUSH a", "job#", 20_000);
    session.call("SADD c member");
    let pipeline = "RPOPLPUSH a b\r\nLMOVE a b LEFT RIGHT\r\nSMOVE c d member\r\nRPOPLPUSH b d\r\n\
                    LMPOP 2 none b RIGHT\r\nRPOPLPUSH none a\r\n";
    session.client.feed(&session.host, pipeline.as_bytes());
    assert_eq!(
        session.finish(),
        "'job19999' 'job0' :1 -WRONGTYPE Operation against a key holding the wrong kind of value \
         ['b' ['job0']] nil"
    );
    assert!(session.writes == 1 && session.read_bytes < 30_000, "{} bytes", session.read_bytes);
    assert_eq!(session.call("LRANGE b 0 -1"), "['job19999']");
}

#[test]
fn a_script_claims_the_entries_that_were_idle_when_it_ran() {
    let mut session = Session::new(2);
    session.call("XGROUP CREATE a g $ MKSTREAM");
    (1..=1000).for_each(|id| _ = session.call(&format!("XADD a {id} field value")));
    for count in [1, 999] {
        session.call(&format!("XREADGROUP GROUP g old COUNT {count} STREAMS a >"));
        session.host.unix_ms += 100;
    }
    let script =
        "local ids = redis.call('xautoclaim', 'a', 'g', 'new', 150, 0, 'count', 2, 'justid')
        return redis.call('rpush', 'b', unpack(ids[2]))";
    session.begin(script, "a b", 1);
    session.run_until_write();
    assert!(session.read_bytes < 40_000, "{}", session.read_bytes);
    session.host.unix_ms += 100;
    session.call("SET {a}clock 1");
    assert_eq!(session.finish(), ":1");
    assert_eq!(session.call("XPENDING a g - + 9 new"), "[['1-0' 'new' :100 :1]]");
}

#[test]
fn commands_in_one_group_copy_no_values() {
    let mut session = Session::new(1);
    let fill = "for i = 1, 3 do redis.call('sadd', KEYS[1], ('x'):rep(999):rep(1000) .. i) end";
    session.eval(fill, "a");
    session.eval(fill, "b");
    assert_eq!(session.call("SINTERCARD 2 a b"), ":3");
    assert_eq!(session.call("SUNIONSTORE c a b"), ":3");
    assert_eq!(session.call("SDIFFSTORE d a b"), ":0");
    let script = "redis.call('rename', 'a', 'e') redis.call('rename', 'b', 'f') return 1";
    assert_eq!(session.eval(script, "a b"), ":1");
    assert_eq!(session.call("EXISTS a b e f"), ":2");
}

/// The mail in the logs has the votes and the replies.
#[test]
fn the_formats_of_version_7_do_not_change() {
    let mut session = Session::new(2);
    session.fill("RPUSH a", "job#", 2001);
    session.fill("HSET b", "job# data#", 1001);
    let logged = Vec::from_iter(session.host.logs.iter().map(Vec::len));
    let mut bytes = Vec::new();
    for (group, entry) in [
        // LPOP a and HDEL b job0, with checks whose versions are outdated.
        (
            2,
            "011ce86be5cf8b010000a101000110e86be5cf8b0100004f01612486ed0fdf9846e5462d11000121\
             e86be5cf8b0100000004020001610817f6c5f9028dc31401622586edcb87ebddc64fed1200010ee8\
             6be5cf8b0100000162046a6f6230089cca92d4b33ea646120200000897ad19625bc58ed005223a31\
             0d0a0d0101020000000000000000016111000121e86be5cf8b0100000004020001611200010ee86b\
             e5cf8b0100000162046a6f6230e41901877902",
        ),
        // A read of a page of `a` and a field of `b`.
        (
            2,
            "011ce86be5cf8b0100007d000110e86be5cf8b010000000d010110e86be5cf8b01000001612b0101\
             1d0000000000000000016180d095ffbc3197dbe690b6abb1c7d00100008020090809000000000000\
             000d010110e86be5cf8b01000001622801011d0000000000000000016280d095ffbc3197dbe690b6\
             abb1c7d0010000802006056a6f623332e41901877902",
        ),
        // RENAME b c, in place.
        (1, "011ce86be5cf8b0100000f00010ce86be5cf8b01000000016263e41901c5390101"),
    ] {
        let byte = |at: usize| u8::from_str_radix(&entry[at..at + 2], 16).unwrap();
        let entry = Bytes::from_iter((0..entry.len()).step_by(2).map(byte));
        assert_eq!(session.host.groups[0].command_version(&entry), 7);
        bytes.extend(session.host.perform(GroupId(group), &Op::Write(entry)).unwrap());
    }
    assert!(session.host.logs[0].iter().any(|(_, entry)| entry[1] == 38), "mail of version 7");
    for (log, from) in session.host.logs.iter().zip(logged) {
        log[from..].iter().for_each(|(_, entry)| bytes.extend_from_slice(entry));
    }
    assert_eq!([session.call("LLEN a"), session.call("HLEN c")], [":2000", ":1000"]);
    assert_eq!(crc::Crc::<u32>::new(&crc::CRC_32_ISCSI).checksum(&bytes), 2_914_517_550);
}
