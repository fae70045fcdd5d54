//! Collections in RDB files and DUMP payloads.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use flaredb::rdb::{Object, Reader, StreamId, StreamMetadata, Writer, payload};
use redis::{Connection, FromRedisValue, RedisResult, Value};
use test_support::process::Process;
use test_support::settings::scaled;
use test_support::wait::wait_for;
use test_support::{ports, temp_dir};

use crate::redis_server;
use crate::support::cluster::{Cluster, flaredb};
use crate::support::node::{PROGRAM, ask};
use crate::support::resp::Reply;
use crate::support::tools;

const EXPIRY: u64 = 33_000_000_000_000;

fn connect(address: SocketAddr) -> Connection {
    redis::Client::open(format!("redis://{address}")).unwrap().get_connection().unwrap()
}

fn command(words: &str) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    command.arg(Vec::from_iter(words.split(' ')));
    command
}

fn call<T: FromRedisValue>(connection: &mut Connection, words: &str) -> T {
    command(words).query(connection).unwrap_or_else(|error| panic!("{words}: {error}"))
}

fn restore_payload(connection: &mut Connection, key: &str, payload: &[u8]) -> RedisResult<()> {
    command("RESTORE").arg(key).arg(EXPIRY).arg(payload).arg("ABSTTL").query(connection)
}

fn start_cluster(name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_standalone();
    (cluster.layout.groups, cluster.layout.snapshot_log_bytes) = (2, 4 << 20);
    cluster.start_all();
    cluster
}

/// Starts Redis or Valkey on the `dump.rdb` in `dir`, if there is one.
fn start_server(program: &Path, dir: &Path) -> (Process, Connection) {
    let address = ports::address();
    let options = ["--enable-debug-command", "yes", "--sanitize-dump-payload", "yes"];
    (redis_server::spawn(program, dir, address, &options), connect(address))
}

/// Returns whether the server has the old listpack encoding of a string of 16,378 bytes. No stream
/// with such a value loads both there and in current servers.
fn pads_back_length(server: &mut Connection) -> bool {
    call::<()>(server, "CONFIG SET rdbcompression no");
    call::<()>(server, &format!("XADD probe 1 f {}", "y".repeat(16_378)));
    let payload: Vec<u8> = call(server, "DUMP probe");
    call::<()>(server, "CONFIG SET rdbcompression yes");
    call::<()>(server, "DEL probe");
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
    if !call::<String>(server, "INFO server").contains("redis_version:7.0") {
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
    commands.iter().for_each(|words| drop(call::<Value>(server, words)));
}

/// Creates bitmaps, HyperLogLogs and places in two further databases.
fn fill_databases(server: &mut Connection) {
    let many = Vec::from_iter((0..5000).map(|n| n.to_string())).join(" ");
    let lines = format!(
        "SELECT 1,SETBIT string 99 1,PFADD sparse a b c,PFADD dense {many},SELECT 15,\
         GEOADD string 13.3 38.1 p 15 37.5 q,HSET hash z 1 a 2 m 3,SELECT 0"
    );
    lines.split(',').for_each(|line| drop(call::<Value>(server, line)));
}

fn read_databases(server: &mut Connection) -> Vec<Value> {
    let lines = "SELECT 1,DBSIZE,BITPOS string 1,PFCOUNT sparse,PFCOUNT dense sparse,SELECT 15,\
                 DBSIZE,GEODIST string p q,HKEYS hash,SELECT 0";
    lines.split(',').map(|line| call(server, line)).collect()
}

/// Reads a value in a form that is equal on all servers.
fn value_of(server: &mut Connection, key: &str) -> String {
    match &call::<String>(server, &format!("TYPE {key}"))[..] {
        "string" => call(server, &format!("GET {key}")),
        "hash" => call::<Vec<String>>(server, &format!("HGETALL {key}")).join(" "),
        "list" => call::<Vec<String>>(server, &format!("LRANGE {key} 0 -1")).join(" "),
        "set" => {
            let mut members: Vec<String> = call(server, &format!("SMEMBERS {key}"));
            members.sort();
            format!("{members:?}")
        }
        "zset" => {
            let members: Vec<(String, f64)> =
                call(server, &format!("ZRANGE {key} 0 -1 WITHSCORES"));
            format!("{members:?}")
        }
        _ => {
            let info: BTreeMap<String, Value> = call(server, &format!("XINFO STREAM {key}"));
            let state = ["length", "last-generated-id", "max-deleted-entry-id", "entries-added"];
            let entries: Value = call(server, &format!("XRANGE {key} - +"));
            format!("{:?} {entries:?} {}", state.map(|name| &info[name]), groups_of(server, key))
        }
    }
}

fn groups_of(server: &mut Connection, key: &str) -> String {
    type Map = BTreeMap<String, Value>;
    let mut info: Map = call(server, &format!("XINFO STREAM {key} FULL COUNT 0"));
    let groups: Vec<Map> = redis::from_redis_value(info.remove("groups").unwrap()).unwrap();
    let state = ["name", "last-delivered-id", "entries-read", "pending", "consumers"];
    format!("{:?}", Vec::from_iter(groups.iter().map(|group| state.map(|name| &group[name]))))
}

/// Returns the expiry and the value of every key.
fn contents(server: &mut Connection) -> BTreeMap<String, (i64, String)> {
    let keys: Vec<String> = call(server, "KEYS *");
    let mut read = |key: &str| (call(server, &format!("PEXPIRETIME {key}")), value_of(server, key));
    keys.iter().map(|key| (key.clone(), read(key))).collect()
}

fn assert_contents(server: &mut Connection, expected: &BTreeMap<String, (i64, String)>) {
    let found = contents(server);
    assert_eq!(Vec::from_iter(found.keys()), Vec::from_iter(expected.keys()));
    expected.iter().for_each(|(key, value)| assert_eq!(found[key], *value, "{key}"));
}

/// `RDB_SERVERS` lists Redis and Valkey programs, separated by colons. Default: `redis-server`.
#[test]
fn all_types_move_between_flaredb_and_other_servers() {
    let programs: Vec<PathBuf> = match std::env::var_os("RDB_SERVERS") {
        Some(list) => std::env::split_paths(&list).collect(),
        None => tools::find("redis-server").into_iter().collect(),
    };
    for program in programs {
        let (cluster, dir) = (start_cluster("rdb-exchange"), temp_dir());
        let (at, mut ours) = (cluster.client(1).to_string(), connect(cluster.standalone_addr(2)));
        let file = dir.path().join("dump.rdb").display().to_string();
        let (source, mut theirs) = start_server(&program, dir.path());
        fill(&mut theirs);
        fill_databases(&mut theirs);
        let databases = read_databases(&mut theirs);
        let (expected, digest) =
            (contents(&mut theirs), call::<String>(&mut theirs, "DEBUG DIGEST"));
        call::<()>(&mut theirs, "SAVE");
        drop(source);

        flaredb(&["restore", "--at", &at, &file]).unwrap();
        assert_contents(&mut ours, &expected);
        assert_eq!(read_databases(&mut ours), databases);

        fs::remove_file(&file).unwrap();
        let backup = Command::new(PROGRAM).args(["backup", "--at", &at, &file]).output().unwrap();
        let printed = tools::text(&backup);
        let version = if expected["stream:nodes"].1.contains("bob") { "7.2" } else { "7" };
        assert!(printed.contains(&format!("Redis {version} or later, and Valkey")), "{printed}");
        let (_target, mut theirs) = start_server(&program, dir.path());
        assert_contents(&mut theirs, &expected);
        assert_eq!(call::<String>(&mut theirs, "DEBUG DIGEST"), digest);

        for (key, (_, value)) in &expected {
            let payloads = [&mut ours, &mut theirs].map(|s| call(s, &format!("DUMP {key}")));
            let [from_ours, from_theirs]: [Vec<u8>; 2] = payloads;
            for (server, payload) in [(&mut theirs, from_ours), (&mut ours, from_theirs)] {
                restore_payload(server, "copy", &payload).unwrap();
                assert_eq!(value_of(server, "copy"), *value, "{key}");
                assert_eq!(call::<u64>(server, "PEXPIRETIME copy"), EXPIRY);
                assert_eq!(
                    restore_payload(server, "copy", &payload).unwrap_err().code(),
                    Some("BUSYKEY")
                );
                call::<()>(server, "DEL copy");
            }
        }
        let banner = tools::text(&Command::new(&program).arg("--version").output().unwrap());
        let name = banner.split(" sha=").next().unwrap();
        println!("{name}: {} keys are equal after restore, backup and DUMP", expected.len());

        for server in [&mut theirs, &mut ours] {
            call::<Value>(server, "XREADGROUP GROUP readers last COUNT 2 STREAMS stream:nodes >");
            call::<Value>(server, "XTRIM stream:nodes MAXLEN 0");
            let (count, ..): (u64, Value, Value, Value) =
                call(server, "XPENDING stream:nodes readers");
            let dumped: Vec<u8> = call(server, "DUMP stream:nodes");
            let mut target = connect(cluster.standalone_addr(1));
            restore_payload(&mut target, "copy", &dumped).unwrap();
            let restored: Vec<Value> = call(&mut target, "XPENDING copy readers - + 999");
            call::<()>(&mut target, "DEL copy");
            assert!(count >= 2 && restored.len() as u64 == count, "deleted entries stay pending");
        }
        let duplicates = payload(|w| w.set(b"", 3, ["a", "b", "a"], None)).unwrap();
        restore_payload(&mut ours, "copy", &duplicates).unwrap();
        assert_eq!(call::<u64>(&mut ours, "SCARD copy"), 2);
        let duplicates = payload(|w| w.sorted_set(b"", 2, [("a", 1.0), ("a", 2.0)], None)).unwrap();
        restore_payload(&mut ours, "scores", &duplicates).unwrap();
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
    assert_eq!(call::<Vec<String>>(&mut connect(cluster.standalone_addr(2)), "KEYS *"), ["small"]);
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
