//! Collections in RDB files and DUMP payloads.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use flaredb::rdb::{Object, Reader, StreamId, StreamMetadata, Writer, payload};
use test_support::resp::{Connection, Redis, Reply, Value, ask, connect};
use test_support::settings::scaled;
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::tools::{self, flaredb, flaredb_command};

const EXPIRY: u64 = 33_000_000_000_000;

fn restore_payload(server: &mut Connection, key: &str, payload: &[u8]) -> Value {
    let expiry = EXPIRY.to_string();
    server.call_exact(&[b"RESTORE", key.as_bytes(), expiry.as_bytes(), payload, b"ABSTTL"])
}

fn dump(server: &mut Connection, key: &str) -> Vec<u8> {
    server.run_exact(&format!("DUMP {key}")).bytes().to_vec()
}

fn start_cluster(name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_standalone();
    (cluster.layout.groups, cluster.layout.snapshot_log_bytes) = (2, 4 << 20);
    cluster.started()
}

/// Returns whether the server has the old listpack encoding of a string of 16,378 bytes. No stream
/// with such a value loads both there and in current servers.
fn pads_back_length(server: &mut Connection) -> bool {
    server.run_ok("CONFIG SET rdbcompression no");
    server.run_ok(&format!("XADD probe 1 f {}", "y".repeat(16_378)));
    let payload = dump(server, "probe");
    server.run_ok("CONFIG SET rdbcompression yes");
    server.run_ok("DEL probe");
    payload.windows(4).any(|part| part == b"y\0\xff\xff")
}

/// Creates every type in its small and its large encodings.
fn fill(server: &mut Connection) {
    let each = |count, word: fn(u32) -> String| Vec::from_iter((0..count).map(word)).join(" ");
    let (long, longer) = ("x".repeat(100), "y".repeat(30_000));
    let mut commands = vec![
        "DEBUG QUICKLIST-PACKED-THRESHOLD 20000".to_owned(),
        "SET string text".to_owned(),
        "HSET hash field value".to_owned(),
        "RPUSH list a  -1 007 4096 -70000 9223372036854775807 a".to_owned(),
        format!("RPUSH list:nodes {}", each(3000, |n| format!("element:{}", n % 1000))),
        format!("RPUSH list:plain first {longer} {long} {longer}"),
        "SADD set:16 -1 5".to_owned(),
        "SADD set:32 -1 70000".to_owned(),
        "SADD set:64 1 -9223372036854775808".to_owned(),
        "SADD set a  5".to_owned(),
        format!("SADD set:table {long} {}", each(1500, |n| n.to_string())),
        "ZADD zset -inf a inf b 0.1 c 5 7 1e300 d 5e-324 e -9007199254740993 f".to_owned(),
        format!("ZADD zset:skiplist -inf {long} {}", each(1500, |n| format!("{}.1 m{n}", n % 7))),
        "XADD stream 1-5 a 1 b 2".to_owned(),
        "XADD stream 2-0 a 3 b 4".to_owned(),
        "XADD stream 18446744073709551615-0 c  c 5".to_owned(),
        "XADD stream:empty MAXLEN 0 7-7 a 1".to_owned(),
    ];
    for n in 1..700 {
        commands.push(format!("XADD stream:nodes {}-* name{} {n}", n / 3 * 5000, n % 70 / 2));
    }
    // Around the sizes at which the encoding of a listpack item changes.
    for len in [63, 64, 125, 126, 4095, 4096, 16_377, 16_378, 16_379] {
        if len != 16_378 || !pads_back_length(server) {
            commands.push(format!("XADD stream:long {len} f {}", &longer[..len]));
        }
        commands.push(format!("RPUSH list:long {}", &longer[..len]));
    }
    commands.push("XGROUP CREATE stream:empty idle $".to_owned());
    commands.push("XGROUP CREATE stream:nodes readers 0".to_owned());
    // Redis 7.0 cannot load the consumers in a backup.
    if !server.run_ok("INFO server").text().contains("redis_version:7.0") {
        for (name, count) in [("ann", 600), ("bob", 30), ("ann", 5)] {
            commands.push(format!(
                "XREADGROUP GROUP readers {name} COUNT {count} STREAMS stream:nodes >"
            ));
        }
        commands.push("XREADGROUP GROUP readers bob COUNT 9 STREAMS stream:nodes 0".to_owned());
        commands.push("XGROUP CREATECONSUMER stream:nodes readers new".to_owned());
    }
    commands.push("XDEL stream:nodes 50000-1 1000000-0".to_owned());
    commands.push("XTRIM stream:nodes MAXLEN 690".to_owned());
    for key in ["list", "list:nodes", "set:table", "zset", "stream:nodes", "stream:empty"] {
        commands.push(format!("PEXPIREAT {key} {EXPIRY}"));
    }
    commands.iter().for_each(|words| drop(server.run_ok(words)));
}

/// Creates bitmaps, HyperLogLogs and places in two further databases.
fn fill_databases(server: &mut Connection) {
    let many = Vec::from_iter((0..5000).map(|n| n.to_string())).join(" ");
    let lines = format!(
        "SELECT 1,SETBIT string 99 1,PFADD sparse a b c,PFADD dense {many},SELECT 15,\
         GEOADD string 13.3 38.1 p 15 37.5 q,HSET hash z 1 a 2 m 3,SELECT 0"
    );
    lines.split(',').for_each(|line| drop(server.run_ok(line)));
}

fn read_databases(server: &mut Connection) -> Vec<Value> {
    let lines = "SELECT 1,DBSIZE,BITPOS string 1,PFCOUNT sparse,PFCOUNT dense sparse,SELECT 15,\
                 DBSIZE,GEODIST string p q,HKEYS hash,SELECT 0";
    lines.split(',').map(|line| read(server, line)).collect()
}

/// Runs a command that must succeed.
fn read(server: &mut Connection, line: &str) -> Value {
    let reply = server.run_exact(line);
    assert_ne!(reply.kind(), b'-', "{line}: {reply:?}");
    reply
}

/// Returns the values of these names in a map.
fn fields<'a, const N: usize>(map: &'a Value, names: [&str; N]) -> [&'a Value; N] {
    names.map(|name| &map.items().chunks(2).find(|it| it[0].bytes() == name.as_bytes()).unwrap()[1])
}

/// Reads a value in a form that is equal on all servers.
fn value_of(server: &mut Connection, key: &str) -> String {
    match server.run(&format!("TYPE {key}")).text() {
        "string" => server.run(&format!("GET {key}")).text().to_owned(),
        "hash" => server.run(&format!("HGETALL {key}")).texts().join(" "),
        "list" => server.run(&format!("LRANGE {key} 0 -1")).texts().join(" "),
        "set" => {
            let mut members = server.run(&format!("SMEMBERS {key}")).texts();
            members.sort();
            format!("{members:?}")
        }
        "zset" => {
            let pairs = server.run(&format!("ZRANGE {key} 0 -1 WITHSCORES")).texts();
            let members = pairs.chunks(2).map(|pair| (&pair[0], pair[1].parse::<f64>().unwrap()));
            format!("{:?}", Vec::from_iter(members))
        }
        _ => {
            let info = read(server, &format!("XINFO STREAM {key}"));
            let state = ["length", "last-generated-id", "max-deleted-entry-id", "entries-added"];
            let entries = read(server, &format!("XRANGE {key} - +"));
            format!("{:?} {entries:?} {}", fields(&info, state), groups_of(server, key))
        }
    }
}

fn groups_of(server: &mut Connection, key: &str) -> String {
    let info = read(server, &format!("XINFO STREAM {key} FULL COUNT 0"));
    let [groups] = fields(&info, ["groups"]);
    let state = ["name", "last-delivered-id", "entries-read", "pending", "consumers"];
    format!("{:?}", Vec::from_iter(groups.items().iter().map(|group| fields(group, state))))
}

/// Returns the expiry and the value of every key.
fn contents(server: &mut Connection) -> BTreeMap<String, (i64, String)> {
    let keys = server.run("KEYS *").texts();
    let mut read =
        |key: &str| (server.run(&format!("PEXPIRETIME {key}")).integer(), value_of(server, key));
    keys.iter().map(|key| (key.clone(), read(key))).collect()
}

fn assert_contents(server: &mut Connection, expected: &BTreeMap<String, (i64, String)>) {
    let found = contents(server);
    assert_eq!(Vec::from_iter(found.keys()), Vec::from_iter(expected.keys()));
    expected.iter().for_each(|(key, value)| assert_eq!(found[key], *value, "{key}"));
}

#[test]
fn all_types_move_between_flaredb_and_other_servers() {
    for program in tools::rdb_servers() {
        let cluster = start_cluster("rdb-exchange");
        let (at, mut ours) = (cluster.client(1).to_string(), connect(cluster.standalone_addr(2)));
        let options = "--enable-debug-command yes --sanitize-dump-payload yes";
        let mut redis = Redis::start_program(&program, options);
        let (file, mut theirs) =
            (redis.dump_file().display().to_string(), connect(redis.address()));
        fill(&mut theirs);
        fill_databases(&mut theirs);
        let databases = read_databases(&mut theirs);
        let (expected, digest) = (contents(&mut theirs), theirs.run_ok("DEBUG DIGEST"));
        theirs.run_ok("SAVE");

        flaredb(&["restore", "--at", &at, &file]).unwrap();
        assert_contents(&mut ours, &expected);
        assert_eq!(read_databases(&mut ours), databases);

        fs::remove_file(&file).unwrap();
        let printed =
            tools::try_run(&mut flaredb_command(&["backup", "--at", &at, &file]), "").unwrap();
        let version = if expected["stream:nodes"].1.contains("bob") { "7.2" } else { "7" };
        assert!(printed.contains(&format!("Redis {version} or later, and Valkey")), "{printed}");
        redis.restart();
        let mut theirs = connect(redis.address());
        assert_contents(&mut theirs, &expected);
        assert_eq!(theirs.run("DEBUG DIGEST"), digest);

        for (key, (_, value)) in &expected {
            let [from_ours, from_theirs] = [&mut ours, &mut theirs].map(|it| dump(it, key));
            for (server, payload) in [(&mut theirs, from_ours), (&mut ours, from_theirs)] {
                assert_eq!(restore_payload(server, "copy", &payload), "+OK");
                assert_eq!(value_of(server, "copy"), *value, "{key}");
                assert_eq!(server.run("PEXPIRETIME copy").integer(), EXPIRY as i64);
                let busy = "-BUSYKEY Target key name already exists.";
                assert_eq!(restore_payload(server, "copy", &payload), busy);
                server.run_ok("DEL copy");
            }
        }
        let banner = tools::text(&Command::new(&program).arg("--version").output().unwrap());
        let name = banner.split(" sha=").next().unwrap();
        println!("{name}: {} keys are equal after restore, backup and DUMP", expected.len());

        for server in [&mut theirs, &mut ours] {
            server.run_ok("XREADGROUP GROUP readers last COUNT 2 STREAMS stream:nodes >");
            server.run_ok("XTRIM stream:nodes MAXLEN 0");
            let summary = server.run("XPENDING stream:nodes readers");
            let [Reply::Integer(count), _, _, _] = *summary.list() else { panic!("{summary}") };
            let dumped = dump(server, "stream:nodes");
            let mut target = connect(cluster.standalone_addr(1));
            assert_eq!(restore_payload(&mut target, "copy", &dumped), "+OK");
            let restored = target.run_ok("XPENDING copy readers - + 999").list().len();
            target.run_ok("DEL copy");
            assert!(count >= 2 && restored as i64 == count, "deleted entries stay pending");
        }
        let duplicates = payload(|w| w.set(b"", 3, ["a", "b", "a"], None)).unwrap();
        assert_eq!(restore_payload(&mut ours, "copy", &duplicates), "+OK");
        assert_eq!(ours.run_ok("SCARD copy").integer(), 2);
        let duplicates = payload(|w| w.sorted_set(b"", 2, [("a", 1.0), ("a", 2.0)], None)).unwrap();
        assert_eq!(restore_payload(&mut ours, "scores", &duplicates), "+OK");
        assert_eq!(value_of(&mut ours, "scores"), r#"[("a", 2.0)]"#);
    }
}

/// What a relay does to the reply to the third chunk of a list.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    /// Closes the connection, so that the chunk is applied but not acknowledged.
    Lose,
    /// Turns the reply into an error.
    Reject,
}

/// Relays connections to `node`. Returns its address, and a channel that reports each fault.
fn start_relay(node: SocketAddr, fault: Fault) -> (String, Receiver<()>) {
    let (listener, (report, faults)) = (TcpListener::bind("127.0.0.1:0").unwrap(), channel());
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(node) else { continue };
            let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both)));
            let report = report.clone();
            thread::spawn(move || {
                let _ = relay_replies(server, &client, fault, &report);
                client.shutdown(Shutdown::Both)
            });
        }
    });
    (address, faults)
}

fn relay_replies(
    mut server: TcpStream,
    mut client: &TcpStream,
    fault: Fault,
    report: &Sender<()>,
) -> io::Result<()> {
    let (mut buffer, mut chunks) = (vec![0; 64 << 10], 0);
    while let length @ 1.. = server.read(&mut buffer)? {
        // The reply to an EXEC of two RPUSH commands.
        let found = buffer[..length].windows(5).position(|part| part == b"*2\r\n:");
        chunks += usize::from(found.is_some());
        if let Some(at) = found.filter(|_| chunks == 3) {
            report.send(()).unwrap();
            if fault == Fault::Lose {
                break;
            }
            buffer[at + 4] = b'-';
        }
        client.write_all(&buffer[..length])?;
    }
    Ok(())
}

#[test]
fn a_collection_with_a_rejected_chunk_is_removed_and_reported() {
    let (cluster, dir) = (start_cluster("rdb-rejected"), temp_dir());
    let file = dir.path().join("dump.rdb").display().to_string();
    let mut writer = Writer::new(File::create(&file).unwrap(), 0).unwrap();
    writer.list(b"large", 6000, vec!["element"; 6000], Some(EXPIRY)).unwrap();
    writer.list(b"small", 1, ["element"], None).unwrap();
    writer.finish().unwrap();
    let (at, _faults) = start_relay(cluster.standalone_addr(1), Fault::Reject);
    let error = flaredb(&["restore", "--at", &at, &file]).unwrap_err();
    assert!(error.contains("1 keys were not restored; the first was `large`"), "{error}");
    assert_eq!(connect(cluster.standalone_addr(2)).run_ok("KEYS *").texts(), ["small"]);
}

#[derive(PartialEq)]
enum Comparable {
    /// The order of a set in a file is arbitrary.
    SortedMembers(Vec<Vec<u8>>),
    Other(Object),
}

/// Returns the expiry and value of every key in a file.
fn read_file(path: &str) -> BTreeMap<Vec<u8>, (Option<u64>, Comparable)> {
    let sorted = |object| match object {
        Object::Set(members) => {
            let mut members = Vec::from_iter(members.iter().map(Vec::from));
            members.sort();
            Comparable::SortedMembers(members)
        }
        other => Comparable::Other(other),
    };
    let mut reader = Reader::new(File::open(path).unwrap()).unwrap();
    let entries = reader.objects().map(Result::unwrap);
    entries.map(|entry| (entry.key, (entry.deadline, sorted(entry.object)))).collect()
}

#[test]
fn large_collections_are_restored_exactly_once_despite_failures() {
    let len = scaled(6000);
    let dir = temp_dir();
    let [file, salvaged] = ["in", "out"].map(|name| dir.path().join(name).display().to_string());
    let mut writer = Writer::new(File::create(&file).unwrap(), 0).unwrap();
    let elements = || (0..len).map(|n| format!("element:{n}"));
    writer.list(b"list", len, elements(), Some(EXPIRY)).unwrap();
    writer.set(b"set", len, elements(), Some(EXPIRY + 1)).unwrap();
    writer.sorted_set(b"zset", len, elements().zip((0..).map(f64::from)), None).unwrap();
    let mut metadata = StreamMetadata::default();
    (metadata.last_id, metadata.entries_added) = (StreamId::new(len, 9), len + 5);
    let entries = (1..=len).map(|n| (StreamId::new(n, 0), [(&b"name"[..], &b"value"[..])]));
    writer.stream(b"stream", len, entries, metadata, Some(EXPIRY + 2)).unwrap();
    writer.finish().unwrap();

    let mut cluster = start_cluster("rdb-large");
    let node = cluster.standalone_addr(1);
    let (at, faults) = start_relay(node, Fault::Lose);
    let victim = thread::scope(|scope| {
        let restore = scope.spawn(|| flaredb(&["restore", "--at", &at, &file]));
        let exists = || {
            ask(node, &["KEYS", "set*"])
                .is_ok_and(|reply| matches!(reply, Reply::List(keys) if !keys.is_empty()))
        };
        wait_for("the set is being restored", || exists() || restore.is_finished());
        let leads = |node: &usize| ask(cluster.client(*node), &["EXISTS", "stream"]).unwrap();
        let victim = (1..=3).find(|node| matches!(leads(node), Reply::Integer(_))).unwrap_or(1);
        cluster.kill(victim);
        restore.join().unwrap().unwrap();
        victim
    });
    assert_eq!(faults.try_iter().count(), 1);

    let survivors = Vec::from_iter((1..=3).filter(|node| *node != victim));
    survivors.iter().for_each(|node| cluster.kill(*node));
    let dirs =
        Vec::from_iter(survivors.iter().map(|node| cluster.data(*node).display().to_string()));
    flaredb(&["salvage", &salvaged, &dirs[0], &dirs[1]]).unwrap();
    let (found, expected) = (read_file(&salvaged), read_file(&file));
    assert_eq!(found.len(), expected.len());
    for (key, value) in &expected {
        assert!(found[key] == *value, "{} differs", key.escape_ascii());
    }
    println!("4 collections of {len} elements are equal after a lost reply and a leader kill");
}
