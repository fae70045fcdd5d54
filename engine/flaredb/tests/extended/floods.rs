//! Clients that flood a node, and a stalled follower, cost bounded memory.

use std::io::{ErrorKind, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use test_support::resp::{command, connect};
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::{core_number, resident};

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
    let large = cluster.key_led_by(1, 0);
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
    client.set(&cluster.key_led_by(1, 0), "small");
    drop(open);
    client.set(&cluster.key_led_by(1, 1), &"v".repeat(1_000_000));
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
