//! EXEC aborts after any write to a watched key, and after nothing else.

use engine::RequestError;

use crate::common::{Client, Host, settings};

/// The commands before `WATCH k`, and those of another client that leave `k` as it was.
const WRITES: &[(&str, &str)] = &[
    ("", "SET k 1; SET data 1; DEL k"),
    ("", "MULTI; SET k 1; GET k; DEL k; EXEC"),
    ("", "SET k 1; DEL k; WATCH k"),
    ("", "MSETNX k 1 a 1; DEL k a"),
    ("", "SET k 1; FLUSHALL"),
    ("", "SET k 1 PXAT 1"),
    ("", "HSET k f 1; HDEL k f"),
    ("", "RPUSH k 1; LMOVE k a LEFT LEFT"),
    ("", "MULTI; SET k 1; RENAME k a; EXEC"),
    ("", "EVAL redis.call('set','k',1)redis.call('del','k') 1 k"),
    ("", "EVAL redis.call('set','k',1)redis.call('del','k','a') 2 a k"),
    ("SET k 1", "SET k 1"),
    ("SET k 1", "INCR k; DECR k"),
    ("SET k 1", "SETRANGE k 0 1"),
    ("SET k 1", "SETBIT k 0 1; SETBIT k 0 0"),
    ("SET k 1", "FLUSHDB; SET k 1"),
    ("SET k 1", "MOVE k 1; SELECT 1; MOVE k 0"),
    ("MSET k 1 a 1", "COPY a k REPLACE"),
    ("SET k 1", "MULTI; RENAME k a; RENAME a k; EXEC"),
    ("HSET k f 1", "HSET k f 1"),
    ("HSET k f 1", "EXPIRE k 100; PERSIST k"),
    ("HSET k f 1", "HEXPIRE k 100 FIELDS 1 f; HPERSIST k FIELDS 1 f"),
    ("SADD k 1", "RENAME k {k}2; RENAME {k}2 k"),
    ("SADD a 1; SUNIONSTORE k a", "SUNIONSTORE k a"),
];

/// The same for commands that do not write `k`.
const NON_WRITES: &[(&str, &str)] = &[
    ("", "WATCH k; UNWATCH"),
    ("", "DEL k a; LPOP k; SET k 1 XX; FLUSHALL"),
    ("SET k 1 PXAT 1", "SET {k}2 1"),
    ("SET k 1", "SET k 2 NX; MSETNX k 2 a 2; PERSIST k; SET {k}2 1; COPY k a; RENAMENX a k"),
    ("SET k 1", "SELECT 1; SET k 2; FLUSHDB"),
    ("SET k 1", "EVAL redis.call('set','a',redis.call('get','k')) 2 k a"),
    ("SET k 1", "WATCH a; SET a 1; MULTI; GETSET k 2; GET k; EXEC"),
    ("SADD k 1", "SADD k 1; SREM k 2; SUNIONSTORE a k"),
];

/// Every way in which EXEC checks `k`: in one entry, as a read, across groups and with scripts.
const TRANSACTIONS: &[(&str, &str)] = &[
    ("k", "SET {k}x 1"),
    ("k", "GET {k}x"),
    ("x k y z", "SET x 1; GET y"),
    ("k", "EVAL redis.call('set',KEYS[1],1) 1 {k}x"),
    ("k", "EVAL redis.call('mset','x',1,'y',1) 2 x y"),
];

/// Returns the last reply.
fn run(client: &mut Client, host: &mut Host, commands: &str) -> String {
    let mut reply = String::new();
    for command in commands.split_terminator("; ") {
        reply = client.text(host, command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    reply
}

fn assert_outcomes(cases: &[(&str, &str)], aborts: bool) {
    for (before, between) in cases {
        for (keys, commands) in TRANSACTIONS {
            let host = &mut Host::with_scripts(settings(4));
            let (mut client, mut other) = (host.connect_standalone(), host.connect_standalone());
            // A script reads a group without entries only after a delay, and time stands still.
            run(&mut other, host, "FLUSHALL");
            run(&mut other, host, before);
            run(&mut client, host, &format!("WATCH {keys}"));
            run(&mut other, host, between);
            let reply = run(&mut client, host, &format!("MULTI; {commands}; EXEC"));
            assert_eq!(reply == "nil", aborts, "{before} | {between} | {commands}: {reply}");
        }
    }
}

#[test]
fn a_write_that_restores_the_value_aborts_the_transaction() {
    assert_outcomes(WRITES, true);
}

#[test]
fn a_command_that_does_not_write_the_key_aborts_nothing() {
    assert_outcomes(NON_WRITES, false);
}

#[test]
fn watch_logs_one_entry_per_group() {
    let host = &mut Host::with_scripts(settings(4));
    let mut client = host.connect_standalone();
    run(&mut client, host, "FLUSHALL; WATCH a b c d e f k");
    assert_eq!(Vec::from_iter(host.logs.iter().map(Vec::len)), [2; 4]);
    assert_eq!(run(&mut client, host, "SET k 1; MULTI; SET k 2; EXEC"), "nil");
}

#[test]
fn a_refused_watch_aborts_only_the_transaction_that_was_sent_with_it() {
    const TRANSACTION: &[u8] = b"MULTI\r\nINCR a\r\nEXEC\r\n";
    for connect in [Host::connect, Host::connect_standalone] {
        for pipelined in [TRANSACTION, b""] {
            let host = &mut Host::with_scripts(settings(4));
            let mut client = connect(host);
            client.feed(host, &[b"WATCH k\r\n", pipelined].concat());
            let (.., ticket) = client.requests.pop_front().unwrap();
            client.settle(host, ticket, Err(RequestError::NoLeader));
            let replies = String::from_utf8(client.send(host, b"")).unwrap();
            assert_eq!(replies.contains("-EXECABORT"), !pipelined.is_empty(), "{replies}");
            assert!(client.send(host, TRANSACTION).ends_with(b"*1\r\n:1\r\n"));
        }
    }
}

#[test]
fn a_refused_watch_aborts_a_transaction_that_arrives_before_its_reply_is_written() {
    let host = &mut Host::with_scripts(settings(4));
    let (mut client, key) = (host.connect(), "k".repeat(1 << 20));
    let key = format!("${}\r\n{key}\r\n", key.len());
    // The refusal of the oversized WATCH waits behind the reply to SET.
    client.feed(host, format!("SET a 1\r\n*4\r\n$5\r\nWATCH\r\n{}", key.repeat(3)).as_bytes());
    let replies = String::from_utf8(client.send(host, b"MULTI\r\nINCR a\r\nEXEC\r\n")).unwrap();
    assert!(replies.contains("-EXECABORT"), "{replies}");
    assert_eq!(run(&mut client, host, "GET a; MULTI; INCR a; EXEC; GET a"), "'2'");
}

/// A command that acts outside the state machine, and a query that shows its effect.
const LOCAL_EFFECTS: &[(&str, &str)] = &[
    ("CONFIG SET timeout 77", "CONFIG GET timeout"),
    ("CONFIG SET notify-keyspace-events Ex", "CONFIG GET notify-keyspace-events"),
    ("SCRIPT FLUSH", "SCRIPT EXISTS 63143b6f8007b98c53ca2149822777b3566f9241"),
    ("CLIENT SETNAME changed", "CLIENT GETNAME"),
    ("SELECT 1", "EXISTS marker"),
];

#[test]
fn commands_outside_the_state_machine_run_only_if_the_transaction_commits() {
    for (command, query) in LOCAL_EFFECTS {
        for (keys, commands) in TRANSACTIONS {
            let host = &mut Host::with_scripts(settings(4));
            let (mut client, mut other) = (host.connect_standalone(), host.connect_standalone());
            run(&mut other, host, "FLUSHALL; SET marker 1; SCRIPT LOAD return");
            let before = run(&mut client, host, query);
            let transaction = format!("MULTI; {commands}; {command}; ECHO last; EXEC");
            run(&mut client, host, &format!("WATCH {keys}"));
            run(&mut other, host, "SET k changed");
            assert_eq!(run(&mut client, host, &transaction), "nil");
            assert_eq!(run(&mut client, host, query), before, "{transaction}");

            let reply = run(&mut client, host, &format!("WATCH {keys}; {transaction}"));
            assert!(reply.ends_with("OK 'last']"), "{transaction}: {reply}");
            assert_ne!(run(&mut client, host, query), before, "{transaction}");
        }
    }
}

#[test]
fn the_cluster_port_also_waits_for_the_commit() {
    let host = &mut Host::new(1);
    let (mut client, mut other) = (host.connect(), host.connect());
    let transaction = "MULTI; CLIENT SETNAME new; HSCAN h 0 NOVALUES; CLIENT GETNAME; EXEC";
    run(&mut client, host, "CLIENT SETNAME old; WATCH h");
    run(&mut other, host, "HSET h f v");
    assert_eq!(run(&mut client, host, transaction), "nil");
    assert_eq!(run(&mut client, host, "CLIENT GETNAME"), "'old'");
    let reply = run(&mut client, host, &format!("WATCH h; {transaction}"));
    assert!(reply.ends_with("['f']] 'new']"), "{reply}");
}
