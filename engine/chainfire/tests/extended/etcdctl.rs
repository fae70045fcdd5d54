//! Watches, members, maintenance and TLS with Debian's `etcdctl`.

use test_support::certs::Authority;
use test_support::process::Process;
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS, etcdctl, tls_setting};
use crate::support::etcdctl::{Ctl, start};

#[test]
fn watches_members_and_maintenance() {
    let Some((nodes, ctl)) = start() else { return };
    ctl.ok("put w 1");
    ctl.ok("put w 2");
    ctl.ok("del w");
    let endpoint = nodes.clients[1].to_string();
    let watch = etcdctl(&endpoint, "watch w --rev 2");
    let mut watch = Process::spawn(watch, &nodes.dir.path().join("watch.log"));
    watch.wait_for_output("DELETE\nw\n\n");
    ctl.ok("put w last");
    watch.wait_for_output("last\n");
    assert_eq!(watch.output(), "PUT\nw\n1\nPUT\nw\n2\nDELETE\nw\n\nPUT\nw\nlast\n");
    watch.kill();

    assert_eq!(ctl.ok("endpoint health").matches("is healthy").count(), 3);
    let status = ctl.ok("endpoint status");
    assert_eq!((status.lines().count(), status.matches("true").count()), (3, 1), "{status}");
    let hashes = ctl.ok("endpoint hashkv");
    let hash = |line: &str| line.split(", ").nth(1).map(str::to_owned);
    let hashes: Vec<_> = hashes.lines().map(hash).collect();
    assert!(hashes.len() == 3 && hashes.iter().all(|one| *one == hashes[0]), "{hashes:?}");
    assert_eq!(ctl.ok("alarm list"), "");
    ctl.ok("defrag");
    // Given URLs, etcdctl sends `http://` as a part of the server's name.
    let urls: Vec<_> = nodes.clients.iter().map(|client| format!("http://{client}")).collect();
    let urls = Ctl::of(urls.join(","));
    for command in ["endpoint status", "endpoint hashkv", "endpoint health", "get w", "defrag"] {
        urls.ok(command);
    }

    // Each member publishes its name and URLs shortly after it starts.
    let members = wait_for("all members are listed as started", || {
        let members = ctl.ok("member list");
        if members.matches(", started").count() == 3 { Ok(members) } else { Err(members) }
    });
    assert!(members.contains("node-1") && members.contains("http://127.0.0.1"), "{members}");
    assert_eq!(ctl.ok("endpoint status --cluster").lines().count(), 3);
    let leading = nodes.roles()[0];
    let target = (leading + 1) % 3 + 1;
    let leader = Ctl::of(nodes.clients[leading].to_string());
    assert!(leader.ok(&format!("move-leader {target}")).contains("Leadership transferred"));
    assert_eq!(nodes.roles()[0], target - 1);

    let file = nodes.dir.path().join("backup");
    Ctl::of(endpoint).ok(&format!("snapshot save {}", file.display()));
    let restored = Cluster::restored(&file, 3, FREQUENT_SNAPSHOTS);
    let found = Ctl::of(restored.clients[1].to_string()).ok("get --rev 3 w");
    assert_eq!(found, "w\n2\n", "the backup includes the history");
    drop(restored);

    // etcd's client-side lock combines leases, transactions and watches.
    assert!(ctl.ok("lock name echo held").contains("held"));

    let added = ctl.ok("member add joiner --learner --peer-urls=http://127.0.0.1:1");
    let id = added.split_whitespace().nth(1).unwrap();
    assert!(ctl.ok("member list").contains("true"), "no learner is listed");
    assert!(ctl.fails(&format!("member promote {id}")).contains("in sync with leader"));
    ctl.ok(&format!("member remove {id}"));
    assert!(ctl.fails(&format!("member remove {id}")).contains("member not found"));
    assert!(ctl.fails("member add x --peer-urls=nonsense").contains("URL"));
    assert_eq!(ctl.ok("member list").lines().count(), 3);
}

#[test]
fn clients_speak_tls_and_show_who_they_are() {
    if test_support::find("etcdctl").is_none() {
        return;
    }
    let (dir, authority) = (temp_dir(), Authority::new());
    let settings = tls_setting("client_tls", &authority.write_files("127.0.0.1", dir.path()));
    let files = authority.write_files("client", dir.path());
    let [cert, key, ca] = files.map(|path| path.display().to_string());
    // The harness cannot probe a TLS port, so `etcdctl` does the waiting.
    let mut nodes = Cluster::prepare(ChainFire, 3, &settings);
    (0..3).for_each(|member| nodes.boot(member));
    let all: Vec<_> = nodes.clients.iter().map(|client| format!("https://{client}")).collect();
    let mut ctl = Ctl { endpoints: all.join(","), flags: vec!["--cacert".into(), ca] };
    ctl.fails("--command-timeout 2s put a 1");
    ctl.flags.extend(["--cert".into(), cert, "--key".into(), key]);
    assert_eq!(ctl.ok("put a 2"), "OK\n");
    assert_eq!(ctl.ok("get a"), "a\n2\n");
    assert!(ctl.ok("member list").contains("https://127.0.0.1:"));
}
