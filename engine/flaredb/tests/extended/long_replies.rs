//! No limit on the size of replies discards what a command has removed.

use test_support::resp::{Connection, Reply, commands, connect};
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::node::core_number;

const VALUE_BYTES: usize = 1_000_000;

/// With three groups, `bar`, `c` and `foo` are in different ones.
fn start(name: &str, groups: usize) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_standalone();
    (cluster.layout.groups, cluster.layout.snapshot_log_bytes) = (groups, 1 << 30);
    // With one replica, a group keeps its leader while an unoptimised build makes a long reply.
    cluster.layout.replicas = 1;
    cluster.started()
}

/// Sends the commands between semicolons, and returns the last reply. A `_` is a long value.
fn call(client: &mut Connection, commands: &str) -> Reply {
    let value = "v".repeat(VALUE_BYTES);
    let replies = commands.split("; ").map(|command| {
        let words = command.split(' ').map(|word| if word == "_" { &value } else { word });
        client.call(&Vec::from_iter(words)).unwrap()
    });
    replies.last().unwrap()
}

/// The number of long values in a reply, and its first error.
fn summary(reply: &Reply) -> (usize, Option<&str>) {
    match reply {
        Reply::Text(text) => ((text.len() >= VALUE_BYTES).into(), None),
        Reply::Error(text) => (0, Some(text)),
        Reply::List(items) => {
            items.iter().map(summary).fold((0, None), |a, b| (a.0 + b.0, a.1.or(b.1)))
        }
        Reply::Integer(_) | Reply::Nil => (0, None),
    }
}

/// `template` for each number below `count`, which replaces its `#`.
fn each(count: usize, template: &str) -> String {
    Vec::from_iter((0..count).map(|n| template.replace('#', &n.to_string()))).join("; ")
}

/// Runs cases, and reports all that fail.
struct Cases {
    client: Connection,
    failures: Vec<String>,
}

impl Cases {
    /// `commands` must return `values` long values and delete `key`. Without a number, they must
    /// fail and leave it. Under a session, a retry must get the same reply.
    fn check(&mut self, name: &str, commands: &str, key: &str, values: Option<usize>) {
        let session = call(&mut self.client, "FLARE.SESSION OPEN").integer();
        let commands = commands.replace("ONCE", &format!("FLARE.ONCE {session} 0 0"));
        let reply = call(&mut self.client, &commands);
        let exists = call(&mut self.client, &format!("EXISTS {key}")) == Reply::Integer(1);
        let is_right = match (values, &reply) {
            (Some(values), _) => summary(&reply) == (values, None) && !exists,
            (None, Reply::Error(error)) => error.contains("nothing was changed") && exists,
            (None, _) => false,
        };
        let retry = commands.contains("ONCE").then(|| call(&mut self.client, &commands));
        if !is_right || retry.as_ref().is_some_and(|retry| *retry != reply) {
            let (first, retry) = (summary(&reply), retry.as_ref().map(summary));
            self.failures.push(format!("{name}: {first:?}, retry {retry:?}, key left: {exists}"));
        }
        call(&mut self.client, &format!("FLARE.SESSION CLOSE {session}"));
    }
}

#[test]
fn a_transaction_returns_all_its_values_or_has_no_effect() {
    let cluster = start("long-transactions", 3);
    let mut cases = Cases { client: connect(cluster.standalone_addr(1)), failures: Vec::new() };
    let client = &mut cases.client;
    call(client, &each(6, "SETRANGE {bar}# 999999 v"));
    let six = format!(
        "MULTI; {}; DEL {}; EXEC",
        each(6, "GET {bar}#"),
        each(6, "{bar}#").replace(';', "")
    );
    cases.check("six values", &six, "{bar}5", Some(6));

    let gets = |key: &str, count| each(count, &format!("GET {key}"));
    let mget = format!("MGET{}", " bar".repeat(34));
    let script = "EVAL return(1) 1 c";
    let all = |count| ["bar", "c", "foo"].map(|key| gets(key, count)).join("; ");
    for (name, steps, exec, values) in [
        ("one slot", gets("bar", 33), "EXEC", Some(33)),
        ("one slot, too long", gets("bar", 34), "EXEC", None),
        ("one command, too long", mget.clone(), "EXEC", None),
        ("GETEX, too long", each(70, "GETEX bar"), "EXEC", None),
        ("a session", gets("bar", 4), "ONCE EXEC", Some(4)),
        ("a session, too long", format!("{}; SET bar x GET", gets("bar", 4)), "ONCE EXEC", None),
        ("three groups", all(11), "EXEC", Some(33)),
        ("three groups, too long", all(12), "EXEC", None),
        (
            "one of two groups, too long",
            format!("GET foo; {}; GETDEL bar", gets("bar", 33)),
            "EXEC",
            None,
        ),
        ("groups and a session", all(1), "ONCE EXEC", Some(3)),
        ("groups and a session, too long", all(2), "ONCE EXEC", None),
        ("a copied key, too long", format!("COPY bar new; {}", gets("new", 34)), "EXEC", None),
        ("beside a script", format!("{script}; {}", gets("bar", 6)), "EXEC", Some(6)),
        ("beside a script, too long", format!("{script}; {}", gets("bar", 34)), "EXEC", None),
        ("a script's slot, too long", format!("EVAL return(1) 1 bar; {mget}"), "EXEC", None),
    ] {
        let setup = ["bar", "c", "foo"].map(|key| format!("SETRANGE {key} 999999 v")).join("; ");
        let commands = format!("MULTI; {steps}; DEL bar; {exec}");
        call(&mut cases.client, &format!("{setup}; DEL new"));
        cases.check(name, &commands, "bar", values);
    }
    assert!(cases.failures.is_empty(), "{:#?}", cases.failures);
}

#[test]
fn a_pop_returns_all_its_elements_or_has_no_effect() {
    let cluster = start("long-pops", 3);
    let mut cases = Cases { client: connect(cluster.standalone_addr(1)), failures: Vec::new() };
    call(&mut cases.client, &each(5, "RPUSH list{foo} _; HSET hash{foo} # _"));
    for member in (0..5).map(|n| n.to_string().repeat(VALUE_BYTES)) {
        call(&mut cases.client, &format!("SADD set{{foo}} {member}; ZADD zset{{foo}} 0 {member}"));
    }
    let peeks = each(9, "LINDEX bar 0");
    for (kind, commands, values) in [
        ("list", "ONCE LPOP foo 5", None),
        ("list", "ONCE LMPOP 2 bar foo LEFT COUNT 5", None),
        ("list", "ONCE BLMPOP 0 2 bar foo LEFT COUNT 5", None),
        ("list", "ONCE BLMPOP 0 1 foo LEFT COUNT 5", None),
        ("list", "ONCE EVAL redis.call('lpop',KEYS[1],5) 1 foo", None),
        ("hash", "ONCE HGETDEL foo FIELDS 5 0 1 2 3 4", None),
        ("set", "ONCE SPOP foo 5", None),
        ("zset", "ONCE ZPOPMIN foo 5", None),
        ("zset", "ONCE ZMPOP 2 bar foo MIN COUNT 5", None),
        ("list", "MULTI; LMPOP 3 bar foo list{foo} LEFT COUNT 5; GET c; EXEC", Some(5)),
        (
            "list",
            "MULTI; LRANGE foo 0 4; LRANGE foo 0 4; LRANGE foo 0 4; \
             LRANGE foo 0 4; LRANGE foo 0 4; LRANGE foo 0 4; DEL c; LPOP foo 5; EXEC",
            None,
        ),
        (
            "list",
            &format!("LTRIM foo 0 0; MULTI; LMOVE foo bar LEFT LEFT; {peeks}; ONCE EXEC"),
            None,
        ),
    ] {
        call(&mut cases.client, &format!("DEL foo bar; COPY {kind}{{foo}} foo"));
        cases.check(&format!("{commands:.60}"), commands, "foo", values);
    }
    assert!(cases.failures.is_empty(), "{:#?}", cases.failures);
}

#[test]
fn a_client_is_evicted_with_replies_to_writes_only_if_it_does_not_read() {
    const VALUES: usize = 24;
    let cluster = start("long-output", 1);
    let addr = cluster.client(cluster.busiest_leader().0);
    call(&mut connect(addr), "HSET hash f _");
    // A write that can be repeated, and that returns as much as a large pop.
    let write = format!("HGETEX hash PERSIST FIELDS {VALUES}{}", " f".repeat(VALUES));
    let writes = commands([write]).repeat(4);
    let mut client = connect(addr);
    client.send(&writes).unwrap();
    (0..4).for_each(|_| assert_eq!(summary(&client.receive().unwrap()), (VALUES, None)));

    let mut client = connect(addr);
    client.send(&writes).unwrap();
    wait_for("the client that reads nothing is evicted", || {
        core_number(addr, "clients_evicted") == 1
    });
}
