//! Which threads run a service, and what a slow one holds up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use engine::{AdminStep, GroupId, NodeId};
use ranges::{Config, Error, Failure, Rows, Service, TestCluster};
use serde::{Deserialize, Serialize};
use test_support::temp_dir;
use test_support::wait::wait_for;

/// Counts the commands that are sleeping. A query replies with its row, and whether it has run on a
/// shard's thread.
#[derive(Default)]
struct Probe(Arc<AtomicU64>);

#[derive(Serialize, Deserialize)]
enum Command {
    Store(u64),
    Sleep(Duration),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Query {
    Quick,
    Other,
    /// These claim to be quick.
    Scan,
    Panic,
}

impl Service for Probe {
    type Command = Command;
    type Query = Query;
    type Reply = (u64, bool);
    type Error = ();

    fn apply(&self, _: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<(u64, bool), ()> {
        match command {
            Command::Store(number) => rows.store("", &number),
            Command::Sleep(duration) => {
                self.0.fetch_add(1, SeqCst);
                thread::sleep(duration);
                self.0.fetch_sub(1, SeqCst);
            }
        }
        Ok((0, is_shard_thread()))
    }

    fn read(&self, _: &[u8], query: Query, rows: &Rows<'_>) -> Result<(u64, bool), ()> {
        let number = match query {
            Query::Quick | Query::Other => rows.load("").ok_or(())?,
            Query::Scan => rows.scan(..).count() as u64,
            Query::Panic => panic!("it was asked to"),
        };
        Ok((number, is_shard_thread()))
    }

    fn is_quick(query: &Query) -> bool {
        !matches!(query, Query::Other)
    }
}

fn is_shard_thread() -> bool {
    !thread::current().name().unwrap().contains("state")
}

#[test]
fn only_quick_queries_of_rows_in_memory_run_on_a_shard() {
    let dir = temp_dir();
    let adjust = |config: &mut Config| (config.cores, config.read_leases) = (2, true);
    let mut cluster = TestCluster::with_config(dir.path(), 1, Probe::default(), adjust).unwrap();
    let client = cluster.client(1);
    assert_eq!(client.write("key", Command::Store(7)).wait(), Ok((0, false)));
    wait_for("a read on the shard", || client.read("key", Query::Quick).wait() == Ok((7, true)));
    assert_eq!(client.read("key", Query::Other).wait(), Ok((7, false)));
    assert_eq!(client.read("key", Query::Scan).wait(), Ok((1, false)));
    let missing = client.read("none", Query::Quick).wait();
    assert_eq!(missing, Err(Error::Rejected { position: 0, error: () }));
    let panicked = client.read("key", Query::Panic).wait();
    assert!(matches!(panicked, Err(Error::Failed(Failure::Panicked(_)))), "{panicked:?}");
    for number in 0..200 {
        client.write("key", Command::Store(number)).wait().unwrap();
        assert_eq!(client.read("key", Query::Quick).wait().unwrap().0, number);
    }

    // These rows keep the block of the last key apart from those that a start reads.
    let keys = (0..2000).map(|number| (format!("many/{number:04}"), Command::Store(number)));
    client.write_many(keys).wait().unwrap();
    cluster.stop(1);
    let adjust = |config: &mut Config| (config.cores, config.scrub_interval_ms) = (2, 0);
    drop(cluster);
    cluster = TestCluster::with_config(dir.path(), 1, Probe::default(), adjust).unwrap();
    let read = || cluster.client(1).read("many/1000", Query::Quick).wait();
    assert_eq!(read(), Ok((1000, false)));
    wait_for("a read from the cache", || read() == Ok((1000, true)));
}

#[test]
fn a_command_that_sleeps_causes_no_election_and_holds_up_no_other_range() {
    let (dir, sleeping) = (temp_dir(), Arc::<AtomicU64>::default());
    let adjust = |config: &mut Config| (config.cores, config.placement.enabled) = (1, false);
    let service = Probe(Arc::clone(&sleeping));
    let cluster = TestCluster::with_config(dir.path(), 3, service, adjust).unwrap();
    cluster.split_at("m").unwrap();
    let client = cluster.client(2);
    client.write_many(["a", "z"].map(|key| (key, Command::Store(0)))).wait().unwrap();
    let term = |group| {
        let status = AdminStep::status().on_leader();
        cluster.engine(1).client().admin_step(GroupId(group), status).wait().unwrap().term
    };
    wait_for("a leader on each node", || {
        let leaders = [1, 2, 3].map(|group| cluster.engine(1).view().leader(GroupId(group)));
        (1..=3).all(|node| leaders.contains(&Some(NodeId(node))))
    });
    let before = [1, 2, 3].map(term);

    let slow = client.write("a", Command::Sleep(Duration::from_secs(4)));
    wait_for("the sleep", || sleeping.load(SeqCst) > 0);
    let mut served = 0;
    while sleeping.load(SeqCst) > 0 {
        served += 1;
        client.write("z", Command::Store(served)).wait().unwrap();
        assert_eq!(client.read("z", Query::Quick).wait().unwrap().0, served);
        thread::sleep(Duration::from_millis(20));
    }
    slow.wait().unwrap();
    assert!(served > 2, "the other range has served {served} writes meanwhile");
    client.write("a", Command::Store(1)).wait().unwrap();
    assert_eq!([1, 2, 3].map(term), before);
}
