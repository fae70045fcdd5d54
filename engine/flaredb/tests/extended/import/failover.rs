//! The import beside the source's replicas: `WAIT`, `FAILOVER`, Sentinel and cluster failover.

use std::fs;
use std::process::Command;

use test_support::process::Process;
use test_support::resp::connect;
use test_support::wait::wait_for;
use test_support::{ports, temp_dir};

use crate::support::import::{Target, start_source, start_source_cluster};

#[test]
fn wait_counts_the_import_but_failover_never_chooses_it() {
    let Some(mut source) = start_source("") else { return };
    let mut target = Target::start_single("import-wait", &source);
    let mut import = target.import("");
    target.catch_up(&source, "marker", &mut import);
    target.signal(libc::SIGSTOP);
    let mut client = connect(source.address());
    assert_eq!(client.pipeline(&["INCR n", "WAIT 1 30000"])[1].integer(), 1);
    source.run("FAILOVER TIMEOUT 600");
    wait_for("the failover times out", || {
        let info = source.run("INFO replication").to_string();
        assert!(info.contains("role:master"));
        info.contains("no-failover")
    });
    assert_eq!(client.pipeline(&["INCR n", "WAIT 1 30000"])[1].integer(), 1);
    import.kill();
    source.kill();
    target.signal(libc::SIGCONT);
    target.expect("--detach", 0, "can serve applications");
    assert_eq!(target.ask("GET n").text(), "2");
}

#[test]
fn a_pause_is_refused_under_sentinel() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-sentinel", &source);
    let (dir, address) = (temp_dir(), ports::address());
    let config = format!(
        "bind 127.0.0.1\nport {}\nsentinel monitor old 127.0.0.1 {} 1\n\
         sentinel down-after-milliseconds old 5000\n",
        address.port(),
        source.address().port()
    );
    fs::write(dir.path().join("sentinel.conf"), config).unwrap();
    let mut command = Command::new("redis-server");
    command.args(["sentinel.conf", "--sentinel"]).current_dir(&dir);
    let _sentinel = Process::spawn(command, &dir.path().join("log"));
    source.wait_for_reply("INFO", "pubsub_channels:1");
    let flags = "--cut-over --pause-source 5m";
    target.expect(flags, 1, "Run SENTINEL REMOVE");
    source.run("SET a 1,ACL SETUSER default -pubsub");
    target.expect(flags, 1, "cannot tell whether Sentinel");
    source.run("ACL SETUSER default +@all");

    connect(address).run_ok("SENTINEL REMOVE old");
    source.wait_for_reply("INFO", "pubsub_channels:0");
    let mut subscriber = connect(source.address());
    subscriber.run("SUBSCRIBE other");
    target.expect(flags, 0, "stays paused");
}

#[test]
fn a_pause_outlasts_a_failover_of_a_cluster() {
    let [primary, replica] = &mut start_source_cluster(&["0 16383", ""])[..] else { return };
    replica.run(&format!("CLUSTER REPLICATE {}", primary.run("CLUSTER MYID").text()));
    let mut target = Target::start_single("import-pause", primary);
    replica.wait_for_reply("INFO", "master_link_status:up");
    primary.wait_for_reply("CLUSTER NODES", "slave");
    let mut admin = connect(replica.address());
    admin.run_ok("ACL SETUSER default >other");
    target.expect("--cut-over --pause-source 10m", 1, &replica.address().to_string());
    assert!(!primary.run("INFO commandstats").text().contains("client|pause"));
    admin.run_ok("ACL SETUSER default nopass");
    target.expect("--cut-over --pause-source 10m", 0, "stays paused");
    primary.kill();
    replica.run("CLUSTER FAILOVER TAKEOVER");
    let mut client = connect(replica.address());
    client.send(b"SET late 1\r\n").unwrap();
    wait_for("the write is blocked", || {
        assert_eq!(replica.run("DBSIZE").integer(), 0);
        replica.run("INFO clients").text().contains("blocked_clients:1")
    });
}
