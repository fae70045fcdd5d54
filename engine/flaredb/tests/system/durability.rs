//! Durable writes, group commit, and the cost of an idle cluster.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::thread;
use std::time::Duration;

use test_support::ports::dev_port;
use test_support::process::{Process, cpu_seconds};
use test_support::resp::{Reply, command, connect};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::{Cluster, is_ready};
use crate::support::node::{PROGRAM, info_field, info_number};
use crate::support::tools;

/// The lines of a trace that open a WAL segment for writing.
fn segment_opens(trace: &str) -> Vec<&str> {
    let opens = trace.lines().filter(|line| line.contains("openat(") && line.contains("/wal/"));
    opens.filter(|line| line.contains("O_RDWR") || line.contains("O_WRONLY")).collect()
}

#[test]
fn segments_are_opened_past_the_cache_and_written_through_the_ring() {
    let Some(strace) = tools::find("strace") else {
        return;
    };
    if let Err(output) = tools::try_run(Command::new(&strace).arg("true"), "") {
        return test_support::skip(format!("strace is not permitted: {output}"));
    }
    let mut cluster = Cluster::prepare("strace");
    let trace = cluster.data(1).with_extension("strace");
    let start = cluster.command(1);
    // With -D the node is our child and strace is detached, so killing the child stops both.
    let mut traced = Command::new(strace);
    traced
        .args([
            "-D",
            "-f",
            "-e",
            "trace=openat,io_uring_setup,write,pwrite64,fsync,fdatasync",
            "-o",
        ])
        .arg(&trace)
        .arg(start.get_program())
        .args(start.get_args());
    cluster.run(1, traced);
    cluster.start_node(2);
    cluster.start_node(3);
    cluster.wait_until_ready();
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for n in 0..200 {
        assert_eq!(client.run(&["SET", &format!("traced-{n}"), "x"]).text(), "OK");
    }
    let text = std::fs::read_to_string(&trace).unwrap();
    let rings = text.lines().filter(|l| l.contains("io_uring_setup(") && !l.contains("= -1"));
    let opens = segment_opens(&text);
    let direct = opens.iter().filter(|l| l.contains("O_DIRECT") && l.contains("O_DSYNC"));
    println!("{} rings, {} WAL files opened for writing", rings.clone().count(), opens.len());
    assert!(rings.count() >= 1, "no io_uring: {text}");
    assert!(direct.clone().count() >= 1, "no segment is opened O_DIRECT|O_DSYNC: {opens:#?}");
    println!("{}", direct.copied().next().unwrap_or_default());
}

/// The other tests use `dsync`.
#[test]
fn writes_survive_a_kill_with_every_other_sync_method() {
    let mut cluster = Cluster::prepare("methods");
    (cluster.layout.groups, cluster.layout.segment_bytes) = (3, Some(1 << 20));
    let start = |cluster: &mut Cluster| {
        for (node, method) in [(1, "auto"), (2, "flush"), (3, "blocking")] {
            cluster.layout.log_sync = method;
            cluster.start_node(node);
        }
        cluster.wait_until_connected();
        [1, 2, 3].map(|node| info_field(cluster.client(node), "wal_sync").unwrap())
    };
    let methods = start(&mut cluster);
    assert!(["dsync", "flush"].contains(&methods[0].as_str()), "{methods:?}");
    assert_eq!(methods[1..], ["flush", "blocking"]);
    let keys = Vec::from_iter((0..30).map(|n| format!("key-{n}")));
    let mut client = ClusterClient::new(&cluster.layout.clients);
    keys.iter().for_each(|key| drop(client.retry(&["SET", key, key])));
    cluster.kill_all();
    assert_eq!(start(&mut cluster), methods);
    keys.iter().for_each(|key| assert_eq!(client.retry(&["GET", key]).text(), key));
}

#[test]
fn many_commands_share_one_durable_write() {
    const BATCHES: usize = 40;
    const BATCH: usize = 256;
    let cluster = Cluster::start_small("grouping");
    let (node, _) = cluster.busiest_leader();
    let address = cluster.client(node);
    let keys = Vec::from_iter(cluster.keys_led_by(node, "grouped").take(BATCH));
    let before = info_number(address, "wal_writes");
    let mut connection = connect(address);
    for batch in 0..BATCHES {
        let value = format!("batch {batch}");
        let sets = keys.iter().flat_map(|key| command(&["SET", key, &value]));
        connection.send(&sets.collect::<Vec<u8>>()).unwrap();
        for _ in 0..BATCH {
            assert_eq!(connection.receive().unwrap(), Reply::Text("OK".to_owned()));
        }
    }
    let writes = info_number(address, "wal_writes") - before;
    let commands = (BATCHES * BATCH) as u64;
    println!("{commands} pipelined commands, {writes} durable writes");
    assert!(writes >= 1, "INFO counts no durable write");
    assert!(writes * 4 <= commands, "{writes} durable writes for {commands} commands");
}

#[test]
fn an_idle_cluster_costs_next_to_nothing() {
    const OBSERVATION: Duration = Duration::from_secs(4);
    let dir = temp_dir();
    let port = dev_port();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut dev = Command::new(PROGRAM);
    dev.args(["dev", "--nodes", "3", "--port", &port.to_string()]);
    dev.arg("--data").arg(dir.path().join("dev"));
    let dev = Process::spawn(dev, &dir.path().join("dev.log"));
    wait_for("the dev cluster is ready", || is_ready(address));
    // A new node is not idle until it has prepared its spare WAL segments.
    for offset in 0..3 {
        let node = SocketAddr::from((Ipv4Addr::LOCALHOST, port + offset));
        wait_for("the node has spare segments", || info_number(node, "wal_spares") >= 2);
    }
    let before = cpu_seconds(dev.pid());
    thread::sleep(OBSERVATION);
    let share = (cpu_seconds(dev.pid()) - before) / OBSERVATION.as_secs_f64();
    println!("an idle 3-node dev cluster uses {:.2} % of one processor", share * 100.0);
    assert!(share < 0.5, "idle, it uses {:.0} % of a processor", share * 100.0);
}
