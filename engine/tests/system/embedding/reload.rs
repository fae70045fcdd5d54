//! Replicas that start again after a panic has damaged their state in memory.

use bytes::Bytes;
use engine::{
    Admission, ApplyBatch, EvaluationBatch, Index, LogId, Op, RequestError, RestoreError,
    StateMachine,
};

use super::faults::{FAILED, fault, on_leader};
use super::*;
use crate::support::metric;

/// Counts empty commands. A command that names a method makes that damage the count and panic.
struct Damageable(u8);

impl Damageable {
    fn fail(&mut self) {
        self.0 += 100;
        panic!("the count is wrong");
    }
}

impl StateMachine for Damageable {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, reply)) = batch.next_entry() {
            self.0 += u8::from(command.is_empty());
            reply.push(self.0);
        }
    }

    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.push(self.0);
    }

    fn digest(&self) -> u64 {
        self.0.into()
    }

    fn admit(&self, op: &Op, _: u64) -> Admission {
        let admission = Admission::default();
        if *op == Op::Write("evaluate".into()) { admission.evaluate() } else { admission }
    }

    fn evaluate(&mut self, _: &mut EvaluationBatch<'_>) {
        self.fail();
    }

    fn proposed(&mut self, _: LogId, command: &Bytes) {
        if command == "proposed" {
            self.fail();
        }
    }

    fn begin_snapshot(&mut self) -> bool {
        true
    }

    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.push(self.0);
        false
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.0 = chunk[0];
        Ok(())
    }
}

fn start(nodes: u64) -> Cluster {
    Cluster::with_size(nodes, 1, |config| {
        Engine::builder(config).state_machine(|_| Box::new(Damageable(0))).balance_leaders(false)
    })
}

fn take_snapshot(cluster: &Cluster, node: u64) {
    let request = || cluster.client(node).admin_step(GROUP, AdminStep::snapshot(Index(1))).wait();
    wait_for("the snapshot", || request().unwrap() > Index(0));
}

/// Raises the count to `count` on the leader `node`, makes `method` panic there, and waits until
/// the replica has that count again. Returns the error of the write that panicked.
fn count_and_panic(cluster: &Cluster, node: u64, count: u8, method: &'static str) -> RequestError {
    let local = cluster.engine(node).client();
    let write = |data: &'static str| on_leader(cluster, node, GROUP, |it| local.write(it, data));
    assert_eq!(write("").unwrap()[..], [count]);
    let error = write(method).unwrap_err();
    wait_for("the reload", || local.read_stale(GROUP, "").wait().is_ok_and(|it| it[0] == count));
    assert_eq!((fault(cluster, node), metric(cluster.engine(node), "groups_faulted")), (None, 0));
    error
}

#[test]
fn leaders_that_panic_in_evaluate_are_reloaded() {
    let cluster = start(3);
    // Node 1 has only its log, node 2 has a snapshot too, and node 3 has lost its snapshot.
    assert_eq!(count_and_panic(&cluster, 1, 1, "evaluate"), FAILED);
    (1..=3).for_each(|node| take_snapshot(&cluster, node));
    assert_eq!(count_and_panic(&cluster, 2, 2, "evaluate"), FAILED);
    for file in cluster.data(3).join("core-000/snapshots").read_dir().unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    assert_eq!(count_and_panic(&cluster, 3, 3, "evaluate"), FAILED);
    let received = [1, 2, 3].map(|node| metric(cluster.engine(node), "snapshots_installed"));
    assert_eq!(received, [0, 0, 1]);
    cluster.wait_until_healthy();
}

#[test]
fn a_sole_replica_is_reloaded_repeatedly_and_survives_a_restart() {
    let mut cluster = start(1);
    assert!(matches!(count_and_panic(&cluster, 1, 1, "proposed"), RequestError::Uncertain { .. }));
    take_snapshot(&cluster, 1);
    assert_eq!(count_and_panic(&cluster, 1, 2, "evaluate"), FAILED);
    assert_eq!(metric(cluster.engine(1), "groups"), 1);
    cluster.nodes.kill(NodeId(1));
    cluster.start(1);
    assert_eq!(wait_for("the read", || cluster.client(1).read(GROUP, "").wait())[..], [2]);
}
