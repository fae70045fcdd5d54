//! An imported user can run no command that it could not run in the source.

use redis::Value;

use super::harness::{Source, Target, call, connect, send};

/// Returns the commands and subcommands that a server lets a user run on the key `app:1`.
fn permitted(server: &mut redis::Connection, user: &str, names: &[(String, i64)]) -> Vec<String> {
    let line = |(name, arity): &(String, i64)| {
        let mut words = Vec::from_iter(name.split('|'));
        words.resize(words.len().max(arity.unsigned_abs() as usize), "app:1");
        format!("ACL DRYRUN {user} {},", words.join(" "))
    };
    let replies = send(server, &String::from_iter(names.iter().map(line)));
    let allowed = names.iter().zip(replies).filter(|(_, reply)| *reply == Value::Okay);
    allowed.map(|((name, _), _)| name.clone()).collect()
}

#[test]
fn an_imported_user_gains_no_command() {
    let Some(source) = Source::start("--rename-command FLUSHDB hidden") else { return };
    let mut target = Target::start_single("import-rights", &source);
    let dangerous = source.call::<Vec<String>>("ACL CAT dangerous");
    let by_name = String::from_iter(dangerous.iter().map(|name| format!(" -{name}")));
    let users = [
        ("app", "~app:* +@all -acl -config -debug -flushall -keys -replicaof -shutdown".into()),
        // Redis 7.0 lists these rules as a category, and later releases as they are.
        ("safe", format!("~app:* +@all{by_name}")),
        ("categories", "~app:* +@admin +@write +@connection".into()),
        ("selector", "+get (~app:* +@all -config)".into()),
        ("subcommands", "+client +cluster".into()),
    ];
    users.iter().for_each(|(it, rules)| source.run(&format!("ACL SETUSER {it} on >pw {rules}")));
    let output = target.expect("--cut-over", 0, "can serve applications\n");

    let [mut old, mut new] = [source.address, target.cluster.client(1)].map(connect);
    let mut app = connect(target.cluster.client(1));
    call::<()>(&mut app, "AUTH app pw");
    for line in ["FLARE.ADMIN DESTROY 7", "FLARE.STOREDKEYS", "CLUSTER GETKEYSINSLOT 0 1"] {
        let reply = format!("{:?}", send(&mut app, line));
        assert!(reply.contains("NOPERM"), "{line}: {reply}");
    }
    call::<()>(&mut app, "SET app:1 1");
    let names = call::<Vec<String>>(&mut new, "COMMAND LIST").into_iter().filter_map(|name| {
        let [info]: [Vec<Value>; 1] = call(&mut new, &format!("COMMAND INFO {name}"));
        let (Value::Int(arity), Value::Array(subcommands)) = (&info[1], &info[9]) else { panic!() };
        (subcommands.is_empty() && name != "flare.once").then_some((name, *arity))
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
    let Some(source) = Source::start("") else { return };
    let mut target = Target::start_single("import-unsafe", &source);
    source.run("ACL SETUSER confined on >pw ~* +@all -select,ACL SETUSER free on >pw +select");
    let selector = ["SETUSER", "ambiguous", "on", ">pw", "~secret", "(~a) +get +set)"];
    redis::cmd("ACL").arg(&selector).exec(&mut connect(source.address)).unwrap();
    let output = target.expect("--cut-over --database 3", 0, "imported user `free`");
    for text in ["`confined`: it may not select", "`ambiguous`: ACL LIST does not show"] {
        assert!(output.contains(text), "{output}");
    }
    assert_eq!(target.ask("ACL USERS").list().len(), 2);

    source.run("ACL SETUSER default -command");
    target.expect("--cut-over", 0, "skipped user `confined`: the source refuses COMMAND INFO");
    assert_eq!(target.ask("ACL USERS").list().len(), 2);
}
