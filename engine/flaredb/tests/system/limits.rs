//! Client overload, a stalled follower and a full disk: bounded memory, clear errors and automatic
//! recovery.

use std::io::{ErrorKind, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use test_support::disks::{Disk, Format};
use test_support::resp::{Connection, Reply, command, connect, slot};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::{core_number, info_number};

fn resident(address: SocketAddr) -> u64 {
    info_number(address, "used_memory_rss")
}

/// A key that a node leads, different for every `number`.
fn key_led_by(cluster: &Cluster, node: usize, number: usize) -> String {
    cluster.keys_led_by(node, &format!("key-{number}")).next().unwrap()
}

/// Sends `bytes` in a loop without reading, until the server stops reading, the connection closes
/// or `time` has passed. Returns the number of bytes sent.
fn flood(address: SocketAddr, bytes: &[u8], time: Duration) -> u64 {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    let (until, mut sent, mut stuck) = (Instant::now() + time, 0, 0);
    // A partial write continues at its offset.
    let mut rest = bytes;
    while Instant::now() < until && stuck < 4 {
        match stream.write(rest) {
            Ok(0) => break,
            Ok(n) => {
                (sent, stuck) = (sent + n as u64, 0);
                rest = if n == rest.len() { bytes } else { &rest[n..] };
            }
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => stuck += 1,
            Err(_) => break,
        }
    }
    sent
}

#[test]
fn clients_that_flood_cost_bounded_memory_and_bother_nobody() {
    let cluster = Cluster::start("flood");
    let address = cluster.client(1);
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let large = key_led_by(&cluster, 1, 0);
    client.set(&large, &"v".repeat(20_000));
    let before = resident(address);

    let get = command(&["GET", &large]).repeat(2000);
    let set_large = command(&["SET", &large, &"w".repeat(20_000)]).repeat(10);
    let small = Vec::from_iter(cluster.keys_led_by(1, "small").take(20));
    let mut peak = before;
    thread::scope(|scope| {
        let floods: Vec<_> = (0..8)
            .map(|n| {
                let bytes = if n % 2 == 0 { &get } else { &set_large };
                scope.spawn(move || flood(address, bytes, Duration::from_secs(6)))
            })
            .collect();
        // Meanwhile an interactive client is served.
        let mut asked = 0;
        while floods.iter().any(|flood| !flood.is_finished()) {
            client.set(&small[asked % 20], "x");
            peak = peak.max(resident(address));
            asked += 1;
        }
        assert!(asked >= 5, "only {asked} requests were served beside the floods");
        let sent: Vec<u64> = floods.into_iter().map(|flood| flood.join().unwrap()).collect();
        println!("{asked} requests beside floods of {sent:?} bytes");
    });
    println!("resident memory grew by {} KiB at most", (peak - before) >> 10);
    // Each of the four reading clients has at most 128 replies of 20 KB in flight.
    assert!(peak - before < 300 << 20, "floods cost {} bytes", peak - before);
    assert_eq!(client.retry(&["GET", &small[1]]).text(), "x");
}

#[test]
fn half_commands_cost_bounded_memory() {
    let cluster = Cluster::start("halves");
    let address = cluster.client(1);
    let before = resident(address);
    let whole = command(&["SET", "half", &"v".repeat(1_000_000)]);
    let half = &whole[..900_000];
    let mut open = Vec::new();
    for _ in 0..400 {
        let mut connection = connect(address);
        // The node may evict the client during the write.
        let _ = connection.send(half);
        open.push(connection);
    }
    wait_for("a client is evicted", || core_number(address, "clients_evicted") > 0);
    let grown = resident(address).saturating_sub(before);
    println!("400 incomplete commands of 900 KB cost {} KiB", grown >> 10);
    // The limit is 64 MiB, and a growing buffer allocates up to twice its length.
    assert!(grown < 240 << 20, "{grown} bytes for incomplete commands");
    // Small commands are always accepted, and large ones once these clients have disconnected.
    let mut client = ClusterClient::new(&cluster.layout.clients);
    client.set(&key_led_by(&cluster, 1, 0), "small");
    drop(open);
    client.set(&key_led_by(&cluster, 1, 1), &"v".repeat(1_000_000));
}

#[test]
fn a_byte_does_not_keep_the_room_of_what_came_before() {
    let cluster = Cluster::start("rests");
    let address = cluster.client(1);
    let before = resident(address);
    let mut request = command(&["NOTHING", &"v".repeat(1_000_000)]);
    request.push(b'*');
    let mut open = Vec::new();
    for _ in 0..300 {
        let mut connection = connect(address);
        connection.send(&request).unwrap();
        connection.receive().unwrap();
        open.push(connection);
    }
    let grown = resident(address).saturating_sub(before);
    assert!(grown < 150 << 20, "{grown} bytes for 300 bytes of pending input");
}

#[test]
fn a_follower_that_stands_still_costs_bounded_memory_and_catches_up() {
    let mut cluster = Cluster::start("still");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let keys: Vec<String> = (0..10).map(|n| format!("key-{n}")).collect();
    keys.iter().for_each(|key| client.set(key, "first"));
    let before = [1, 2].map(|node| resident(cluster.client(node)));
    cluster.process(3).pause();
    // Its groups get other leaders, and every log grows by much more than any buffer holds.
    let mut peak = before;
    for round in 0..120 {
        let value = format!("{round}-").repeat(100_000);
        client.set(&keys[round % 10], &value[..200_000.min(value.len())]);
        if round % 10 == 0 {
            let now = [1, 2].map(|node| resident(cluster.client(node)));
            peak = [0, 1].map(|place| peak[place].max(now[place]));
        }
    }
    let grown = [0, 1].map(|place| peak[place].saturating_sub(before[place]));
    println!("resident memory grew by {:?} KiB", grown.map(|bytes| bytes >> 10));
    assert!(grown.iter().all(|bytes| *bytes < 300 << 20), "{grown:?}");
    cluster.process(3).resume();
    wait_for("node 3 has all keys again", || {
        cluster.key_count(3) == Some(10) && cluster.key_count(1) == Some(10)
    });
    // With node 1 down, every quorum needs node 3.
    cluster.kill(1);
    keys.iter().for_each(|key| client.set(key, "last"));
}

/// Starts a cluster whose nodes from `first` on have their data on `disk`.
fn started_on(disk: &Disk, first: usize, name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_shared_disk(disk, first);
    cluster.layout.segment_bytes = Some(1 << 20);
    cluster.started()
}

#[test]
fn full_disks_refuse_writes_answer_reads_and_recover() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 160 << 20) else { return };
    let mut cluster = started_on(&disk, 2, "full");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let (address, key) = (cluster.client(1), key_led_by(&cluster, 1, 0));
    client.set(&key, "before");
    let before = [1, 2, 3].map(|node| resident(cluster.client(node)));

    // Nodes 2 and 3 cannot append, so node 1 cannot commit.
    disk.fill();
    // The stalled writes are in the same group as the later read.
    let write = command(&["SET", &format!("write-{{{key}}}"), &"v".repeat(100_000)]);
    let mut waiting = Vec::new();
    let refusal = wait_for("a write is refused", || {
        let mut connection = Connection::open(address, Duration::from_millis(100)).unwrap();
        connection.send(&write).unwrap();
        match connection.receive() {
            Ok(Reply::Error(text)) => return Some(text),
            Ok(_) => {}
            Err(_) => waiting.push(connection),
        }
        None
    });
    println!("{} writes wait, then a full disk causes: {refusal}", waiting.len());
    assert!(refusal.starts_with("OVERLOADED") || refusal.starts_with("CLUSTERDOWN"), "{refusal}");
    for node in 1..=3 {
        assert!(cluster.process(node).is_running());
        let grown = resident(cluster.client(node)).saturating_sub(before[node - 1]);
        println!("resident memory of node {node} grew by {} KiB", grown >> 10);
        assert!(grown < 100 << 20, "{grown} bytes");
    }
    let mut reader = connect(address);
    assert_eq!(reader.call(&["GET", &key]).unwrap().text(), "before", "reads are served");

    // The cluster recovers by itself once there is space.
    disk.empty();
    client.set(&key, "after");
    assert_eq!(client.retry(&["GET", &key]).text(), "after");
    drop(waiting);
    drop(cluster);
    drop(disk);
}

#[test]
fn a_node_with_a_full_disk_leads_nothing_until_replicas_leave_it() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 80 << 20) else { return };
    let cluster = started_on(&disk, 3, "one-full");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let led: Vec<_> = (0..4).map(|number| key_led_by(&cluster, 3, number)).collect();
    // Group 6 stays on node 3, so it must stay small. These keys are in groups 1 to 4.
    let keys = (0..).map(|number| format!("large-{number}"));
    let others: Vec<_> = keys.filter(|key| slot(key) < 10_000).take(100).collect();
    disk.fill();
    // These writes use up the preallocated WAL of node 3.
    let value = "v".repeat(100_000);
    others.iter().for_each(|key| client.set(key, &value));
    wait_for("node 3 leads nothing", || {
        cluster.groups(1).is_some_and(|groups| groups.values().all(|g| g.leader != 3))
    });
    led.iter().for_each(|key| client.set(key, "written"));
    // An operator makes room by taking replicas away.
    for group in 1..=5 {
        cluster.admin(1, &format!("group remove-replica {group} 3")).unwrap();
    }
    wait_for("node 3 leads the group that it still has", || {
        cluster.groups(1).is_some_and(|groups| groups[&6].leader == 3)
    });
    drop(cluster);
    drop(disk);
}
