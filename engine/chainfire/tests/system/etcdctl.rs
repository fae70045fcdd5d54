//! Runs Debian's `etcdctl` against a three-node cluster.

use test_support::wait::wait_for;

use crate::support::etcdctl::start;

#[test]
fn keys_transactions_and_leases() {
    let Some((_nodes, ctl)) = start() else { return };
    assert_eq!(ctl.ok("put a 1"), "OK\n");
    assert_eq!(ctl.ok("put --prev-kv a 2"), "OK\na\n1\n");
    ctl.ok("put b 3");
    assert_eq!(ctl.ok("get a"), "a\n2\n");
    assert_eq!(ctl.ok("get --from-key a"), "a\n2\nb\n3\n");
    assert_eq!(ctl.ok("get --rev 2 a"), "a\n1\n");
    assert_eq!(ctl.ok("get --consistency s a"), "a\n2\n");
    let txn = "val(\"a\") = \"2\"\n\nput a 4\nget a\n\nget b\n\n";
    assert_eq!(ctl.run("txn", txn).0, "SUCCESS\n\nOK\n\na\n4\n");
    assert_eq!(ctl.run("txn", txn).0, "FAILURE\n\nb\n3\n");
    assert_eq!(ctl.ok("del a --prev-kv"), "1\na\n4\n");
    assert_eq!(ctl.ok("del a"), "0\n");

    let granted = ctl.ok("lease grant 60");
    let lease = granted.split_whitespace().nth(1).unwrap();
    ctl.ok(&format!("put --lease {lease} bound x"));
    let left = ctl.ok(&format!("lease timetolive --keys {lease}"));
    assert!(
        left.contains("granted with TTL(60s)") && left.contains("attached keys([bound])"),
        "{left}"
    );
    assert!(ctl.ok("lease list").contains(lease));
    assert!(ctl.ok(&format!("lease keep-alive --once {lease}")).contains("TTL(60)"));
    ctl.ok(&format!("lease revoke {lease}"));
    assert_eq!(ctl.ok("get bound"), "");
    assert!(ctl.fails(&format!("lease revoke {lease}")).contains("requested lease not found"));
    assert!(ctl.ok(&format!("lease timetolive {lease}")).contains("already expired"));

    // A lease also expires.
    let short = ctl.ok("lease grant 1");
    let short = short.split_whitespace().nth(1).unwrap();
    ctl.ok(&format!("put --lease {short} brief x"));
    wait_for("the lease expires", || ctl.ok("get brief").is_empty());

    let status = ctl.ok("endpoint status -w json");
    let revision = status.split("\"revision\":").nth(1).unwrap().split(',').next().unwrap();
    ctl.ok(&format!("compact {revision}"));
    assert!(ctl.fails("get --rev 2 b").contains("required revision has been compacted"));
    assert!(ctl.fails("get --rev 99999 b").contains("required revision is a future revision"));
}
