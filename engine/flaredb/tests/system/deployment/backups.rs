//! Scheduled backups, and the files that backups create and delete.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixDatagram;
use std::process::Stdio;
use std::time::{Instant, UNIX_EPOCH};

use test_support::ports;
use test_support::resp::text;

use super::*;
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::files::files_of_type;
use crate::support::node::{info_number, metric};

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Returns the finished backups, oldest first.
fn backups(dir: &Path) -> Vec<PathBuf> {
    files_of_type(dir, "rdb")
}

fn add_user(node: SocketAddr) {
    let mut client = connect(node);
    assert_eq!(client.retry(&["ACL", "SETUSER", "app", "on"]), text("OK"));
}

fn await_backup_after(node: SocketAddr, time: u64) {
    wait_for("a new backup", || info_number(node, "rdb_last_save_time") > time);
}

#[test]
fn a_node_backs_up_the_cluster_through_a_split_and_a_failure() {
    let (mut cluster, site) = (Cluster::start("scheduled"), Site::new());
    cluster.process(1).terminate();
    let mut command = cluster.command(1);
    command.arg("--backup-dir").arg(site.path("backups"));
    command.args(["--backup-interval", "2s", "--backup-keep", "2"]);
    cluster.run(1, command);
    cluster.wait_until_ready();
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for key in 0..50 {
        assert_eq!(client.retry(&["SET", &key.to_string(), "v"]), text("OK"));
    }
    await_backup_after(cluster.client(1), 0);
    let first = backups(&site.path("backups")).remove(0);
    add_user(cluster.client(2));
    cluster.admin(2, "group split 1").unwrap();
    cluster.kill(3);
    assert_eq!(client.retry(&["SET", "last", "v"]), text("OK"));
    await_backup_after(cluster.client(1), now());
    wait_for("the first backup is deleted", || !first.exists());
    cluster.process(1).terminate();

    let files = backups(&site.path("backups"));
    assert_eq!(files.len(), 2);
    let _target = site.start(flaredb(), "");
    let at = site.client.to_string();
    shows(&run(flaredb().args(["restore", "--at", &at]).arg(&files[1])).1, "restored 51 keys");
    assert_eq!(site.call("ACL USERS").list(), [text("app"), text("default")]);
}

#[test]
fn failures_are_reported_and_a_restart_keeps_the_schedule() {
    let (site, http) = (Site::new(), ports::address());
    let settings = format!("http = '{http}'\nbackup_dir = {:?}", site.path("backups"));
    fs::write(site.path("backups"), "not a directory").unwrap();
    let mut node = site.start(flaredb(), &settings);
    node.wait_for_output("scheduled backup failed");
    shows(site.call("INFO persistence").text(), "rdb_last_bgsave_status:err");
    shows(site.call("INFO persistence").text(), "rdb_last_save_time:0");
    assert!(metric(http, "backup_failures_total") > Some(0));
    assert_eq!(metric(http, "backup_interval_seconds"), Some(86400));

    fs::remove_file(site.path("backups")).unwrap();
    await_backup_after(site.client, 0);
    let time = info_number(site.client, "rdb_last_save_time");
    node.terminate();
    // Other files slow the listing down, which must end before the first reply.
    fs::write(site.path("other"), "").unwrap();
    for number in 0..20_000 {
        fs::hard_link(site.path("other"), site.path(&format!("backups/{number}.txt"))).unwrap();
    }
    let _node = Process::spawn(site.command(flaredb(), &settings), &site.path("log"));
    // The pauses of `wait_for` would let the listing end before the first request.
    let deadline = Instant::now() + TIMEOUT;
    while ask(site.client, &["PING"]).is_err() {
        assert!(Instant::now() < deadline, "the node does not reply");
    }
    assert_eq!(info_number(site.client, "rdb_last_save_time"), time);
    assert_eq!(backups(&site.path("backups")).len(), 1);
    shows(&format!("{:?}", site.call("BGSAVE")), "run `flaredb backup` or set backup_dir");
}

#[test]
fn status_reports_the_last_backup_and_a_replaced_node_that_took_them() {
    let (mut cluster, site) = (Cluster::prepare_small("replaced").with_groups(2), Site::new());
    let http = ports::addresses(3);
    let plain = Vec::from_iter(http.iter().map(|addr| format!("http = '{addr}'\n")));
    cluster.layout.settings = plain.clone();
    cluster.layout.settings[0] += &format!("backup_dir = {:?}\n", site.path("backups"));
    cluster.start_all();
    await_backup_after(cluster.client(1), 0);
    let await_status = |parts: [&str; 2]| {
        wait_for(parts[1], || {
            let (_, text) = run(flaredb().args(["status", "--at", &http[1].to_string()]));
            if parts.iter().all(|part| text.contains(part)) { Ok(()) } else { Err(text) }
        });
    };
    await_status([" ago, on node 1", "only node 1 takes scheduled backups"]);
    let time = info_number(cluster.client(1), "rdb_last_save_time");
    assert_eq!(metric(http[0], "last_backup_timestamp_seconds"), Some(time));

    cluster.wipe(1);
    cluster.layout.settings = plain;
    cluster.start_node(1);
    cluster.process(1).wait_for_output("is up");
    await_status(["last scheduled backup: none", "no reachable node takes scheduled backups"]);
    assert_eq!(metric(http[0], "last_backup_timestamp_seconds"), Some(0));
}

#[test]
fn times_need_a_unit_and_the_manifests_schedule_backups() {
    let site = Site::new();
    shows(&run(site.command(flaredb(), "backup_interval = 3600").arg("--check")).1, "with a unit");
    let at = site.client.to_string();
    shows(&run(flaredb().args(["admin", "--at", &at, "autopilot", "on", "--grace=10"])).1, "unit");
    shows(&run(flaredb().args(["generate", "kubernetes", "--image=a"])).1, "backup_dir = ");
}

#[test]
fn only_the_owner_can_read_a_backup() {
    let site = Site::new();
    let mut node = site.start(flaredb(), &format!("backup_dir = {:?}", site.path("backups")));
    let mode = |path: &Path| format!("{:o}", path.metadata().unwrap().mode() & 0o777);
    let check = |line: &str| {
        let file = fs::File::create(site.path("file")).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o644)).unwrap();
        fs::copy(site.path("file"), site.path("file.partial")).unwrap();
        let (code, output) = run(flaredb_in(site.dir.path()).args(line.split(' ')).stdout(file));
        assert_eq!((code, &*mode(&site.path("file"))), (0, "600"), "{line}: {output}");
    };
    for target in ["file", "file --per-group", "-"] {
        check(&format!("backup --at {} {target}", site.client));
    }
    await_backup_after(site.client, 0);
    assert_eq!(mode(&backups(&site.path("backups"))[0]), "600");
    node.terminate();
    check("salvage file data");
}

#[test]
fn nothing_incomplete_replaces_a_file() {
    let (site, sockets) = (Site::new(), tempfile::tempdir().unwrap());
    let mut node = site.start(flaredb(), "");
    let (file, at) = (site.path("file"), site.client.to_string());
    let back_up = |path: &Path| run(flaredb().args(["backup", "--at", &at]).arg(path)).1;
    let first_writer = |out: &mut fs::File| {
        shows(&back_up(&file), "another process is writing this file");
        out.write_all(b"complete")
    };
    server_common::atomic_file::replace_with(&file, 0o600, |_, error| error, first_writer).unwrap();
    let _socket = UnixDatagram::bind(sockets.path().join("special")).unwrap();
    shows(&back_up(&sockets.path().join("special")), "not a regular file");

    node.terminate();
    let salvage = ["salvage", "file", "data", "--groups", "2"];
    shows(&run(flaredb_in(site.dir.path()).args(salvage)).1, "choose a new file name");
    assert_eq!(fs::read(&file).unwrap(), b"complete");
}

#[test]
fn a_file_is_not_replaced_by_a_backup_that_lacks_most_of_its_keys() {
    let site = Site::new();
    let mut node = site.start(flaredb(), "");
    let tool = |line: &str| run(flaredb_in(site.dir.path()).args(line.split(' ')));
    let backup = format!("backup --at {}", site.client);
    let assert_kept = |line: &str, name: &str, cause: &str| {
        let before = fs::read(site.path(name)).unwrap();
        let (code, output) = tool(line);
        assert_eq!((code, fs::read(site.path(name)).unwrap()), (1, before), "{output}");
        shows(&output, cause);
    };
    // A nightly job, while the keys grow and shrink.
    for change in ["SET a 1", "MSET b 2 c 3 d 4", "DEL d"] {
        site.call(change);
        assert_eq!(tool(&format!("{backup} nightly.rdb")).0, 0);
    }
    for change in ["FLUSHALL", "SET session 1"] {
        assert_eq!(site.call(change), text("OK"));
        for mode in ["", " --per-group"] {
            assert_kept(&format!("{backup} nightly.rdb{mode}"), "nightly.rdb", "it has 3 keys");
        }
    }
    assert_kept(&format!("{backup} node.toml"), "node.toml", "not an RDB file");
    node.terminate();
    assert_kept("salvage nightly.rdb data", "nightly.rdb", "would have only 1");
    shows(&tool("salvage nightly.rdb data --replace").1, "salvaged 1 keys");
}

#[test]
fn backups_of_an_emptied_cluster_do_not_displace_the_last_one_with_keys() {
    let site = Site::new();
    fs::create_dir(site.path("backups")).unwrap();
    let [older, last, empty] = [(1, true), (2, true), (3, false)].map(|(day, has_key)| {
        let path = site.path(&format!("backups/site-node1-2020-01-0{day}T00-00-00Z.rdb"));
        let mut writer = flaredb::rdb::Writer::new(fs::File::create(&path).unwrap(), 0).unwrap();
        if has_key {
            writer.string(b"key", b"value", None).unwrap();
        }
        writer.finish().unwrap();
        path
    });
    let settings = format!("backup_dir = {:?}\nbackup_keep = 1", site.path("backups"));
    let _node = site.start(flaredb(), &settings);
    wait_for("old backups are deleted", || !older.exists() && !empty.exists());
    assert!(last.exists());
}

#[test]
fn the_schedule_saves_the_keys_while_the_home_of_the_users_has_no_quorum() {
    let (mut cluster, site) = (Cluster::prepare("lost-home"), Site::new());
    cluster.layout.groups = 2;
    cluster.start_all();
    let (node, dir) = (cluster.client(1), site.path("backups"));
    add_user(node);
    cluster.admin(1, "group merge 1 2").unwrap();
    cluster.admin(1, "group remove-replica 1 2").unwrap();
    let mut client = ClusterClient::new(&cluster.layout.clients);
    assert_eq!(client.retry(&["SET", "key", "saved"]), text("OK"));
    cluster.process(1).terminate();
    let mut command = cluster.command(1);
    command.args(["--backup-interval", "2s", "--backup-keep", "1", "--backup-dir"]).arg(&dir);
    cluster.run(1, command);
    let files_with = |part: &str| {
        let files = backups(&dir).into_iter().filter_map(|path| fs::read(path).ok());
        Vec::from_iter(files.map(|bytes| bytes.escape_ascii().to_string().contains(part)))
    };
    wait_for("a backup with users", || dir.exists() && files_with("user app") == [true]);
    cluster.kill(3);
    wait_for("a backup without users", || files_with("user app").contains(&false));
    cluster.process(1).terminate();
    shows(&cluster.process(1).output(), "scheduled backup has no users");
    assert_eq!([files_with("user app"), files_with("saved")], [[true, false], [true, true]]);
}

/// Restores a hash and a list with `--replace`. The tool starts before `deadline` is called.
fn replace_large_keys(site: &Site, deadline: impl Fn() -> Option<u64>) {
    assert!(try_replace_large_keys(site, deadline));
}

fn try_replace_large_keys(site: &Site, deadline: impl Fn() -> Option<u64>) -> bool {
    let line = format!("restore - --replace --timeout 30s --at {}", site.client);
    let mut tool = flaredb().args(line.split(' ')).stdin(Stdio::piped()).spawn().unwrap();
    let mut file = flaredb::rdb::Writer::new(tool.stdin.take().unwrap(), 0).unwrap();
    // This exceeds the pipe's buffer, so it waits for the tool.
    file.hash(b"hash", 4, (0..4).map(|field| ([field], vec![b'v'; 100_000])), None).unwrap();
    file.list(b"large", 2000, ["element"].repeat(2000), deadline()).unwrap();
    drop(file.finish().unwrap());
    tool.wait().unwrap().success()
}

#[test]
fn a_large_key_that_expires_leaves_neither_the_old_value_nor_a_temporary_key() {
    let site = Site::new();
    let _node = site.start(flaredb(), "");
    assert_eq!(site.call("SET large old"), text("OK"));
    let mut monitor = site.connect();
    assert_eq!(monitor.call(&["MONITOR"]).unwrap(), text("OK"));
    replace_large_keys(&site, || UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().ok());
    assert_eq!(site.call("EXISTS large"), Reply::Integer(0));

    let name = std::iter::repeat_with(|| monitor.receive().unwrap())
        .find_map(|line| {
            line.text()
                .split('"')
                .find(|word| word.starts_with("large:restoring:"))
                .map(str::to_owned)
        })
        .unwrap();
    drop(monitor);
    assert_eq!(site.call(&format!("RPUSH {name} element")), Reply::Integer(1));
    replace_large_keys(&site, || Some(1));
    assert_eq!(site.call(&format!("EXISTS {name}")), Reply::Integer(0));
}

#[test]
fn a_restricted_user_restores_large_keys_in_place() {
    let site = Site::new();
    let _node = site.start(flaredb(), "");
    for rules in ["-rename", "+rename resetkeys ~large ~hash"] {
        assert_eq!(site.call("SET large old"), text("OK"));
        let restrict = format!("ACL SETUSER default {rules}");
        wait_for(rules, || site.call(&restrict) == text("OK"));
        replace_large_keys(&site, || None);
        assert_eq!(
            ["LLEN large", "HLEN hash", "DBSIZE"].map(|it| site.call(it).integer()),
            [2000, 4, 2]
        );
    }
}

#[test]
fn a_denied_replacement_leaves_the_old_value() {
    let site = Site::new();
    let _node = site.start(flaredb(), "");
    let keys = ["hash", "large"];
    keys.iter().for_each(|key| assert_eq!(site.call(&format!("SET {key} old")), text("OK")));
    let restrict = "ACL SETUSER default -hset -pexpireat";
    wait_for(restrict, || site.call(restrict) == text("OK"));
    assert!(!try_replace_large_keys(&site, || Some(u64::MAX >> 20)));
    assert_eq!(keys.map(|key| site.call(&format!("GET {key}"))), [text("old"), text("old")]);
}
