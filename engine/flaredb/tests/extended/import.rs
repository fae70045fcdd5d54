//! `flaredb import` from real Redis processes.

mod cut_over;
mod failover;
mod last_copy;
mod memory;
mod omissions;
mod permissions;

use test_support::resp::{Redis, Reply, connect, slot};
use test_support::wait::wait_for;
use test_support::{ports, temp_dir};

use crate::support::files::write_certificates;
use crate::support::import::{
    Target, expect_exit, has_field_ttls, start_source, start_source_cluster,
};
use crate::support::node::info_number;

#[test]
fn expiry_restarts_and_limits_lose_nothing() {
    let Some(mut source) = start_source("--repl-diskless-sync no") else { return };
    let mut target = Target::start("import-restarts", &source);
    source.run("SET gone 1,SET kept 1");
    let mut import = target.import("");
    target.catch_up(&source, "marker", &mut import);

    // The source restarts with a new replication ID, and can continue the stream.
    source.run("CONFIG SET repl-ping-replica-period 3600");
    target.catch_up(&source, "marker", &mut import);
    source.run("SAVE");
    source.restart();
    import.wait_for_output("resuming from");

    // TTLs end while the import is down, after the source has changed them.
    let fields = if has_field_ttls(&source) { ",HPEXPIRE h 3000 FIELDS 2 a b" } else { "" };
    source.run(&format!("SET a v PX 3000,RPUSH b v,PEXPIRE b 3000,HSET h a 1 b 1 c 1{fields}"));
    target.catch_up(&source, "marker", &mut import);
    import.kill();
    let fields = if fields.is_empty() { "" } else { ",HPERSIST h FIELDS 1 a,HINCRBY h a 1" };
    source
        .run(&format!("PERSIST a,APPEND a w,EXPIRE b 9000,RPUSH b w,SET timer v PX 3000{fields}"));
    wait_for("the TTLs end", || source.run("EXISTS timer").integer() == 0);
    import = target.import("");
    target.catch_up(&source, "marker", &mut import);
    assert_eq!(target.ask("GET a"), Reply::Text("vw".into()));
    import.kill();
    target.ask("SET kept 2");
    target.ask("SET extra 1");
    let output = target.expect("--cut-over --pause-source 10m", 1, ", 2 differ");
    assert!(output.contains("`kept`: different value") && output.contains("`extra`: only in"));

    // The source loses writes, so it sends a new snapshot.
    source.run("SAVE,SET lost 1");
    import = target.import("");
    target.catch_up(&source, "marker", &mut import);
    source.restart();
    source.run("DEL gone,SET new 1");
    expect_exit(import, 1, "the source may lack writes");
    import = target.import("--resync");
    target.catch_up(&source, "after-restart", &mut import);
    assert_eq!(target.ask("EXISTS gone extra lost"), Reply::Integer(0));

    // A transaction and a deletion name more keys than FlareDB allows.
    let value = "v".repeat(900_000);
    let sets = format!("MSET{},", " x 1 y 1".repeat(25_001)).repeat(2);
    source.run(&format!("MULTI,{}{sets}EXEC", format!("RPUSH big {value},").repeat(5)));
    let mut client = connect(source.address());
    let payload = client.run_exact("DUMP new");
    assert_eq!(client.call_exact(&[b"RESTORE", b"restored", b"900000", payload.bytes()]), "+OK");
    target.catch_up(&source, "after-restart", &mut import);
    assert_eq!(target.ask("LLEN big"), Reply::Integer(5));
    source.run(&format!("RENAME big wide,DEL{},RPUSH x e", " x y".repeat(50_001)));
    import.wait_for_output("skipped RPUSH `x`: WRONGTYPE");
    import.kill();
    target.expect("--cut-over", 0, "copying 2 keys");
    target.assert_equal(&[&source]);
}

/// The cut-over compares every key, and nothing is skipped or repaired.
#[test]
fn all_databases_are_imported_with_bits_sketches_and_places() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start("import-databases", &source);
    source.run("SET a 0,SELECT 1,SET a 1 EX 9000,PFADD seen x y,SELECT 4,SET gone 1,SELECT 0");
    let mut import = target.import("");
    target.catch_up(&source, "marker", &mut import);
    source.run(
        "SELECT 1,SETBIT bits 9 1,BITFIELD bits INCRBY u8 16 7,BITOP NOT flipped bits,PFADD seen z,\
         PFCOUNT seen,PFMERGE all seen,GEOADD places 13.3 38.1 p 15 37.5 q,MSET w:p 2 w:q 1,\
         GEOSEARCHSTORE near places FROMMEMBER p BYRADIUS 9 km,SORT places BY w:* STORE sorted,\
         MOVE a 2,COPY sorted copy DB 3,SELECT 4,FLUSHDB,SELECT 0",
    );
    target.catch_up(&source, "marker", &mut import);
    import.kill();
    target.expect("--cut-over", 0, "13 keys are equal, 0 differ");
    let mut ours = connect(target.cluster.standalone_addr(1));
    ours.run_ok("SELECT 3");
    assert_eq!(ours.run_ok("LRANGE copy 0 -1").texts(), ["q", "p"]);
    ours.run_ok("SELECT 2");
    assert!((8000..=9000).contains(&ours.run_ok("TTL a").integer()));
}

#[test]
fn unsafe_imports_stop_with_a_remedy() {
    let (dir, port) = (temp_dir(), ports::address().port());
    let [ca, cert, key] = write_certificates(dir.path());
    let tls = format!("--tls-port {port} --tls-cert-file {cert} --tls-key-file {key}");
    let Some(source) = start_source(&format!("{tls} --tls-auth-clients no --databases 17")) else {
        return;
    };
    let mut target = Target::start("import-errors", &source);
    source.run("ACL SETUSER importer on >s3cret@ +psync +replconf +ping +info");
    source.run("SET a 1 EX 9000,COPY a jobs DB 16");
    target.expect("", 1, "1 keys in database 16; raise `databases`");
    assert_eq!(target.ask("DBSIZE"), Reply::Integer(0));
    source.run("SELECT 16,DEL jobs,SELECT 0");
    target.ask("SET old 1");
    target.expect("", 1, "not empty (1 keys); pass --flush-target");

    let (url, ca) = (target.url.clone(), format!("--source-cacert {ca}"));
    target.url = format!("rediss://importer:s3cret@127.0.0.1:{port}");
    assert!(!target.expect(&ca, 1, "WRONGPASS").contains("s3cret"));
    target.url = format!("rediss://importer:s3cret%40@127.0.0.1:{port}");
    let mut first = target.import(&format!("--flush-target {ca}"));
    target.catch_up(&source, "marker", &mut first);
    target.url = url;
    target.expect("", 1, "another import is using");

    // An import with another directory takes over, and the first one stops.
    let _first_dir = std::mem::replace(&mut target.dir, temp_dir());
    let mut second = target.import("");
    second.wait_for_output("resuming from");
    target.catch_up(&source, "marker", &mut second);
    assert!(!expect_exit(first, 1, "changed by another import").contains("s3cret"));

    source.run("SELECT 16,SETBIT bits 9 1,SELECT 0");
    expect_exit(second, 1, "SETBIT `bits`: it writes to database 16");
    target.expect("--database 1", 1, "pass --database 0");
    let mut import = target.import("--skip-unsupported");
    target.catch_up(&source, "marker", &mut import);
    source.run("SELECT 16,DEL bits,SELECT 0");
    target.catch_up(&source, "marker", &mut import);
    import.kill();
    target.expect("--detach", 0, "the import has ended");
    target.assert_equal(&[&source]);
}

#[test]
fn a_cluster_is_followed_through_a_failover_and_a_migration() {
    let nodes = start_source_cluster(&["0 8191", "8192 16383", ""]);
    let Ok([mut first, second, replica]) = <[Redis; 3]>::try_from(nodes) else { return };
    let [first_id, second_id, replica_id] =
        [&first, &second, &replica].map(|node| node.run("CLUSTER MYID"));
    let mut target = Target::start("import-cluster", &first);
    replica.run(&format!("CLUSTER REPLICATE {first_id}"));
    // The tags `b` and `c` belong to the first primary, and `a` to the second.
    first.run("RPUSH {b}list 1,SET {c}moved 1 EX 9000,SADD {c}set 1");
    second.run("SET {a}flushed 1");
    let mut import = target.import("");
    target.catch_up(&second, "{a}marker", &mut import);
    second.run("FLUSHALL");
    target.catch_up(&second, "{a}after-flush", &mut import);
    target.catch_up(&first, "{b}marker", &mut import);
    assert_eq!(target.ask("EXISTS {a}flushed {b}list"), Reply::Integer(1));

    // The replica must have every byte that the import has.
    first.run("CONFIG SET repl-ping-replica-period 3600");
    let offset = |node: &Redis| info_number(node.address(), "master_repl_offset");
    wait_for("the replica has caught up", || offset(&replica) == offset(&first));
    first.kill();
    replica.run("CLUSTER FAILOVER TAKEOVER,RPUSH {b}list 2");
    target.catch_up(&replica, "{b}marker", &mut import);
    target.url = format!("redis://{}", second.address());

    let (slot, port) = (slot("c"), second.address().port());
    let move_slot =
        |node: &Redis, state: &str| node.run(&format!("CLUSTER SETSLOT {slot} {state}"));
    move_slot(&second, &format!("IMPORTING {replica_id}"));
    move_slot(&replica, &format!("MIGRATING {second_id}"));
    let migrate = |key| replica.run(&format!("MIGRATE 127.0.0.1 {port} {key} 0 60000"));
    migrate("{c}moved");
    import.kill();
    target.expect("--cut-over", 1, "slots are moving");
    import = target.import("");
    import.wait_for_output("resuming from");
    migrate("{c}set");
    [&second, &replica].iter().for_each(|node| _ = move_slot(node, &format!("NODE {second_id}")));
    target.catch_up(&second, "{c}marker", &mut import);
    import.kill();
    let output = target.expect("--cut-over --pause-source 10m", 0, "stays paused");
    assert!(!output.contains("copying"));
    target.assert_equal(&[&second, &replica]);
}
