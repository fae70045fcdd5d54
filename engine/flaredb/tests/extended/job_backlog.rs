//! Many blocked workers get a burst of jobs, and queue for the locks for longer than any timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use test_support::resp::{Connection, Reply};
use test_support::settings::scaled;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::cluster::Cluster;
use crate::support::node::info_number;

const LISTS: usize = 20;
/// The clients that pop without blocking. They all queue for the locks at once.
const POPPERS: u32 = 150;
/// The least time for that many pops. A deferred reply waits 16 seconds without progress.
const DRAIN: Duration = Duration::from_secs(19);
/// Shorter than an election timeout.
const PAUSE_MAX: Duration = Duration::from_millis(250);

fn start(name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_standalone();
    (cluster.layout.groups, cluster.layout.snapshot_log_bytes) = (3, 64 << 20);
    cluster.started()
}

/// Blocks the workers on `lists`, pushes a job for each client to the last list, and lets the
/// other clients pop. Calls `pace` with the number of replies, and the time since the push.
fn run_burst(ports: &[SocketAddr], lists: &[String], mut pace: impl FnMut(u32, Duration)) {
    // The last worker waits for all the others.
    let (workers, timeout) = (scaled(50u32), TIMEOUT * scaled(1u32));
    let (clients, names) = (workers + POPPERS, lists.join(" "));
    let connect = |port: &SocketAddr| {
        let mut connection = Connection::open(*port, timeout).unwrap();
        connection.call(&["PING"]).unwrap();
        connection
    };
    let mut producer = connect(&ports[0]);
    let mut idle = Vec::from_iter(ports.iter().cycle().take(clients as usize).map(connect));
    let (sender, replies) = mpsc::channel();
    let mut send = |count, line: String| {
        for mut client in idle.drain(..count as usize) {
            client.send(line.as_bytes()).unwrap();
            let (sender, thread) = (sender.clone(), thread::Builder::new().stack_size(64 << 10));
            thread.spawn(move || sender.send(client.receive())).unwrap();
        }
    };
    send(workers, format!("BRPOP {names} 0\r\n"));
    wait_for("all workers are blocked", || {
        let blocked = ports.iter().map(|port| info_number(*port, "blocked_clients"));
        blocked.sum::<u64>() == u64::from(workers)
    });
    let jobs = BTreeSet::from_iter((0..clients).map(|job| job.to_string()));
    let list = &lists[LISTS - 1][..];
    let push = Vec::from_iter(["LPUSH", list].into_iter().chain(jobs.iter().map(String::as_str)));
    assert_eq!(producer.call(&push).unwrap(), Reply::Integer(clients.into()));
    send(POPPERS, format!("LMPOP {LISTS} {names} RIGHT\r\n"));

    let (pushed, mut received, mut errors) = (Instant::now(), BTreeSet::new(), BTreeMap::new());
    for count in 1..=clients {
        match replies.recv_timeout(timeout).unwrap().unwrap() {
            // The first characters have the code, and the term of an uncertain write.
            Reply::Error(error) => *errors.entry(format!("{error:.12}")).or_insert(0) += 1,
            reply => {
                let job = match &reply.list()[1] {
                    Reply::List(popped) => &popped[0],
                    job => job,
                };
                assert!(received.insert(job.text().to_owned()), "{job:?} came twice");
            }
        }
        pace(count, pushed.elapsed());
    }
    let (served, left) = (received.len(), producer.call(&["LLEN", list]).unwrap());
    println!("{served} jobs in {:?}; errors: {errors:?}; left: {left:?}", pushed.elapsed());
    // A pop that is refused leaves its job in the list.
    let refused = errors.iter().filter(|(error, _)| !error.starts_with("UNCERTAIN"));
    let refused: i64 = refused.map(|(_, count)| count).sum();
    assert!(received.is_subset(&jobs) && refused <= POPPERS.into(), "errors: {errors:?}");
    assert_eq!(served as i64 + refused, i64::from(clients), "errors: {errors:?}");
    assert_eq!(left, Reply::Integer(refused));
    producer.call(&["DEL", list]).unwrap();
}

#[test]
fn every_job_reaches_one_worker_on_lists_in_several_groups() {
    let mut cluster = start("backlog-groups");
    let lists = Vec::from_iter((0..LISTS).map(|list| format!("list{list}")));
    // Pauses of a participant make the queue slow on a machine of any speed.
    let coordinator = cluster.owner(&lists[0]).1;
    let (other, slow) = (coordinator % 3 + 1, (coordinator + 1) % 3 + 1);
    let ports = [coordinator, other].map(|node| cluster.standalone_addr(node));
    run_burst(&ports, &lists, |count, elapsed| {
        if let Some(ahead) = (DRAIN * count.min(POPPERS) / POPPERS).checked_sub(elapsed) {
            cluster.process(slow).pause();
            thread::sleep(ahead.min(PAUSE_MAX));
            cluster.process(slow).resume();
        }
    });
}

#[test]
fn every_job_reaches_one_worker_on_lists_with_one_tag() {
    let cluster = start("backlog-tag");
    let lists = Vec::from_iter((0..LISTS).map(|list| format!("{{jobs}}{list}")));
    run_burst(&[cluster.client(cluster.owner(&lists[0]).1)], &lists, |_, _| {});
    run_burst(&cluster.layout.standalone, &lists, |_, _| {});
}
