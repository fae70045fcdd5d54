//! The behaviour of the script commands on a healthy cluster. The keys `a`, `b` and `c` are in
//! three groups.

use test_support::resp::{Connection, command, connect};
use test_support::wait::wait_for;

use super::{assert_has, call, run, start};
use crate::support::cluster::Cluster;

const INCREMENT: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1
    redis.call('set', KEYS[1], n) return n";

#[test]
fn scripts_behave_as_in_redis() {
    let cluster = start("script-commands");
    let client = &mut connect(cluster.standalone_addr(1));
    cache(client);
    errors(client);
    keys(client);
    collections_across_groups(client);
    transactions(client);
    pipelines(client);
    sessions_and_messages(&cluster, client);
    memory_limit(&cluster, client);
    cluster_port(&cluster);
}

fn cache(client: &mut Connection) {
    let sha = run(client, "SCRIPT LOAD _", "return ARGV[1]");
    assert_eq!(sha, "098e0f0d1448c0a81dafe820f66d460eb09263da");
    assert_eq!(call(client, &format!("EVALSHA {} 1 a x", sha.to_uppercase())), "x");
    assert_eq!(call(client, &format!("EVALSHA_RO {sha} 0 y")), "y");
    assert_eq!(call(client, &format!("SCRIPT EXISTS {sha} other")), "[1 0]");
    assert_eq!(call(client, "SCRIPT FLUSH ASYNC"), "OK");
    assert_has(&call(client, &format!("EVALSHA {sha} 0")), "-NOSCRIPT ");
    assert_has(&call(client, "SCRIPT KILL"), "-NOTBUSY ");
    assert_has(&run(client, "SCRIPT LOAD _", "return ("), "Error compiling script");
    assert_eq!(run(client, "COMMAND GETKEYS EVAL _ 2 a b c", "return"), "[a b]");
}

fn errors(client: &mut Connection) {
    for (words, script, error) in [
        ("EVAL _ -1", "return", "can't be negative"),
        ("EVAL _ 2 a", "return", "greater than number of args"),
        ("EVAL _ 1 a", "redis.call('nothing')", "Unknown Redis command"),
        ("EVAL _ 1 a", "redis.call('get')", "Wrong number of args"),
        ("EVAL _ 1 a", "redis.call('flushall')", "not allowed from script"),
        ("EVAL _ 1 a", "redis.call('watch', 'a')", "not allowed from script"),
        ("EVAL _ 1 a", "redis.call('eval', 'return', 1, 'a')", "not allowed from script"),
        ("EVAL _ 1 a", "redis.call('config', 'resetstat')", "not allowed from script"),
        ("EVAL_RO _ 1 a", "redis.call('del', 'a')", "read-only scripts"),
        ("EVAL _ 1 a", "#!lua flags=no-writes\nredis.call('del', 'a')", "read-only scripts"),
        ("EVAL_RO _ 1 a", "#!lua\nreturn 1", "write flag"),
        ("EVAL _ 1 a", "redis.call('set', 'a', ('x'):rep(1e3):rep(2e4))", "maximum allowed size"),
    ] {
        assert_has(&run(client, words, script), error);
    }
    let local = "return {redis.call('ping'), redis.call('echo', 'x'), redis.call('select', 0),
        #redis.call('time'), redis.call('blpop', 'a', 0)}";
    assert_eq!(run(client, "EVAL _ 1 a", local), "[PONG x OK 2 nil]");
    // As in Redis, an error keeps the earlier writes.
    assert_has(&run(client, "EVAL _ 1 a", "redis.call('set', 'a', 'kept') error('x')"), "-ERR");
    assert_eq!(call(client, "GETDEL a"), "kept");
}

fn keys(client: &mut Connection) {
    let write = |keys: &str| format!("for _, k in ipairs({keys}) do redis.call('incr', k) end");
    assert_eq!(run(client, "EVAL _ 1 {k}1", &write("{'{k}1', '{k}2'}")), "nil");
    assert_eq!(run(client, "EVAL _ 0", &write("{'{k}1', '{k}2'}")), "nil");
    assert_eq!(run(client, "EVAL _ 1 {k}1", &write("{'{k}1', 'a', 'b'}")), "nil");
    assert_eq!(run(client, "EVAL _ 3 a b c", &write("KEYS")), "nil");
    assert_eq!(call(client, "MGET {k}1 {k}2 a b c"), "[3 2 2 2 1]");
    assert_eq!(call(client, "MSET a b b c c end"), "OK");
    let chain = "return redis.call('get', redis.call('get', redis.call('get', 'a') or '') or '')";
    assert_eq!(run(client, "EVAL_RO _ 0", chain), "end");
    let many = "local t = {} for i = 1, 2600 do t[i] = i end redis.call('del', unpack(t))";
    assert_eq!(run(client, "EVAL _ 0", many), "nil");
    assert_eq!(call(client, "DEL a b c"), "3");
}

fn collections_across_groups(client: &mut Connection) {
    let members = Vec::from_iter((0..200).map(|n| format!("m{n}"))).join(" ");
    assert_eq!(call(client, &format!("SADD a {members}")), "200");
    assert_eq!(call(client, "EXPIRE a 1000"), "1");
    let script = "local m = redis.call('spop', 'a')
        redis.call('rpush', 'b', m)
        return {m, redis.call('xadd', 'c', '*', 'm', m), redis.call('ttl', 'a') > 900}";
    let reply = run(client, "EVAL _ 3 a b c", script);
    let [member, id, "1"] = Vec::from_iter(reply.trim_matches(['[', ']']).split(' '))[..] else {
        panic!("{reply}");
    };
    assert_eq!(call(client, &format!("SISMEMBER a {member}")), "0");
    assert_eq!(call(client, "XRANGE c - +"), format!("[[{id} [m {member}]]]"));
    assert_eq!(run(client, "EVAL _ 2 b d", "return redis.call('rpoplpush', 'b', 'd')"), member);
    for _ in 0..13 {
        assert!(call(client, &format!("RPUSH b{}", " x".repeat(4000))).parse::<u64>().is_ok());
    }
    assert_eq!(run(client, "EVAL _ 2 a b", "return redis.call('llen', 'b')"), "52000");
    assert_eq!(call(client, "DEL a b c d"), "4");
}

fn transactions(client: &mut Connection) {
    for (other, is_changed) in [("{a}2", false), ("b", false), ("{a}2", true), ("b", true)] {
        assert_eq!(call(client, &format!("MSET a 1 {other} 1")), "OK");
        assert_eq!(call(client, "WATCH a"), "OK");
        if is_changed {
            assert_eq!(call(client, "INCR a"), "2");
        }
        assert_eq!(call(client, "MULTI"), "OK");
        for words in ["INCR a", "EVAL _ 1 a", &format!("EVAL _ 1 {other}"), "PING", "GET a"] {
            assert_eq!(run(client, words, INCREMENT), "QUEUED");
        }
        assert_eq!(run(client, "EVAL _ 0", "return 7"), "QUEUED");
        assert_eq!(call(client, "EXEC"), if is_changed { "nil" } else { "[2 3 2 PONG 3 7]" });
    }
    // Values that no script uses are not copied, so they may be large.
    for length in 1..=5 {
        assert_eq!(run(client, "RPUSH c _", &"x".repeat(1_000_000)), length.to_string());
    }
    assert_eq!(run(client, "EVAL _ 2 a c", "return 1"), "1");
    let length = "return redis.call('llen', 'c')";
    assert_eq!(run(client, "EVAL _ 3 c  {c}2", length), "5", "the empty key is unused");
    assert_eq!(run(client, "EVAL _ 4 c {c}2 {c}3 b", length), "5", "so is the last key");
    assert_eq!(call(client, "MULTI"), "OK");
    for words in ["RPUSH c y", "EVAL _ 1 b", "LLEN c", "INCR b"] {
        assert_eq!(run(client, words, INCREMENT), "QUEUED");
    }
    assert_eq!(call(client, "EXEC"), "[6 2 6 3]");
    assert_eq!(call(client, "DEL a b c"), "3");
}

/// A script that exceeds a limit does not fail the others of its batch.
fn pipelines(client: &mut Connection) {
    let increment = command(&["EVAL", INCREMENT, "1", "a"]);
    let too_large = "redis.call('del', 'a') return ('x'):rep(2^30)";
    let others = [command(&["EVAL", too_large, "1", "a"]), command(&["INCR", "a"])].concat();
    client.send(&[increment.repeat(30), others, increment.repeat(30)].concat()).unwrap();
    for number in 1..=61 {
        if number == 31 {
            assert_has(&client.receive().unwrap().to_string(), "memory limit");
        }
        assert_eq!(client.receive().unwrap().integer(), number);
    }
    assert_eq!(call(client, "DEL a"), "1");
}

fn sessions_and_messages(cluster: &Cluster, client: &mut Connection) {
    let subscriber = &mut connect(cluster.standalone_addr(2));
    assert_eq!(call(subscriber, "SUBSCRIBE news"), "[subscribe news 1]");
    let session = call(client, "FLARE.SESSION OPEN");
    let script = format!("redis.call('publish', 'news', ARGV[1]) {INCREMENT}");
    let aborted = "redis.call('publish', 'news', 'never') return ('x'):rep(2^30)";
    for (number, keys) in [(1, "1 a"), (2, "2 a b")] {
        assert_has(&run(client, &format!("EVAL _ {keys}"), aborted), "nothing was changed");
        let words = format!("FLARE.ONCE {session} {number} 1 EVAL _ {keys} {number}");
        for _attempt in 0..2 {
            assert_eq!(run(client, &words, &script), number.to_string());
        }
    }
    assert_eq!(run(client, "EVAL _ 0", "redis.call('publish', 'news', 'end')"), "nil");
    for payload in ["1", "2", "end"] {
        assert_eq!(subscriber.receive().unwrap().to_string(), format!("[message news {payload}]"));
    }
    assert_eq!(call(client, "GETDEL a"), "2");
    let random = "local key = 'r' .. math.random(1e9) redis.call('set', key, 1) return key";
    let words = format!("FLARE.ONCE {session} 3 3 EVAL _ 0");
    assert_eq!(run(client, &words, random), run(client, &words, random));
    // After the first attempt, the values are too large to copy.
    let grow = "for i = 1, 5 do redis.call('setrange', KEYS[i], 999999, 'x') end return 1";
    let words = format!("FLARE.ONCE {session} 4 4 EVAL _ 5 a b c d e");
    assert_eq!([(); 2].map(|()| run(client, &words, grow)), ["1", "1"]);
    assert_eq!(call(client, "DEL a b c d e"), "5");
}

fn memory_limit(cluster: &Cluster, client: &mut Connection) {
    let limit = |bytes: u64| (1..=3).for_each(|node| cluster.configure(node, "maxmemory", bytes));
    limit(1);
    assert_has(&run(client, "EVAL _ 1 a", INCREMENT), "OOM command not allowed");
    let scripts = ["return redis.call('del', 'a')", INCREMENT];
    client.send(&scripts.map(|script| command(&["EVAL", script, "1", "a"])).concat()).unwrap();
    assert_eq!(client.receive().unwrap().to_string(), "0");
    assert_has(&client.receive().unwrap().to_string(), "OOM command not allowed");
    assert_eq!(run(client, "EVAL _ 1 a", &format!("#!lua flags=allow-oom\n{INCREMENT}")), "1");
    limit(0);
    wait_for("no peer is full", || {
        let write = |node| call(&mut connect(cluster.client(node)), "SET {p}a 0 XX");
        !(1..=3).any(|node| write(node).contains("OOM"))
    });
}

fn cluster_port(cluster: &Cluster) {
    let replies = Vec::from_iter(
        (1..=3).map(|node| run(&mut connect(cluster.client(node)), "EVAL _ 1 p", INCREMENT)),
    );
    let redirects = replies.iter().filter(|reply| reply.starts_with("-MOVED ")).count();
    assert!(redirects == 2 && replies.contains(&"1".to_owned()), "{replies:?}");
    let client = &mut connect(cluster.client(1));
    assert_eq!(run(client, "EVAL _ 2 p b", INCREMENT), "2");
}
