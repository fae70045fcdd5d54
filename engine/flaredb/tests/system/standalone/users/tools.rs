//! The command-line tools as restricted users, with the rules that the manual gives.

use std::process::Command;

use test_support::resp::{Reply, connect, text};
use test_support::temp_dir;

use super::{is_error, log_in, set_user};
use crate::support::cluster::Cluster;
use crate::support::node::PROGRAM;
use crate::support::tools::{self, find, flaredb};

/// Returns the arguments of the ACL SETUSER for this user in the manual.
fn documented(user: &str) -> String {
    let manual = include_str!("../../../../../docs/flaredb/USERS.md");
    let (_, rest) = manual.split_once(&format!("ACL SETUSER {user} on >PASSWORD ")).unwrap();
    format!("{user} on >{user}-secret {}", rest.lines().next().unwrap())
}

#[test]
fn the_documented_tenant_sees_no_name_of_another() {
    let cluster = Cluster::start_single("users-tenant");
    let mut admin = connect(cluster.client(1));
    set_user(&mut admin, &documented("shop"));
    assert_eq!(admin.retry(&["SET", "hidden", "v"]), text("OK"));
    let slot = admin.run("CLUSTER KEYSLOT hidden").integer();
    let in_slot = format!("CLUSTER GETKEYSINSLOT {slot} 10");
    let listings = ["KEYS *", "SCAN 0", "RANDOMKEY", &in_slot, "PUBSUB CHANNELS"];
    let others = ["PUBSUB SHARDCHANNELS", "SLOWLOG GET", "HOTKEYS GET", "MONITOR", "DBSIZE"];
    let scripts = ["EVAL return(redis.call('scan',0)) 0", "EVAL return(redis.call('keys','*')) 0"];
    for port in [cluster.client(1), cluster.standalone_addr(1)] {
        let mut shop = log_in(port, "shop");
        assert_eq!(shop.retry(&["SET", "shop:cart", "v"]), text("OK"));
        for line in listings.iter().chain(&others).chain(&scripts) {
            let reply = shop.run(line);
            let refusal = if scripts.contains(line) { "can't run this command" } else { "NOPERM" };
            assert!(is_error(&reply, refusal), "{line}: {reply:?}");
        }
    }
}

#[test]
fn the_tools_work_with_their_documented_users_and_no_others() {
    let (mut cluster, dir) = (Cluster::start_standalone("users-tools"), temp_dir());
    let (at, file) = (cluster.client(1), dir.path().join("backup.rdb"));
    let run = |user: &str, line: &str| {
        let mut command = Command::new(PROGRAM);
        command.env("FLAREDB_USER", user).env("FLAREDB_PASSWORD", format!("{user}-secret"));
        tools::try_run(command.args(line.split(' ')).arg(format!("--at={at}")), "")
    };
    let mut admin = connect(cluster.standalone_addr(1));
    assert_eq!(admin.retry(&["SET", "k", "v"]), text("OK"));
    let operator = "operator on >operator-secret +flare.admin +info +acl|list".to_owned();
    for rules in [documented("backup"), documented("monitor"), operator, "default off".into()] {
        set_user(&mut admin, &rules);
    }

    for options in ["", " --per-group"] {
        run("backup", &format!("backup {}{options}", file.display())).unwrap();
    }
    assert!(run("monitor", "admin status").unwrap().contains("0-"));
    assert_eq!(admin.run("ACL LOG"), Reply::List(Vec::new()));
    assert!(run("monitor", &format!("backup {} --timeout 1s", file.display())).is_err());
    for user in ["backup", "monitor"] {
        assert!(run(user, "admin group destroy 2 --yes").unwrap_err().contains("NOPERM"));
    }
    // A request of a cut can also be an admin step.
    let mut backup = log_in(at, "backup");
    let step = ["\0", "\x0b", "\0"].map(|word| format!("{word}\0\0\0\0\0\0\0")).concat();
    let reply = backup.call(&["FLARE.ADMIN", "CUT", &(1u64 << 39).to_string(), &step]).unwrap();
    assert!(is_error(&reply, "NOPERM") && is_error(&backup.run("GET k"), "NOPERM"));

    let node = cluster.start_joiner();
    let (peer, client) = (cluster.peer(node), cluster.client(node));
    let mut guest = log_in(client, "anybody");
    assert!(is_error(&guest.run("FLARE.ADMIN NODES"), "NOPERM"));
    run("operator", &format!("admin node add {node} --peer {peer} --client {client}")).unwrap();
    let users = backup.run("ACL LIST");
    assert_eq!(log_in(client, "operator").retry(&["ACL", "LIST"]), users);
    assert!(guest.is_closed_soon());

    // The users are in a backup and in a salvaged file, and Redis ignores them.
    let salvaged = dir.path().join("salvaged.rdb").display().to_string();
    cluster.kill(2);
    flaredb(&["salvage", &salvaged, &cluster.data(2).display().to_string()]).unwrap();
    for file in [file.display().to_string(), salvaged] {
        let other = Cluster::start_single("users-restored");
        let restore = |flags: &[&str]| {
            flaredb(&[&["restore", &file, "--at", &other.client(1).to_string()], flags].concat())
        };
        let mut admin = connect(other.client(1));
        set_user(&mut admin, "monitor on >kept");
        restore(&["--skip-users"]).unwrap();
        assert_eq!(admin.run("ACL USERS").list().len(), 2);
        assert_eq!(admin.retry(&["FLUSHALL"]), text("OK"));
        restore(&[]).unwrap();
        let restored = log_in(other.client(1), "backup").run("ACL LIST");
        let differs = |line: &&Reply| !restored.list().contains(line);
        let different = Vec::from_iter(users.list().iter().filter(differs));
        assert!(matches!(different[..], [line] if line.text().starts_with("user monitor ")));
        assert!(is_error(&connect(other.client(1)).run("GET k"), "NOAUTH"));
    }
    if let Some(check) = find("redis-check-rdb") {
        assert!(Command::new(check).arg(&file).output().unwrap().status.success());
    }
}
