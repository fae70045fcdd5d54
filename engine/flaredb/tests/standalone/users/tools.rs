//! The command-line tools as restricted users, with the rules that the manual gives.

use std::process::Command;

use super::{is_error, log_in, retry, set_user, start_single};
use crate::support::cluster::fresh_folder;
use crate::support::node::PROGRAM;
use crate::support::resp::Reply;
use crate::{call, connect, start, text};

/// Returns the arguments of the ACL SETUSER for this user in the manual.
fn documented(user: &str) -> String {
    let manual = include_str!("../../../../docs/USERS.md");
    let (_, rest) = manual.split_once(&format!("ACL SETUSER {user} on >PASSWORD ")).unwrap();
    format!("{user} on >{user}-secret {}", rest.lines().next().unwrap())
}

#[test]
fn the_tools_work_with_their_documented_users_and_no_others() {
    let (mut cluster, folder) = (start("users-tools"), fresh_folder());
    let (at, file) = (cluster.client(1), folder.path().join("backup.rdb"));
    let run = |user: &str, line: &str| {
        let mut command = Command::new(PROGRAM);
        command.env("FLAREDB_USER", user).env("FLAREDB_PASSWORD", format!("{user}-secret"));
        let output = command.args(line.split(' ')).arg(format!("--at={at}")).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    };
    let mut admin = connect(cluster.standalone_addr(1));
    assert_eq!(retry(&mut admin, "SET k v"), text("OK"));
    let operator = "operator on >operator-secret +flare.admin +info +acl|list".to_owned();
    for rules in [documented("backup"), documented("monitor"), operator, "default off".into()] {
        set_user(&mut admin, &rules);
    }

    for options in ["", " --per-group"] {
        run("backup", &format!("backup {}{options}", file.display())).unwrap();
    }
    assert!(run("monitor", "admin status").unwrap().contains("0-"));
    assert_eq!(call(&mut admin, "ACL LOG"), Reply::List(Vec::new()));
    assert!(run("monitor", &format!("backup {} --timeout 1s", file.display())).is_err());
    for user in ["backup", "monitor"] {
        assert!(run(user, "admin group destroy 2 --yes").unwrap_err().contains("NOPERM"));
    }
    // A request of a cut can also be an admin step.
    let mut backup = log_in(at, "backup");
    let step = ["\0", "\x0b", "\0"].map(|word| format!("{word}\0\0\0\0\0\0\0")).concat();
    let reply = backup.call(&["FLARE.ADMIN", "CUT", &(1u64 << 39).to_string(), &step]).unwrap();
    assert!(is_error(&reply, "NOPERM") && is_error(&call(&mut backup, "GET k"), "NOPERM"));

    let node = cluster.start_joiner();
    let (peer, client) = (cluster.peer(node), cluster.client(node));
    let mut guest = log_in(client, "anybody");
    assert!(is_error(&call(&mut guest, "FLARE.ADMIN NODES"), "NOPERM"));
    run("operator", &format!("admin node add {node} --peer {peer} --client {client}")).unwrap();
    let users = call(&mut backup, "ACL LIST");
    assert_eq!(retry(&mut log_in(client, "operator"), "ACL LIST"), users);
    assert!(is_error(&call(&mut guest, "PING"), "NOAUTH"));

    let other = start_single("users-replay");
    let mut admin = connect(other.client(1));
    for line in users.list() {
        let (name, rules) = line.text().strip_prefix("user ").unwrap().split_once(' ').unwrap();
        set_user(&mut admin, &format!("{name} reset {rules}"));
    }
    assert_eq!(call(&mut log_in(other.client(1), "backup"), "ACL LIST"), users);
}
