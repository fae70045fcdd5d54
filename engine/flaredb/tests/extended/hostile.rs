//! Runs all kinds of hostile client beside a normal one, which must get every reply. The node's
//! memory must stay bounded. Prints the normal client's latency with and without the others.
//!
//! `FLAREDB_BIN=$PWD/target/release/flaredb TEST_SCALE=30` selects the full size.
//! `KINDS=greedy,flood` omits the other kinds. With `APART=1` the hostile clients use a second
//! cluster, which shows how much of the latency is due to the shared CPUs.
//!
//! A hypervisor stalls a virtual machine that exceeds its CPU quota, for far longer than a request
//! takes. The latency is therefore also printed without the requests that overlap such a stall.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use test_support::process::{peak_bytes, resident_bytes};
use test_support::resp::{Reply, command};
use test_support::settings::scaled;
use test_support::wait::wait_for;

use crate::support::background::StopOnDrop;
use crate::support::client::ClusterClient;
use crate::support::cluster::{Cluster, is_ready};
use crate::support::node::info_number;

/// The limit on a node's memory growth: a fixed part, and a part per connection.
const COST_BYTES_MAX: u64 = 512 << 20;
const CONNECTION_BYTES_MAX: u64 = 64 << 10;
/// A real-time thread wakes from a 1 ms sleep within this time, unless the machine stalls.
const STALL_MIN: Duration = Duration::from_millis(3);

/// The INFO fields that show the throughput of all clients.
const COUNTED: [&str; 4] = [
    "total_commands_processed",
    "total_net_input_bytes",
    "total_net_output_bytes",
    "total_connections_received",
];

/// Returns whether `KINDS` includes this kind of client.
fn is_selected(kind: &str) -> bool {
    std::env::var("KINDS").map_or(true, |kinds| kinds.split(',').any(|wanted| wanted == kind))
}

/// Starts a cluster with a realistic snapshot threshold. With that of the other tests, each node
/// would take several snapshots per second.
fn start(name: &str, connections: u64) -> Cluster {
    let mut cluster = Cluster::prepare(name);
    cluster.layout.snapshot_log_bytes = 64 << 20;
    // The slow clients must leave connections for the others.
    cluster.layout.connections_max = Some(connections + 500);
    cluster.start_all();
    // Preallocating WAL segments slows a new node, which would distort a full-size measurement.
    if option_env!("FLAREDB_BIN").is_some() {
        let has_spares = |node| info_number(cluster.client(node), "wal_spares") >= 3;
        wait_for("WAL segments are preallocated", || (1..=3).all(has_spares));
    }
    cluster
}

/// A key whose group node 1 leads.
fn own_key(cluster: &Cluster) -> String {
    cluster.keys_led_by(1, "good").next().unwrap()
}

/// Writes and reads one key for `time`, and prints the latency.
fn measure_latency(name: &str, cluster: &Cluster, key: &str, time: Duration) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let (until, mut took) = (Instant::now() + time, Vec::new());
    let monitor = thread::spawn(move || machine_stalls(until));
    while Instant::now() < until {
        let value = took.len().to_string();
        let asked = Instant::now();
        // The SET is idempotent, so it can be retried after a leader change.
        assert_eq!(client.retry(&["SET", key, &value]).text(), "OK");
        assert_eq!(client.retry(&["GET", key]), Reply::Text(value));
        took.push(asked..Instant::now());
    }
    print_percentiles(name, &took);
    let Some(stalls) = monitor.join().unwrap() else {
        return println!("  detecting machine stalls needs root");
    };
    took.retain(|pair| stalls.iter().all(|stall| stall.end < pair.start || pair.end < stall.start));
    let lost: Duration = stalls.iter().map(|stall| stall.end - stall.start).sum();
    print_percentiles(&format!("  without {} stalls of {lost:.0?} in all", stalls.len()), &took);
}

fn print_percentiles(name: &str, pairs: &[Range<Instant>]) {
    let mut took: Vec<_> = pairs.iter().map(|pair| (pair.end - pair.start) / 2).collect();
    took.sort_unstable();
    let at = |percent: usize| took.get(took.len() * percent / 100).copied().unwrap_or_default();
    println!("{name}: {} pairs, p50 {:.2?}, p99 {:.2?}", took.len(), at(50), at(99));
}

/// Returns the periods in which not even a real-time thread ran, or `None` without that privilege.
fn machine_stalls(until: Instant) -> Option<Vec<Range<Instant>>> {
    let sleeps = std::iter::repeat_with(|| {
        let begun = Instant::now();
        thread::sleep(Duration::from_millis(1));
        begun..Instant::now()
    });
    let sleeps = sleeps.take_while(|sleep| sleep.start < until);
    let long = sleeps.filter(|sleep| sleep.end - sleep.start > STALL_MIN);
    set_scheduler(libc::SCHED_FIFO, 1).then(|| long.collect())
}

/// Sets the scheduling policy of the calling thread. Returns whether that is permitted.
fn set_scheduler(policy: i32, sched_priority: i32) -> bool {
    let parameter = libc::sched_param { sched_priority };
    // SAFETY: a plain system call about the calling thread; it reads the parameter and keeps
    // nothing.
    unsafe { libc::sched_setscheduler(0, policy, &raw const parameter) == 0 }
}

/// Real clients have their own machines, so these get only the CPU time that the nodes leave idle.
fn set_idle_priority() {
    assert!(set_scheduler(libc::SCHED_IDLE, 0));
}

/// Yields between chunks. The kernel threads that complete the nodes' writes are in another
/// scheduling group, so idle priority does not defer to them.
fn send(stream: &mut TcpStream, bytes: &[u8]) -> std::io::Result<()> {
    bytes.chunks(64 << 10).try_for_each(|part| {
        thread::yield_now();
        stream.write_all(part)
    })
}

/// Sends `bytes` in a loop until `stop` is set. Ignores the replies, and reconnects after an error.
fn send_repeatedly(address: SocketAddr, bytes: &[u8], reads: bool, stop: &AtomicBool) {
    set_idle_priority();
    let mut buffer = vec![0; 1 << 20];
    while !stop.load(Ordering::Relaxed) {
        let Ok(mut stream) = TcpStream::connect(address) else { continue };
        stream.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
        stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        while !stop.load(Ordering::Relaxed) {
            let sent = send(&mut stream, bytes);
            if sent.is_err() || reads && !matches!(stream.read(&mut buffer), Ok(1..)) {
                break;
            }
        }
    }
}

/// Opens connections that each send one byte per 100 ms. Returns how many are still open.
fn send_slowly(address: SocketAddr, connections: u64, stop: &AtomicBool) -> usize {
    set_idle_priority();
    let mut open: Vec<TcpStream> = Vec::new();
    for _ in 0..connections {
        open.extend(TcpStream::connect(address).ok());
        thread::yield_now();
    }
    let words = command(&["SET", "slow", &"s".repeat(10_000)]);
    for byte in words.iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        // Drops the connections that the node has closed.
        open.retain_mut(|stream| send(stream, &[*byte]).is_ok());
        thread::sleep(Duration::from_millis(100));
    }
    open.len()
}

#[test]
fn the_hostile_do_not_keep_others_from_their_answers() {
    let connections = scaled(300_u64);
    let time = Duration::from_secs(scaled(3));
    let cluster = start("hostile", connections);
    let other = std::env::var_os("APART").map(|_| start("apart", connections));
    let target = other.as_ref().unwrap_or(&cluster);
    let (address, key) = (target.client(1), own_key(&cluster));
    let pid = target.pid(1);
    measure_latency("alone", &cluster, &key, time / 2);
    let before = resident_bytes(pid);

    let noise: Vec<u8> =
        (0..60_000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    // The hostile clients use other keys of the same group.
    let tag = own_key(target);
    let (counter, long) = (format!("{{{tag}}}counter"), format!("{{{tag}}}long"));
    let pipeline = command(&["INCR", &counter]).repeat(20_000);
    let flood = command(&["SET", &long, &"f".repeat(50_000)]).repeat(20);
    let endless = b"*1000000\r\n$3\r\nDEL\r\n".to_vec();
    // Reads a large value repeatedly, alone and in transactions.
    let vast = format!("{{{tag}}}vast");
    let get = command(&["GET", &vast]);
    let mut greedy = command(&["SETRANGE", &vast, "1000000", "x"]);
    greedy.extend(get.repeat(1000));
    for _ in 0..20 {
        greedy.extend(command(&["MULTI"]));
        greedy.extend(get.repeat(200));
        greedy.extend(command(&["EXEC"]));
    }
    let stop = AtomicBool::new(false);
    let connections = if is_selected("slow") { connections } else { 0 };
    let left = thread::scope(|scope| {
        let slow_clients = scope.spawn(|| send_slowly(address, connections, &stop));
        let kinds = [
            ("noise", &noise, true),
            ("pipeline", &pipeline, true),
            ("flood", &flood, false),
            ("endless", &endless, true),
            ("deaf", &greedy, false),
            ("greedy", &greedy, true),
        ];
        for (_, bytes, reads) in kinds.into_iter().filter(|(kind, ..)| is_selected(kind)) {
            let stop = &stop;
            scope.spawn(move || send_repeatedly(address, bytes, reads, stop));
        }
        let stops = StopOnDrop(&stop);
        let counted = || COUNTED.map(|name| info_number(address, name));
        let before = counted();
        measure_latency("with hostile clients", &cluster, &key, time);
        for ((name, after), before) in COUNTED.iter().zip(counted()).zip(before) {
            println!("  {name}: {} a second", (after - before) / time.as_secs());
        }
        drop(stops);
        slow_clients.join().unwrap()
    });
    let grown = peak_bytes(pid).saturating_sub(before);
    println!(
        "{left} of {connections} slow connections were left, memory grew by {} KiB at most",
        grown >> 10
    );
    assert!(grown < COST_BYTES_MAX + connections * CONNECTION_BYTES_MAX, "{grown} bytes");
    wait_for("every slot is served afterwards", || is_ready(address));
    let has_errors = info_number(address, "protocol_errors") > 0;
    assert!(has_errors || !is_selected("noise"), "the noise caused no protocol error");
}
