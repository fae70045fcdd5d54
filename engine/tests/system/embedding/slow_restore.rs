//! The bytes of a restore count as the progress of a move.

use std::collections::BTreeSet;
use std::thread;

use engine::{ApplyBatch, RestoreError, StateMachine, TransferPhase};

use super::*;
use crate::support::Count;

const MOVED: GroupId = GroupId(7);
const ADMIN_TIMEOUT: Duration = Duration::from_secs(3);
/// A restore takes three times the timeout.
const CHUNKS: usize = 180;
const CHUNK_MILLIS: u64 = 50;

/// A [`Count`] whose snapshot repeats its only chunk, and is slow to restore.
#[derive(Default)]
struct SlowCount {
    count: Count,
    chunks_left: usize,
}

impl StateMachine for SlowCount {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        self.count.apply(batch);
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        self.count.read(query, reply);
    }

    fn digest(&self) -> u64 {
        self.count.digest()
    }

    /// The test writes nothing during a snapshot, so the count needs no copy.
    fn begin_snapshot(&mut self) -> bool {
        self.chunks_left = CHUNKS;
        true
    }

    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        self.count.read(&[], chunk);
        self.chunks_left -= 1;
        self.chunks_left > 0
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        thread::sleep(Duration::from_millis(CHUNK_MILLIS));
        self.count.restore_chunk(chunk)
    }
}

/// Creates the group on node 1, and compacts its log with a second snapshot.
fn create_compacted_group(client: &Client) {
    client.cluster_admin(TIMEOUT).create_group(MOVED.number(), &[NodeId(1)]).unwrap();
    for _ in 0..2 {
        wait_for("the write", || client.write(MOVED, "").wait());
        let commit = client.admin_step(MOVED, AdminStep::status()).wait().unwrap().commit;
        let newest = || client.admin_step(MOVED, AdminStep::snapshot(commit)).wait().unwrap();
        wait_for("the snapshot", || newest() >= commit);
    }
}

fn assert_one_call_moves_the_group(cluster: &Cluster) {
    let [source, target] = [1, 2].map(|node| cluster.client(node));
    create_compacted_group(&source);
    let state = source.read(MOVED, "").wait().unwrap();
    let admin = source.cluster_admin(ADMIN_TIMEOUT);
    let call =
        thread::spawn(move || admin.change_replicas(MOVED, Some(NodeId(2)), Some(NodeId(1))));

    let mut listed_bytes = BTreeSet::new();
    wait_for("the call returns", || {
        let transfers = target.view().transfers().into_iter();
        for restore in transfers.filter(|it| it.phase == TransferPhase::Restoring) {
            assert_eq!((restore.group, restore.peer), (MOVED, None));
            assert!(restore.bytes <= restore.total_bytes.unwrap(), "{restore:?}");
            listed_bytes.insert(restore.bytes);
        }
        call.is_finished()
    });
    call.join().unwrap().unwrap();
    assert!(listed_bytes.len() > 2, "the restore showed no progress: {listed_bytes:?}");
    assert_eq!(wait_for("the state", || target.read_stale(MOVED, "").wait()), state);
    wait_for("no transfer is listed", || {
        let listed = [source.view().transfers(), target.view().transfers()].concat();
        if listed.is_empty() { Ok(()) } else { Err(listed) }
    });
}

#[test]
fn a_move_outlasts_its_timeout_while_a_restore_in_memory_advances() {
    let cluster = Cluster::with_size(2, 1, |config| {
        Engine::builder(config).state_machine(|_| Box::<SlowCount>::default())
    });
    assert_one_call_moves_the_group(&cluster);
}

#[test]
fn a_move_outlasts_its_timeout_while_a_restore_on_disk_advances() {
    let (cluster, databases) = database::start(2);
    databases[1].set_snapshot_chunks(CHUNKS);
    databases[2].delay("restore", CHUNK_MILLIS);
    assert_one_call_moves_the_group(&cluster);
}
