//! An imported user can run no command that it could not run in the source.

use test_support::resp::{Connection, Reply, ask, connect};

use crate::support::import::{Target, start_source};

/// Returns the commands and subcommands that a server lets a user run on the key `app:1`.
fn permitted(server: &mut Connection, user: &str, names: &[(String, i64)]) -> Vec<String> {
    let is_allowed = |(name, arity): &&(String, i64)| {
        let mut words = Vec::from_iter(name.split('|'));
        words.resize(words.len().max(arity.unsigned_abs() as usize), "app:1");
        server.run_exact(&format!("ACL DRYRUN {user} {}", words.join(" "))) == "+OK"
    };
    names.iter().filter(is_allowed).map(|(name, _)| name.clone()).collect()
}

#[test]
fn an_imported_user_gains_no_command() {
    let Some(source) = start_source("--rename-command FLUSHDB hidden") else { return };
    let mut target = Target::start_single("import-rights", &source);
    let dangerous = source.run("ACL CAT dangerous").texts();
    let by_name = String::from_iter(dangerous.iter().map(|name| format!(" -{name}")));
    let users = [
        ("app", "~app:* +@all -acl -config -debug -flushall -keys -replicaof -shutdown".into()),
        // Redis 7.0 lists these rules as a category, and later releases as they are.
        ("safe", format!("~app:* +@all{by_name}")),
        ("categories", "~app:* +@admin +@write +@connection".into()),
        ("selector", "+get (~app:* +@all -config)".into()),
        ("subcommands", "+client +cluster".into()),
    ];
    for (name, rules) in &users {
        source.run(&format!("ACL SETUSER {name} on >pw {rules}"));
    }
    let output = target.expect("--cut-over", 0, "can serve applications\n");

    let [mut old, mut new] = [source.address(), target.cluster.client(1)].map(connect);
    let mut app = connect(target.cluster.client(1));
    app.run_ok("AUTH app pw");
    for line in ["FLARE.ADMIN DESTROY 7", "FLARE.STOREDKEYS", "CLUSTER GETKEYSINSLOT 0 1"] {
        assert_eq!(app.run(line).error_code(), Some("NOPERM"), "{line}");
    }
    app.run_ok("SET app:1 1");
    let names = new.run_ok("COMMAND LIST").texts().into_iter().filter_map(|name| {
        let reply = new.run_ok(&format!("COMMAND INFO {name}"));
        let [Reply::List(info)] = reply.list() else { panic!("{reply}") };
        let (arity, subcommands) = (info[1].integer(), info[9].list());
        (subcommands.is_empty() && name != "flare.once").then_some((name, arity))
    });
    let names = Vec::from_iter(names);
    for (user, _) in users {
        let mut expected = permitted(&mut old, user, &names);
        // Redis permits them, but only a cluster runs them.
        expected.retain(|name| !name.ends_with("keysinslot"));
        assert_eq!(permitted(&mut new, user, &names), expected, "{user}");
    }
    let removed = |user: &str| {
        let start = format!("removed from user `{user}`: ");
        output.lines().find(|line| line.starts_with(&start)).expect(&output)
    };
    assert!(removed("app").contains("flare.admin") && removed("selector").contains("flushdb"));
}

#[test]
fn a_user_that_could_gain_rights_is_skipped() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-unsafe", &source);
    source.run("ACL SETUSER confined on >pw ~* +@all -select,ACL SETUSER free on >pw +select");
    let selector = ["ACL", "SETUSER", "ambiguous", "on", ">pw", "~secret", "(~a) +get +set)"];
    assert_eq!(ask(source.address(), &selector).unwrap().text(), "OK");
    let output = target.expect("--cut-over --database 3", 0, "imported user `free`");
    for text in ["`confined`: it may not select", "`ambiguous`: ACL LIST does not show"] {
        assert!(output.contains(text), "{output}");
    }
    assert_eq!(target.ask("ACL USERS").list().len(), 2);

    source.run("ACL SETUSER default -command");
    target.expect("--cut-over", 0, "skipped user `confined`: the source refuses COMMAND INFO");
    assert_eq!(target.ask("ACL USERS").list().len(), 2);
}
