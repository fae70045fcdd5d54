//! Consistent cuts of four engines in this process. Node 4 has no replica and coordinates.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use engine::{AdminOp, Client, Cut, CutError, CutReader, GroupId, NodeId, StateMachine};
use test_support::wait::{TIMEOUT, wait_for};

use super::bank::{Account, POSITION, STATEMENT, Statement, transfer};
use super::embedded::Cluster;
use super::{outcome, reply};
use crate::support::metric;

const THREE: &[&[u64]] = &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];

/// The accounts at a cut.
fn read(cut: &Cut, client: &Client) -> Result<Vec<Statement>, CutError> {
    let mut client = client.clone();
    let mut reader = CutReader::new(cut, &mut client);
    let statements = cut.groups().iter().map(|at| {
        let mut statement = Vec::new();
        reader.read(at, || Account::new(NodeId(0), at.group))?.read(&[STATEMENT], &mut statement);
        Ok(Statement::parse(&statement))
    });
    statements.collect()
}

fn snapshots_taken(cluster: &Cluster, nodes: &[u64]) -> u64 {
    nodes.iter().map(|node| metric(cluster.engine(*node), "snapshots_taken")).sum()
}

#[test]
fn cuts_respect_real_time_and_mail_while_leaders_change() {
    let cluster = Cluster::start(THREE, |config| config.snapshot_log_bytes = 16 << 10);
    let (done, acknowledged) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        // Transfer n goes to group n % 3 + 1, after the one before it is acknowledged.
        let writer = scope.spawn(|| {
            for id in (0..).take_while(|_| !done.load(Ordering::SeqCst)) {
                reply(
                    cluster.client.write(GroupId(id % 3 + 1), transfer(id, (id + 1) % 3 + 1, 500)),
                );
                acknowledged.store(id + 1, Ordering::SeqCst);
            }
        });
        let checker = scope.spawn(|| {
            for round in 0..12 {
                let target = acknowledged.load(Ordering::SeqCst) + 10;
                wait_for("writes", || acknowledged.load(Ordering::SeqCst) >= target);
                for engine in (1..=3).map(|node| cluster.engine(node)) {
                    drop(
                        engine.client().admin(GroupId(1), AdminOp::Transfer(NodeId(round % 3 + 1))),
                    );
                }
                let before = acknowledged.load(Ordering::SeqCst);
                let cut = Cut::take(&mut cluster.client.clone(), TIMEOUT).unwrap();
                let accounts = read(&cut, &cluster.client).unwrap();
                let mut debits = Vec::from_iter(accounts.iter().flat_map(Statement::debits));
                debits.sort_unstable();
                assert!(debits.len() as u64 >= before, "an acknowledged write is missing");
                assert!(debits.iter().copied().eq(0..debits.len() as u64), "not a prefix");
                let mut credits = accounts.iter().flat_map(Statement::credits);
                assert!(credits.all(|id| id < debits.len() as u64), "received, but not sent");
            }
        });
        let checked = checker.join();
        done.store(true, Ordering::SeqCst);
        writer.join().unwrap();
        checked.unwrap();
    });
}

#[test]
fn a_cut_stays_readable_after_later_writes_and_the_loss_of_a_node() {
    let mut cluster = Cluster::start(THREE, |config| config.snapshot_log_bytes = 4 << 10);
    let write = |client: &Client, ids: std::ops::Range<u64>| {
        ids.for_each(|id| drop(reply(client.write(GroupId(1), transfer(id, 2, 1000)))));
    };
    write(&cluster.client, 0..20);
    wait_for("a snapshot", || snapshots_taken(&cluster, &[1, 2, 3]) > 0);
    let cut = Cut::take(&mut cluster.client.clone(), TIMEOUT).unwrap();
    // Ten times the usual amount of log between two snapshots.
    write(&cluster.client, 20..60);
    let leader = cut.groups()[0].replicas[0];
    cluster.engines.stop(leader);
    let others = [leader.0 % 3 + 1, (leader.0 + 1) % 3 + 1];
    let before = snapshots_taken(&cluster, &others);
    let accounts = read(&cut, &cluster.client).unwrap();
    assert_eq!(accounts[0].debits(), Vec::from_iter(0..20));
    wait_for("the delayed snapshots", || snapshots_taken(&cluster, &others) > before);
}

#[test]
fn a_cut_that_is_never_read_does_not_let_the_log_grow_without_limit() {
    let cluster = Cluster::start(&[&[1]], |config| config.snapshot_log_bytes = 4 << 10);
    let cut = Cut::take(&mut cluster.client.clone(), TIMEOUT).unwrap();
    let mut ids = 0..;
    wait_for("snapshots", || {
        reply(cluster.client.write(GroupId(1), [vec![POSITION], vec![0; 8 << 10]].concat()));
        assert!(ids.next() < Some(1000), "the pin keeps 8 MiB of log");
        snapshots_taken(&cluster, &[1]) >= 3
    });
    assert_eq!(read(&cut, &cluster.client).err(), Some(CutError::Unavailable(GroupId(1))));
}

#[test]
fn a_group_without_a_quorum_or_a_destroyed_one_is_named() {
    let mut cluster = Cluster::start(&[&[1], &[2, 3]], |_| {});
    reply(cluster.client.write(GroupId(1), transfer(0, 1, 8)));
    let cut = Cut::take(&mut cluster.client.clone(), TIMEOUT).unwrap();
    let destroy = AdminOp::Drop { epoch: engine::Index(0), gone: true };
    reply(cluster.engine(1).client().admin(GroupId(1), destroy));
    assert_eq!(read(&cut, &cluster.client).err(), Some(CutError::Unavailable(GroupId(1))));

    cluster.engines.stop(NodeId(3));
    wait_for("the error", || {
        Cut::take(&mut cluster.client.clone(), Duration::ZERO)
            == Err(CutError::NoLeader(GroupId(2)))
    });
    let partial = Cut::take_available(&mut cluster.client.clone(), TIMEOUT).unwrap();
    assert_eq!(partial.groups(), []);
    let (address, request) = Cut::request(0);
    for length in 0..request.len() {
        assert!(outcome(cluster.client.read(address, request.slice(..length))).is_err());
    }
}
