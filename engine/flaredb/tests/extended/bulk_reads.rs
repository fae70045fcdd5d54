//! Clients that read more through the standalone ports than the links between the nodes carry.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use test_support::resp::{Connection, Reply, connect};
use test_support::settings::scaled;
use test_support::slow_links::SlowLinks;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;

/// `true` for the expected reply, `false` for `OVERLOADED`, and an error for anything else.
type Served = Result<bool, String>;

fn classify(reply: io::Result<Reply>, expected: &str) -> Served {
    match reply.map_err(|error| error.to_string())? {
        Reply::Text(text) if text == expected => Ok(true),
        reply if reply.error_code() == Some("OVERLOADED") => Ok(false),
        reply => Err(reply.to_string().chars().take(200).collect()),
    }
}

/// Starts three nodes that lead one group each.
fn start() -> (SlowLinks, Cluster) {
    let mut cluster = Cluster::prepare("bulk-reads").with_groups(3).with_standalone();
    let links = SlowLinks::start(&cluster.layout.peers);
    (cluster.layout.settings, cluster.layout.snapshot_log_bytes) = (links.settings(), 64 << 20);
    (links, cluster.started())
}

/// Reads a key up to `times` times. Nobody joins the thread, so no test waits for its last reply.
fn spawn_reader(
    mut connection: Connection,
    key: &str,
    value: &Arc<str>,
    times: usize,
    results: &Sender<Served>,
) {
    let (key, value, results) = (key.to_owned(), Arc::clone(value), results.clone());
    thread::spawn(move || {
        for _ in 0..times {
            let served = classify(connection.call(&["GET", &key]), &value);
            let has_failed = served.is_err();
            if results.send(served).is_err() || has_failed {
                return;
            }
        }
    });
}

/// The load lasts about five seconds, or two minutes with `TEST_SCALE=25`.
#[test]
fn small_writes_pass_large_replies_and_no_leader_is_lost() {
    const READERS: usize = 120;
    let (_links, cluster) = start();
    let key_of = |leader, prefix| cluster.keys_led_by(leader, prefix).next().unwrap();
    let large_keys = [1, 2, 3].map(|leader| key_of(leader, "large"));
    let small_keys = [2, 3].map(|leader| key_of(leader, "small"));
    let value = Arc::<str>::from("0123456789".repeat(100_000));
    let mut client = ClusterClient::new(&cluster.layout.clients);
    large_keys.iter().for_each(|key| client.set(key, &value));
    let elections = cluster.total("elections_won");

    // The replies fill both directions of every link.
    let routes: [(usize, usize); 6] = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];
    let (sender, results) = channel();
    for (node, leader) in routes.into_iter().cycle().take(READERS) {
        let connection = connect(cluster.standalone_addr(node));
        spawn_reader(connection, &large_keys[leader - 1], &value, usize::MAX, &sender);
    }
    let new_reads = || results.try_iter().map(|served| usize::from(served.unwrap())).sum::<usize>();
    wait_for("the first value arrives", || new_reads() > 0);

    let mut writer = connect(cluster.standalone_addr(1));
    let (mut reads, mut writes) = (0, 0);
    wait_for("the readers get their values", || {
        for key in &small_keys {
            writes += usize::from(classify(writer.call(&["SET", key, "1"]), "OK").unwrap());
        }
        reads += new_reads();
        reads >= scaled(3 * READERS)
    });
    println!("{writes} writes of one client during {reads} reads of {READERS} clients");
    assert_eq!(cluster.total("elections_won"), elections);
    // In one queue with the readers, the writer would get as many replies as each of them.
    assert!(writes * READERS >= 3 * reads, "the writes waited behind the large replies");
}

/// `TEST_SCALE=25` gives 500 clients.
#[test]
fn readers_of_the_largest_value_get_it_or_overloaded() {
    const VALUE_BYTES: usize = 16 << 20;
    /// These occupy the link for longer than a node retries a forwarded request.
    const SLOW_VALUES: usize = 5;
    let (links, cluster) = start();
    let key = cluster.keys_led_by(1, "large").next().unwrap();
    // Unlike a SET, this needs only a small log entry.
    let fill = ["SETRANGE", &key, &(VALUE_BYTES - 1).to_string(), "x"];
    let length = ClusterClient::new(&cluster.layout.clients).retry(&fill);
    assert_eq!(length, Reply::Integer(VALUE_BYTES as i64));
    let value = Arc::<str>::from("\0".repeat(VALUE_BYTES - 1) + "x");

    let (readers, (sender, results)) = (scaled(20_usize), channel());
    for _ in 0..readers {
        spawn_reader(connect(cluster.standalone_addr(2)), &key, &value, 1, &sender);
    }
    drop(sender);
    let mut values = 0;
    for _ in 0..readers {
        values += usize::from(results.recv().unwrap().unwrap());
        if values == SLOW_VALUES {
            links.lift_rate_limit();
        }
    }
    println!("{values} of {readers} clients got the value");
    assert!(values > 0);
}
