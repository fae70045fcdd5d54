//! All hostile clients at once, and one that behaves: it gets every answer, and the node's memory
//! is bounded. How long its answers take, alone and among the others, is printed.
//!
//! `FLAREDB_BIN=$PWD/target/release/flaredb TEST_SCALE=30` selects the full size.
//! `KINDS=greedy,flood` leaves out the other kinds. With `APART=1` they bother another cluster:
//! what answers take longer then is due to the processors that all share, not to the node.
//!
//! A virtual machine that uses up its share of the host is stopped as a whole, for many times as
//! long as an answer takes. So it is also printed how long those took that met no such stop.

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

/// What the hostile may cost a node, in bytes, beside some for each connection.
const COST_BYTES_MAX: u64 = 512 << 20;
const CONNECTION_BYTES_MAX: u64 = 64 << 10;
/// Who comes before everybody else and sleeps for a millisecond is back sooner than this.
const STALL_MIN: Duration = Duration::from_millis(3);

/// What tells how much the hostile got done, with the one that behaves.
const COUNTED: [&str; 4] = [
    "total_commands_processed",
    "total_net_input_bytes",
    "total_net_output_bytes",
    "total_connections_received",
];

/// Whether this kind of the hostile takes part.
fn is_selected(kind: &str) -> bool {
    std::env::var("KINDS").map_or(true, |kinds| kinds.split(',').any(|wanted| wanted == kind))
}

/// A cluster as people run it: with the small logs of other tests each node would make a snapshot
/// several times a second.
fn start(name: &str, connections: u64) -> Cluster {
    let mut cluster = Cluster::prepare(name);
    cluster.layout.snapshot_log_bytes = 64 << 20;
    // The slow ones must not keep the other hostile out.
    cluster.layout.connections_max = Some(connections + 500);
    cluster.start_all();
    // While new nodes lay out their logs answers are slow without any help of the hostile. That
    // matters where the figures do.
    if option_env!("FLAREDB_BIN").is_some() {
        let has_spares = |node| info_number(cluster.client(node), "wal_spares") >= 3;
        wait_for("the logs are laid out", || (1..=3).all(has_spares));
    }
    cluster
}

/// A key whose group node 1 leads.
fn own_key(cluster: &Cluster) -> String {
    cluster.keys_led_by(1, "good").next().unwrap()
}

/// Writes and reads one key for so long; prints how long the answers took.
fn measure_latency(name: &str, cluster: &Cluster, key: &str, time: Duration) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let (until, mut took) = (Instant::now() + time, Vec::new());
    let monitor = thread::spawn(move || machine_stalls(until));
    while Instant::now() < until {
        let value = took.len().to_string();
        let asked = Instant::now();
        // To set it once more does no harm, should its leader change in between.
        assert_eq!(client.retry(&["SET", key, &value]).text(), "OK");
        assert_eq!(client.retry(&["GET", key]), Reply::Text(value));
        took.push(asked..Instant::now());
    }
    print_percentiles(name, &took);
    let Some(stalls) = monitor.join().unwrap() else {
        return println!("  whether the machine stood still only root can tell");
    };
    took.retain(|pair| stalls.iter().all(|stall| stall.end < pair.start || pair.end < stall.start));
    let lost: Duration = stalls.iter().map(|stall| stall.end - stall.start).sum();
    print_percentiles(
        &format!("  but for {} standstills of {lost:.0?} in all", stalls.len()),
        &took,
    );
}

fn print_percentiles(name: &str, pairs: &[Range<Instant>]) {
    let mut took: Vec<_> = pairs.iter().map(|pair| (pair.end - pair.start) / 2).collect();
    took.sort_unstable();
    let at = |percent: usize| took.get(took.len() * percent / 100).copied().unwrap_or_default();
    println!(
        "{name}: {} pairs, half within {:.2?}, 99 % within {:.2?}",
        took.len(),
        at(50),
        at(99)
    );
}

/// When not even a thread of real-time priority could run; none if there may be no such thread.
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

/// Says how the calling thread is scheduled; whether it may be so.
fn set_scheduler(policy: i32, sched_priority: i32) -> bool {
    let parameter = libc::sched_param { sched_priority };
    // SAFETY: a plain system call about the calling thread; it reads the parameter and keeps
    // nothing.
    unsafe { libc::sched_setscheduler(0, policy, &raw const parameter) == 0 }
}

/// The hostile have machines of their own; here they share the processors of the nodes, and so they
/// run when those leave time.
fn set_idle_priority() {
    assert!(set_scheduler(libc::SCHED_IDLE, 0));
}

/// The kernel's own threads, which finish the writes of the nodes, are in another group of the
/// scheduler: to them one gives way only by saying so.
fn send(stream: &mut TcpStream, bytes: &[u8]) -> std::io::Result<()> {
    bytes.chunks(64 << 10).try_for_each(|part| {
        thread::yield_now();
        stream.write_all(part)
    })
}

/// Sends something again and again over connections of its own until told to stop, whatever is
/// said to it.
fn send_repeatedly(address: SocketAddr, bytes: &[u8], reads: bool, stop: &AtomicBool) {
    set_idle_priority();
    let mut answer = vec![0; 1 << 20];
    while !stop.load(Ordering::Relaxed) {
        let Ok(mut stream) = TcpStream::connect(address) else { continue };
        stream.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
        stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        while !stop.load(Ordering::Relaxed) {
            let sent = send(&mut stream, bytes);
            if sent.is_err() || reads && !matches!(stream.read(&mut answer), Ok(1..)) {
                break;
            }
        }
    }
}

/// Holds connections that each say a byte of a command now and then.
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
        // Who was cut off is gone.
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
    // Keys of their own, of the same group.
    let tag = own_key(target);
    let (counter, long) = (format!("{{{tag}}}counter"), format!("{{{tag}}}long"));
    let pipeline = command(&["INCR", &counter]).repeat(20_000);
    let flood = command(&["SET", &long, &"f".repeat(50_000)]).repeat(20);
    let endless = b"*1000000\r\n$3\r\nDEL\r\n".to_vec();
    // A long value, asked for again and again, by itself and in transactions.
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
        measure_latency("among the hostile", &cluster, &key, time);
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
    assert!(has_errors || !is_selected("noise"), "nobody was told of the noise");
}
