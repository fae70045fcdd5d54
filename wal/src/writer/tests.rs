//! How appends become batches.

use raft_core::{Entry, EntryKind, GroupId, Index, LogId, Term};

use super::Setup;
use crate::error::OpenError;
use crate::log::Log;
use crate::op::{Completion, SegmentId, SyncMethod, WriteOp};
use crate::recover::{Medium, recover};

/// An empty directory.
struct EmptyDir;

impl Medium for EmptyDir {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, OpenError> {
        Ok(Vec::new())
    }

    fn read(&mut self, _: SegmentId, _: u64, _: &mut [u8]) -> Result<(), OpenError> {
        Ok(())
    }
}

fn log() -> Log {
    let setup = Setup {
        store: 0,
        core: 0,
        epoch: 1,
        segment_bytes: 64 << 20,
        space_bytes_max: u64::MAX,
        batch_bytes_max: 960 << 10,
        depth: 2,
        sync: SyncMethod::Dsync,
        tail_cache_bytes_max: 32 << 20,
    };
    let mut log = Log::new(setup, recover(&mut EmptyDir, 0, 0).unwrap());
    log.offer(SegmentId(1), 1, 0);
    log
}

/// Appends `kib` KiB in one burst, completes the resulting writes and returns their lengths.
fn round(log: &mut Log, next: &mut u64, kib: u64) -> Vec<u32> {
    for _ in 0..kib {
        let id = LogId::new(Term(1), Index(*next));
        let entry = Entry { id, kind: EntryKind::Normal, data: vec![7; 984].into() };
        log.append(GroupId(1), None, &[entry]).unwrap();
        *next += 1;
    }
    let ops: Vec<WriteOp> = std::iter::from_fn(|| log.next_op()).collect();
    for op in &ops {
        log.complete(Completion { id: op.id, result: op.len as i32 });
    }
    ops.iter().map(|op| op.len).collect()
}

#[test]
fn a_burst_is_written_in_two_halves() {
    let (mut log, mut next) = (log(), 1);
    assert_eq!(round(&mut log, &mut next, 1), [4096, 4096], "the segment begins");
    for kib in [1000, 400, 1500] {
        (0..8).for_each(|_| drop(round(&mut log, &mut next, kib)));
        let lens = round(&mut log, &mut next, kib);
        assert!(lens.len() == 2 && lens[0].abs_diff(lens[1]) <= 32 << 10, "{kib} KiB: {lens:?}");
    }
    // A small burst is not split.
    (0..8).for_each(|_| drop(round(&mut log, &mut next, 100)));
    assert_eq!(round(&mut log, &mut next, 100).len(), 1);
}
