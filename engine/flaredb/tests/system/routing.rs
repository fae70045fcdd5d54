//! Scans and pipelines on a real cluster while leadership moves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;

use test_support::resp::{Reply, ask, command, connect};
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;

/// Offers each key to the nodes in turn, until one accepts it.
fn fill(cluster: &Cluster, keys: usize) {
    let mut left: Vec<String> = (0..keys).map(|n| format!("key{n}")).collect();
    wait_for("all keys are written", || {
        for node in 1..=3 {
            let mut connection = connect(cluster.client(node));
            for batch in std::mem::take(&mut left).chunks(1000) {
                let writes = batch.iter().flat_map(|key| command(&["SET", key, "v"]));
                connection.send(&writes.collect::<Vec<u8>>()).unwrap();
                let failed = |_: &&String| matches!(connection.receive().unwrap(), Reply::Error(_));
                left.extend(batch.iter().filter(failed).cloned());
            }
        }
        left.is_empty()
    });
}

/// Transfers a group's leadership, and waits until all nodes know the new leader.
fn transfer(cluster: &Cluster, group: u64, to: u64) {
    let words = ["FLARE.ADMIN", "TRANSFER", &group.to_string(), &to.to_string()];
    wait_for("the leadership has moved", || {
        let done = (1..=3).all(|n| cluster.groups(n).is_some_and(|all| all[&group].leader == to));
        if !done {
            (1..=3).for_each(|node| drop(ask(cluster.client(node), &words)));
        }
        done
    });
}

/// Reads a page on a new connection. Returns the cursor as a JavaScript number would hold it.
fn page(cluster: &Cluster, node: usize, cursor: u64, seen: &mut BTreeSet<String>) -> u64 {
    let mut client = ClusterClient::new(&[cluster.client(node)]);
    let reply = client.retry(&["SCAN", &cursor.to_string(), "COUNT", "20"]);
    seen.extend(reply.list()[1].texts());
    reply.list()[0].text().parse::<f64>().unwrap() as u64
}

/// Begins a scan on each node, at a time when every group has one leader. `prepare` runs first.
fn begin_scans(cluster: &Cluster, prepare: impl Fn()) -> ([u64; 3], BTreeSet<String>) {
    let leaders = |node| cluster.groups(node).unwrap().values().map(|g| g.leader).collect();
    let (mut cursors, mut seen) = ([0; 3], BTreeSet::new());
    wait_for("leadership is stable", || {
        prepare();
        let before: [Vec<u64>; 3] = [1, 2, 3].map(leaders);
        cursors = [1, 2, 3].map(|node| page(cluster, node, 0, &mut seen));
        before.iter().chain(&[1, 2, 3].map(leaders)).all(|view| *view == before[0])
    });
    (cursors, seen)
}

fn finish_scan(cluster: &Cluster, node: usize, mut cursor: u64, seen: &mut BTreeSet<String>) {
    while cursor != 0 {
        cursor = page(cluster, node, cursor, seen);
    }
}

#[test]
fn a_scan_finishes_a_group_that_moves_to_a_scanned_node() {
    let cluster = Cluster::prepare_small("scan-moves").with_groups(6).started();
    fill(&cluster, 6000);
    let place = || (1..=6).for_each(|group| transfer(&cluster, group, (group - 1) % 3 + 1));
    let (cursors, mut seen) = begin_scans(&cluster, place);
    finish_scan(&cluster, 1, cursors[0], &mut seen);
    finish_scan(&cluster, 2, cursors[1], &mut seen);
    transfer(&cluster, 6, 1);
    finish_scan(&cluster, 3, cursors[2], &mut seen);
    assert_eq!(seen.len(), 6000);
}

#[test]
fn a_client_that_holds_cursors_in_doubles_scans_48_groups() {
    let cluster = Cluster::prepare_small("scan-doubles").with_groups(48).started();
    fill(&cluster, 20_000);
    let (cursors, mut seen) = begin_scans(&cluster, || ());
    (1..=3).for_each(|node| finish_scan(&cluster, node, cursors[node - 1], &mut seen));
    assert_eq!(seen.len(), 20_000);
}

/// Pipelines `GET key; SET key n` until `done`. Returns how many reads were refused, and how many
/// of those were followed by a write with another reply. Such a write was either applied, or is
/// resent first by a client that handles each kind of error separately, as redis-py does.
fn read_then_write(cluster: &Cluster, key: &str, done: impl Fn() -> bool) -> (u64, u64) {
    let mut nodes = [1, 2, 3].map(|node| connect(cluster.client(node)));
    let is_refusal =
        |reply: &Reply| matches!(reply, Reply::Error(text) if !text.starts_with("UNCERTAIN"));
    let (mut refused, mut overtaken) = (0, 0);
    for value in (0u64..).take_while(|_| !done()).map(|n| n.to_string()) {
        let node = &mut nodes[refused as usize % 3];
        node.send(&[command(&["GET", key]), command(&["SET", key, &value])].concat()).unwrap();
        let (read, write) = (node.receive().unwrap(), node.receive().unwrap());
        assert_ne!(read, Reply::Text(value), "the read saw the write after it");
        refused += u64::from(is_refusal(&read));
        overtaken += u64::from(is_refusal(&read) && write != read);
    }
    (refused, overtaken)
}

#[test]
fn a_write_does_not_overtake_a_redirected_read() {
    let cluster = &Cluster::prepare_small("pipeline-order").with_groups(1).started();
    let running = Arc::new(());
    let (refused, overtaken) = thread::scope(|scope| {
        let spawn = |n| {
            let running = Arc::downgrade(&running);
            let done = move || running.strong_count() == 0;
            scope.spawn(move || read_then_write(cluster, &format!("key{n}"), done))
        };
        let clients: Vec<_> = (0..8).map(spawn).collect();
        (0..60).for_each(|round| transfer(cluster, 1, round % 3 + 1));
        // A panic above drops it too, so the clients always stop.
        drop(running);
        let counts = clients.into_iter().map(|client| client.join().unwrap());
        counts.fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1))
    });
    assert!(refused > 0, "no read was redirected");
    assert_eq!(overtaken, 0, "of {refused} refused reads");
}
