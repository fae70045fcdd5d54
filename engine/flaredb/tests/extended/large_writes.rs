//! Writes that are larger than a log entry, with three real processes.
//!
//! `TEST_SCALE` multiplies the numbers of jobs and concurrent writers, and the rounds of faults.

use std::{fs, thread};

use test_support::disks::{Disk, Format};
use test_support::process::peak_bytes;
use test_support::resp::{Connection, Reply, command, connect, text};
use test_support::settings::scaled;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::node::{core_number, info_number};
use crate::support::repair::{wait_until_redundant, wait_until_witnessed};
use crate::support::tools::{admin, flaredb};

const MIB: usize = 1 << 20;
const VALUE_BYTES: usize = 16 * MIB;

fn prepare(name: &str, groups: usize, segment_bytes: usize) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_standalone();
    (cluster.layout.groups, cluster.layout.segment_bytes) = (groups, Some(segment_bytes as u64));
    cluster.layout.snapshot_log_bytes = 40 << 20;
    cluster.layout.settings = vec!["on_wal_corruption = 'repair'\n".into(); 3];
    cluster
}

fn memory(cluster: &Cluster, node: usize) -> usize {
    info_number(cluster.client(node), "used_memory_dataset") as usize
}

/// A value in which every part shows the number of its write.
fn value(number: usize) -> String {
    format!("{number:08}").repeat(VALUE_BYTES / 8)
}

/// Returns the number of the value at a key, which must be whole.
#[track_caller]
fn read(client: &mut Connection, key: &str) -> usize {
    let reply = client.retry(&["GET", key]);
    let number = reply.text()[..8].parse().unwrap();
    assert!(reply.text() == value(number), "{key} has a part of write {number}");
    number
}

/// Waits until every node holds these whole values and nothing else.
fn wait_until_no_parts(cluster: &Cluster, values: usize) {
    wait_for("no parts are left", || {
        let all = [1, 2, 3].map(|node| memory(cluster, node));
        let is_exact = all.iter().all(|bytes| bytes.abs_diff(values * VALUE_BYTES) < 200 << 10);
        if is_exact { Ok(()) } else { Err(format!("{all:?}")) }
    });
}

#[test]
fn production_data_fits_the_default_limits_even_with_small_segments() {
    let cluster = prepare("large-defaults", 2, MIB).started();
    let (mut client, before) =
        (connect(cluster.standalone_addr(3)), cluster.total("elections_won"));
    let (long, element) = ("v".repeat(5_000_000), "e".repeat(2_000_000));
    let delete_all = "for id in function() return redis.call('lpop', KEYS[1]) or nil end do \
                      redis.call('del', '{q}' .. id) end return redis.call('exists', '{q}9999')";
    let ids = Vec::from_iter((0..scaled(10_000usize)).map(|id| format!("{{q}}{id}")));
    let jobs = Vec::from_iter(["MSET"].into_iter().chain(ids.iter().flat_map(|id| [id, "1"])));
    let queue = Vec::from_iter(["RPUSH", "{q}"].into_iter().chain(ids.iter().map(|id| &id[3..])));
    for (words, expected) in [
        (&["SET", "a", &long][..], text("OK")),
        (&["RENAME", "a", "b"], text("OK")),
        (&["GET", "b"], text(&long)),
        (&["RPUSH", "c", &element], Reply::Integer(1)),
        (&["LMOVE", "c", "d", "LEFT", "LEFT"], text(&element)),
        (&["SETBIT", "seen", "50000000", "1"], Reply::Integer(0)),
        (&["EVAL", "return string.rep('x', 5 * 2^20)", "0"], text(&"x".repeat(5 * MIB))),
        (&jobs, text("OK")),
        (&queue, Reply::Integer(ids.len() as i64)),
        (&["EVAL", delete_all, "1", "{q}"], Reply::Integer(0)),
    ] {
        let reply = client.call(words).unwrap();
        assert!(reply == expected, "{}: {:.200}", words[0], format!("{reply:?}"));
    }
    // On the cluster port, the commands of a pipeline are in flight together.
    let leader = cluster.groups(1).unwrap()[&1].leader as usize;
    let mut client = connect(cluster.client(leader));
    let pipeline =
        [&["DEL", "b"][..], &["APPEND", "b", &element[..300_000]], &["APPEND", "b", "x"]];
    client.send(&pipeline.map(command).concat()).unwrap();
    assert_eq!([(); 3].map(|()| client.receive().unwrap().integer()), [1, 300_000, 300_001]);
    assert_eq!(cluster.total("elections_won"), before);
}

#[test]
fn many_writers_wait_their_turn_in_bounded_memory() {
    let mut cluster = prepare("large-writers", 1, 16 * MIB).started();
    let (before, request) = (cluster.total("elections_won"), command(&["SET", "a", &value(1)]));
    let node = cluster.groups(1).unwrap()[&1].leader as usize % 3 + 1;
    let addr = cluster.standalone_addr(node);
    // These two take all reservations, and never finish their commands.
    let mut stalled = [(); 2].map(|()| connect(addr));
    stalled.iter_mut().for_each(|client| client.send(&request[..request.len() - 9]).unwrap());
    thread::scope(|scope| {
        for _ in 0..scaled(10usize) {
            scope.spawn(|| {
                let mut client = connect(addr);
                client.send(&request).unwrap();
                assert_eq!(client.receive().unwrap().text(), "OK");
            });
        }
        assert_eq!(connect(addr).call(&["INCR", "small"]).unwrap().integer(), 1);
    });
    assert!(stalled[0].is_closed_soon());
    assert!(core_number(cluster.client(node), "clients_evicted") <= 2);
    for node in 1..=3 {
        let peak = peak_bytes(cluster.process(node).pid()) as usize / MIB;
        println!("node {node} took {peak} MiB");
        assert!(peak < 512, "node {node} took {peak} MiB");
    }
    // Together these replies exceed the output limit of a client.
    let mut reader = connect(addr);
    reader.send(&command(&["GET", "a"]).repeat(6)).unwrap();
    (0..6).for_each(|_| assert_eq!(reader.receive().unwrap().text().len(), VALUE_BYTES));
    assert_eq!(cluster.total("elections_won"), before);
}

#[test]
fn a_large_request_overtakes_slow_uploads() {
    let cluster = prepare("large-slow", 1, 16 * MIB).started();
    let (addr, request) = (cluster.standalone_addr(1), command(&["SET", "a", &value(1)]));
    let (head, rest) = request.split_at(1000);
    let mut slow = [(); 2].map(|()| connect(addr));
    for client in &mut slow {
        // The reply shows that the node has seen the length of the value.
        client.send(&[&b"PING\r\n"[..], head].concat()).unwrap();
        assert_eq!(client.receive().unwrap().text(), "PONG");
    }
    assert_eq!(connect(addr).call(&["SET", "b", &"v".repeat(MIB)]).unwrap().text(), "OK");
    assert_eq!(core_number(cluster.client(1), "clients_evicted"), 0);
    slow[0].send(rest).unwrap();
    assert_eq!(slow[0].receive().unwrap().text(), "OK");
}

#[test]
fn large_reads_are_refused_above_the_output_limit_unless_they_share_their_value() {
    let mut cluster = prepare("large-readers", 1, 16 * MIB);
    cluster.layout.settings = vec!["limits.core_client_output_bytes_max = 40000000\n".into(); 3];
    let cluster = cluster.started();
    let addr = cluster.client(cluster.groups(1).unwrap()[&1].leader as usize);
    assert_eq!(connect(addr).call(&["HSET", "h", "f", &value(1)]).unwrap().integer(), 1);
    assert_eq!(connect(addr).call(&["RPUSH", "l", &value(1)]).unwrap().integer(), 1);
    for (words, is_shared) in [(["HGET", "h", "f"], true), (["LINDEX", "l", "0"], false)] {
        // No client reads until all replies exist.
        let clients = [(); 6].map(|()| {
            let (before, mut client) = (info_number(addr, "keyspace_hits"), connect(addr));
            client.send(&command(&words)).unwrap();
            wait_for("the read is served", || info_number(addr, "keyspace_hits") > before);
            client
        });
        let mut writer = connect(addr);
        writer.send(b"LINDEX l 0\r\nSET after 1\r\n").unwrap();
        assert_eq!(writer.receive().unwrap().error_code(), (!is_shared).then_some("ERR"));
        assert_eq!(writer.receive().unwrap().text(), "OK");
        let replies = clients.map(|mut client| client.receive().unwrap());
        let served = replies.iter().filter(|reply| reply.error_code() != Some("OVERLOADED"));
        let lengths = Vec::from_iter(served.map(|reply| reply.text().len()));
        assert!(lengths.len() >= 2 && lengths.iter().all(|length| *length == VALUE_BYTES));
        assert_eq!(lengths.len() == replies.len(), is_shared, "{words:?}");
    }
    assert_eq!(core_number(addr, "clients_evicted"), 0);
}

#[test]
fn values_stay_whole_through_kills_a_split_a_repair_and_a_backup() {
    let mut cluster = prepare("large-faults", 1, 16 * MIB).started();
    let mut last = 1;
    assert_eq!(connect(cluster.standalone_addr(1)).retry(&["SET", "a", &value(1)]).text(), "OK");
    for _ in 0..scaled(1usize) {
        // The leader dies with its client's node, so nothing resends the write.
        wait_for("a leader is killed between two parts", || {
            cluster.wait_until_connected();
            wait_until_no_parts(&cluster, 1);
            let leader = cluster.leader(1);
            let (follower, mut writer) = (leader % 3 + 1, connect(cluster.standalone_addr(leader)));
            let request = command(&["SET", "a", &value(last + 1)]);
            let writer =
                thread::spawn(move || writer.send(&request).and_then(|()| writer.receive()));
            while !writer.is_finished() && memory(&cluster, follower) < VALUE_BYTES + MIB {}
            cluster.kill(leader);
            let is_acknowledged = matches!(writer.join().unwrap(), Ok(Reply::Text(_)));
            let found = read(&mut connect(cluster.standalone_addr(follower)), "a");
            assert!(found == last + 1 || found == last && !is_acknowledged);
            cluster.start_node(leader);
            std::mem::replace(&mut last, found) == found
        });
    }
    cluster.wait_until_connected();
    wait_until_no_parts(&cluster, 1);

    let dir = test_support::temp_dir();
    let (file, at) = (dir.path().join("backup.rdb"), cluster.client(1).to_string());
    let (file, mut client) = (file.to_str().unwrap(), connect(cluster.standalone_addr(1)));
    // Each step runs beside one write, or beside a stream of them in a scaled run.
    let mut beside_writes = |step: &mut (dyn FnMut() + Send)| {
        let first = last;
        thread::scope(|scope| {
            let step = scope.spawn(step);
            while last == first || scaled(1usize) > 1 && !step.is_finished() {
                last += 1;
                assert_eq!(client.retry(&["SET", "a", &value(last)]).text(), "OK");
                assert_eq!(read(&mut client, "a"), last);
            }
        });
        first..=last
    };
    let first_node = cluster.client(1);
    let before = cluster.total("elections_won");
    beside_writes(&mut || _ = admin(first_node, "group split 1 --slot 8192").unwrap());
    beside_writes(&mut || _ = flaredb(&["backup", file, "--at", &at]).unwrap());
    assert_eq!(cluster.total("elections_won"), before + 1, "only the new group holds an election");
    fs::remove_file(file).unwrap();
    // A repair transfers each group's leadership, which counts as an election.
    wait_until_witnessed(&cluster, 3);
    cluster.wipe(3);
    cluster.start_node(3);
    let saved = beside_writes(&mut || _ = flaredb(&["backup", file, "--at", &at]).unwrap());
    cluster.layout.groups = 2;
    wait_until_redundant(&cluster);
    wait_until_no_parts(&cluster, 1);
    client.retry(&["FLUSHALL"]);
    flaredb(&["restore", file, "--at", &at]).unwrap();
    assert!(saved.contains(&read(&mut client, "a")));
}

#[test]
fn a_full_disk_refuses_a_write_between_its_parts() {
    let dir = test_support::temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 256 << 20) else { return };
    // The allocated segments hold the first window of parts, but not the whole value.
    let cluster = prepare("large-full", 1, 2 * MIB).with_shared_disk(&disk, 1).started();
    let leader = cluster.groups(1).unwrap()[&1].leader as usize;
    let mut client = connect(cluster.client(leader));
    assert_eq!(client.call(&["SET", "a", "small"]).unwrap().text(), "OK");
    let before = cluster.total("elections_won");
    cluster.fill_disk(&disk);
    let refusal = client.call(&["SET", "a", &value(1)]).unwrap();
    assert!(matches!(&refusal, Reply::Error(text) if !text.contains("UNCERTAIN")), "{refusal:?}");
    let mut client = connect(cluster.standalone_addr(leader));
    assert_eq!(client.retry(&["GET", "a"]).text(), "small");
    // The refusal does not wait for the parts that were proposed before it.
    wait_for("a part is applied", || memory(&cluster, leader) > 200 << 10);
    assert_eq!(cluster.total("elections_won"), before);
    disk.empty();
    wait_until_no_parts(&cluster, 0);
    assert_eq!(client.retry(&["GET", "a"]).text(), "small");
    wait_for("the write succeeds", || {
        matches!(client.retry(&["SET", "a", &value(2)]), Reply::Text(_))
    });
    assert_eq!(read(&mut client, "a"), 2);
}
