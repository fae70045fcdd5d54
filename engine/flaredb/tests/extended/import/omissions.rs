//! The import names every key and user that it leaves behind.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, Stdio};

use test_support::resp::{Redis, Reply, connect, text};

use crate::support::import::{Target, has_field_ttls, start_source};

#[test]
fn skipped_keys_are_named_and_counted() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-skipped", &source);
    let value = "v".repeat(2000);
    let write =
        |name| source.run(&String::from_iter((0..38).map(|n| format!("SET {name}{n} {value},"))));
    let names_all = |output: &str, name| (0..38).all(|n| output.contains(&format!("`{name}{n}`")));
    target.cluster.kill(1);
    target.run_single(&["--value-bytes-max", "1024"]);
    write("old");
    for (end, last) in [("--cut-over", "skipped 76 keys\n"), ("--detach", "76 keys or commands\n")]
    {
        let mut import = target.import("--skip-unsupported");
        target.catch_up(&source, "marker", &mut import);
        if end == "--cut-over" {
            write("new");
            target.catch_up(&source, "marker", &mut import);
        }
        target.catch_up(&source, "marker", &mut import);
        import.kill();
        let output = target.expect(&format!("--skip-unsupported {end}"), 0, "can serve");
        assert!(output.ends_with(last), "{output}");
        for name in ["old", "new"] {
            assert!(names_all(&import.output(), name));
            assert!(end == "--detach" || names_all(&output, name));
        }
        target.ask("DEL marker");
    }
}

#[test]
fn users_are_imported_or_named() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-users", &source);
    source.run(
        "ACL SETUSER shop on >secret ~shop:* +get +pfselftest (~log:* +append),\
         ACL SETUSER revoked on >secret,ACL SETUSER disabled on >secret ~* +@all,\
         ACL SETUSER open on nopass ~* +@all,ACL SETUSER default -eval",
    );
    target.ask("ACL SETUSER disabled off");
    let own = |target: &Target| {
        ["default", "disabled"].map(|it| target.ask(&format!("ACL GETUSER {it}")))
    };
    let before = own(&target);
    let mut import = target.import("");
    target.catch_up(&source, "shop:n", &mut import);
    import.kill();
    source.run("ACL DELUSER revoked");
    let output = target.expect("--cut-over", 0, "imported user `shop`");
    for name in ["default", "disabled", "open"] {
        assert!(output.contains(&["skipped user `", name, "`: "].concat()), "{output}");
    }
    assert!(output.ends_with("skipped 3 users\n") && import.output().contains("user `shop`"));
    assert_eq!(own(&target), before);
    assert_eq!(target.ask("ACL USERS").texts(), ["default", "disabled", "shop"]);
    let mut client = connect(target.cluster.standalone_addr(1));
    client.run_ok("AUTH shop secret");
    assert_eq!(client.pipeline(&["GET shop:n", "APPEND log:a x"]), [text("1"), Reply::Integer(1)]);
    assert_eq!(client.run("GET log:a").error_code(), Some("NOPERM"));

    target.ask("DEL shop:n log:a");
    source.run("ACL SETUSER default -acl");
    assert!(target.expect("--cut-over", 0, "refuses ACL LIST").ends_with("imported no users\n"));
}

/// Only Valkey 9, as `SOURCE_PROGRAM`, has both COMMANDLOG and a COPY that drops expired fields.
#[test]
fn copied_hashes_and_rules_for_absent_commands_are_imported() {
    let Some(source) = start_source("--enable-debug-command yes") else { return };
    let mut target = Target::start_single("import-copies", &source);
    let has_log = source.run("COMMAND INFO commandlog").list() != [Reply::Nil];
    let absent = if has_log { "commandlog" } else { "pfselftest" };
    source.run(&format!("ACL SETUSER app on >secret +@all -{absent} (~a +get +{absent})"));
    let mut import = target.import("");
    target.catch_up(&source, "marker", &mut import);
    source.run("DEBUG SET-ACTIVE-EXPIRE 0,HSET h a 1 b 2");
    source.run(match has_field_ttls(&source) {
        true => "HPEXPIRE h 20 FIELDS 1 a,DEBUG SLEEP 0.05",
        false => "HDEL h a",
    });
    source.run("COPY h copy,COPY h changed,HINCRBY changed a 5,DEL h");
    target.catch_up(&source, "marker", &mut import);
    import.kill();
    target.expect("--cut-over", 0, "imported user `app`");
    assert_eq!(target.ask("HGETALL copy").texts(), ["b", "2"]);
    assert_eq!(target.ask("HGET changed a"), text("5"));
}

/// Starts a cut-over that stalls after creating the user `deleted`, until its output is read.
pub(super) fn cut_over_until_users(
    source: &Redis,
    target: &Target,
    flags: &str,
) -> (Child, Lines<impl BufRead + use<>>) {
    // The lines about these users fill the pipe.
    source.run(&String::from_iter((0..2000).map(|n| format!("ACL SETUSER open{n} on nopass,"))));
    let mut command = target.command(flags);
    let mut import = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(import.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "imported user `deleted`"));
    (import, lines)
}

#[test]
fn an_unverified_cut_over_deletes_its_users() {
    let Some(mut source) = start_source("") else { return };
    let target = Target::start_single("import-unverified", &source);
    source.run("SET a 1,ACL SETUSER deleted on >old");
    let (mut import, output) =
        cut_over_until_users(&source, &target, "--cut-over --pause-source 10m");
    source.kill();
    output.for_each(drop);
    assert!(!import.wait().unwrap().success());
    assert_eq!(target.ask("DBSIZE"), Reply::Integer(1), "the import has not ended");
    assert_eq!(target.ask("ACL GETUSER deleted"), Reply::Nil);
}

#[test]
fn a_failed_cut_over_leaves_no_revoked_user() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-revoked", &source);
    target.ask("ACL SETUSER admin off");
    source.run("ACL SETUSER admin,ACL SETUSER changed on >old,ACL SETUSER deleted on >old");
    let (mut import, _output) = cut_over_until_users(&source, &target, "--cut-over");
    import.kill().unwrap();
    assert!(!import.wait().unwrap().success());

    source.run("ACL DELUSER admin deleted,ACL SETUSER changed resetpass >new");
    target.expect("--cut-over", 0, "cut-over complete");
    assert_eq!(target.ask("ACL USERS").texts(), ["admin", "changed", "default"]);
    let mut client = connect(target.cluster.standalone_addr(1));
    assert_eq!(client.run("AUTH changed old").error_code(), Some("WRONGPASS"));
    client.run_ok("AUTH changed new");
}
