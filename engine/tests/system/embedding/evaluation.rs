//! A state machine on disk whose leader computes the entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use engine::{
    ApplyBatch, DiskStateMachine, Evaluator, Index, MachineResult, RequestError, SnapshotChunks,
};

use super::*;

const ADD: &str = "add";
const FAIL: &str = "fail";
/// Blocks its evaluator until the count of evaluations is reset.
const BLOCK: &str = "block";

/// A counter whose entries have its new value.
struct Counter {
    evaluations: Arc<AtomicU64>,
    value: u64,
    applied: Index,
}

fn value_of(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.try_into().unwrap())
}

impl DiskStateMachine for Counter {
    fn applied_index(&self) -> Index {
        self.applied
    }

    fn is_evaluated(write: &[u8]) -> bool {
        write.len() != size_of::<u64>()
    }

    fn evaluator(&mut self, _: bool) -> MachineResult<Option<Evaluator>> {
        let (pinned, evaluations) = (self.value, Arc::clone(&self.evaluations));
        Ok(Some(Box::new(move |evaluation| {
            let mut value = evaluation.in_flight().last().map_or(pinned, |it| value_of(&it.data));
            while let Some(write) = evaluation.next_write() {
                assert_ne!(write, FAIL, "a planted fault");
                evaluations.fetch_add(1, SeqCst);
                while write == BLOCK && evaluations.load(SeqCst) > 0 {
                    std::thread::sleep(Duration::from_millis(5));
                }
                value += 1;
                evaluation.propose(value.to_le_bytes().to_vec().into());
            }
            Ok(())
        })))
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        while let Some((id, entry, reply)) = batch.next_entry() {
            (self.applied, self.value) = (id.index, value_of(entry));
            reply.extend_from_slice(entry);
        }
        Ok(())
    }

    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        reply.extend(self.value.to_le_bytes());
        Ok(())
    }

    fn sync(&mut self) -> MachineResult {
        Ok(())
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        Err("no snapshots".into())
    }

    fn restore(&mut self, _: &[u8]) -> MachineResult {
        Err("no snapshots".into())
    }
}

fn with_counters(builder: EngineBuilder, evaluations: &Arc<AtomicU64>) -> EngineBuilder {
    let evaluations = Arc::clone(evaluations);
    builder.disk_state_machine(move |_: GroupId, _: &Path| -> MachineResult<Counter> {
        Ok(Counter { evaluations: Arc::clone(&evaluations), value: 0, applied: Index(0) })
    })
}

#[test]
fn an_evaluator_that_blocks_fails_its_writes_and_takes_one_thread() {
    let evaluations = Arc::<AtomicU64>::default();
    let shared = Arc::clone(&evaluations);
    let cluster = Cluster::with_size(1, 4, move |config| {
        let tick = Duration::from_millis(2);
        let config = EngineConfig { tick, election_timeout_ticks: 40, ..config };
        with_counters(Engine::builder(config), &shared)
    });
    let client = cluster.engine(1).client();
    for write in [BLOCK, BLOCK, ADD] {
        let result = client.write(GROUP, write).wait();
        assert!(matches!(result, Err(RequestError::Busy { .. })), "{result:?}");
    }
    assert_eq!(value_of(&client.read(GROUP, "").wait().unwrap()), 0);
    assert_eq!(value_of(&client.write(NEIGHBOUR, ADD).wait().unwrap()), 1);
    assert_eq!(evaluations.swap(0, SeqCst), 2);
    assert_eq!(value_of(&wait_for("a write", || client.write(GROUP, ADD).wait())), 1);
}

#[test]
fn pipelined_writes_keep_their_order_and_only_the_leader_evaluates_them() {
    let evaluations = Arc::<AtomicU64>::default();
    let shared = Arc::clone(&evaluations);
    let cluster = Cluster::new(move |_, builder| with_counters(builder, &shared));
    for (node, start) in [(1, 1000_u64), (2, 2000), (3, 3000)] {
        let client = cluster.client(node);
        let add = || Vec::from_iter((0..100).map(|_| client.write(GROUP, ADD)));
        let set = client.write(GROUP, start.to_le_bytes().to_vec());
        let (first, failed, second) = (add(), client.write(GROUP, FAIL), add());
        let read = client.read(GROUP, "");

        set.wait().unwrap();
        let values = first.into_iter().chain(second).map(|it| value_of(&it.wait().unwrap()));
        assert_eq!(Vec::from_iter(values), Vec::from_iter(start + 1..=start + 200));
        let error = failed.wait().unwrap_err();
        assert!(matches!(error, RequestError::Refused(_)), "{error}");
        assert_eq!(value_of(&read.wait().unwrap()), start + 200);
    }
    assert!(evaluations.load(SeqCst) < 2 * 600);
}
