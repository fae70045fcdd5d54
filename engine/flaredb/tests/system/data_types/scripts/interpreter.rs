//! Scripts that use much memory or many strings, and the commands that scripts may call.

use test_support::resp::{Connection, Reply, connect};
use test_support::wait::wait_for;

use super::{assert_has, call, run, start};
use crate::support::cluster::Cluster;

/// Runs a script again while a busy machine makes it exceed the time limit.
fn eval(client: &mut Connection, words: &str, script: &str) -> String {
    wait_for("the script ends within its time limit", || {
        Some(run(client, words, script)).filter(|reply| !reply.contains("time limit"))
    })
}

#[test]
fn collections_near_the_memory_limit_change_no_value() {
    let cluster = Cluster::start_single("script-memory");
    let client = &mut connect(cluster.standalone_addr(1));
    let value = "stored".repeat(100);
    for key in 0..100 {
        assert_eq!(call(client, &format!("SET {key} {value}")), "OK");
    }
    let locals = Vec::from_iter((1..=120).map(|n| format!("v{n}"))).join(",");
    for count in (100..=600).step_by(50) {
        let script = format!(
            "local keep, s, sum = {{}}, ('x'):rep(60000), 0 \
             for i = 1, {count} do table.insert(keep, s:sub(i)) \
             local {locals} v120 = i math.abs(i) sum = sum + v120 end return sum"
        );
        assert_eq!(eval(client, "EVAL _ 0", &script), (count * (count + 1) / 2).to_string());
    }
    for key in 0..100 {
        assert_eq!(call(client, &format!("GET {key}")), value);
    }
}

#[test]
fn a_script_reads_many_similar_strings() {
    let cluster = Cluster::start_single("script-strings");
    let client = &mut connect(cluster.standalone_addr(1));
    // Stock Lua hashes every ninth byte of these, and none of the digits.
    let element = |n| format!("{}{n:05}{}", "x".repeat(258), "x".repeat(3));
    for first in (0..10_000).step_by(1000) {
        let elements = Vec::from_iter((first..first + 1000).map(element)).join(" ");
        assert_eq!(call(client, &format!("RPUSH list {elements}")), (first + 1000).to_string());
    }
    let script = "return #redis.call('lrange', KEYS[1], 0, -1)";
    assert_eq!(eval(client, "EVAL _ 1 list", script), "10000");
}

#[test]
fn scripts_refuse_only_flagged_and_keyspace_commands() {
    let cluster = start("script-refusals");
    let client = &mut connect(cluster.standalone_addr(1));
    let script = "return redis.call(unpack(ARGV))";
    for keys in ["0", "1 a", "2 a b"] {
        for (words, reply) in [
            ("wait 0 0", "1"),
            ("waitaof 0 0 0", "[1 1]"),
            ("cluster keyslot a", "15495"),
            ("pubsub numsub news", "[news 0]"),
            ("slowlog reset", "OK"),
            ("readonly", "OK"),
        ] {
            assert_eq!(eval(client, &format!("EVAL _ {keys} {words}"), script), reply);
        }
    }
    assert_has(&eval(client, "EVAL _ 0 client help", script), "CLIENT");
    for words in ["cluster countkeysinslot 1", "cluster getkeysinslot 1 1", "client id"] {
        assert_has(&eval(client, &format!("EVAL _ 0 {words}"), script), "not allowed from script");
    }
    let mut refused = Vec::new();
    for command in client.call(&["COMMAND"]).unwrap().list() {
        let [name, Reply::Integer(arity), ..] = command.list() else { panic!("{command:?}") };
        // As in Redis, an unknown subcommand is reported first.
        let arguments = match name.text() {
            "acl" => " whoami".to_owned(),
            "client" => " id".to_owned(),
            "config" => " get 1".to_owned(),
            "flare.admin" => " me".to_owned(),
            "flare.session" => " open".to_owned(),
            "latency" => " latest".to_owned(),
            "module" => " list".to_owned(),
            "script" => " exists 1".to_owned(),
            _ => " 1".repeat(arity.unsigned_abs() as usize - 1),
        };
        let words = format!("EVAL _ 1 1 {}{arguments}", name.text());
        if eval(client, &words, script).contains("not allowed from script") {
            refused.push(name.text().to_owned());
        }
    }
    refused.sort();
    // The commands that Redis 8 flags `noscript`, FlareDB's own, and those over the keyspace.
    assert_eq!(
        refused.join(" "),
        "acl auth client config dbsize discard eval eval_ro evalsha evalsha_ro exec flare.admin \
         flare.order flare.session flare.storedkeys \
         flushall flushdb hello latency module monitor multi \
         psubscribe punsubscribe quit randomkey reset role script ssubscribe subscribe \
         sunsubscribe unsubscribe unwatch watch"
    );
}
