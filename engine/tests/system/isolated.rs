//! WAL corruption stops only the group that lost an acknowledged entry.

use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;

use engine::{Engine, EngineConfig, GroupId, OnCorruption, RequestError, StartError};
use test_support::temp_dir;
use test_support::wait::wait_for;
use wal::inspect::{Files, Item, walk};

use crate::cluster::start_counting;
use crate::support::single;

fn start(data: &Path, on_wal_corruption: OnCorruption) -> Result<Engine, StartError> {
    start_counting(EngineConfig { on_wal_corruption, ..single(data, 3) })
}

/// Retries a write until the group has a leader.
fn write(engine: &Engine, group: u64) -> Result<Vec<u8>, RequestError> {
    wait_for("a leader", || match engine.client().write(GroupId(group), vec![7; 600]).wait() {
        Err(RequestError::NoLeader) => None,
        outcome => Some(outcome.map(|reply| reply.to_vec())),
    })
}

/// Corrupts the payload of a group's last command.
fn corrupt(wal: &Path, group: u64) {
    let mut found = None;
    walk(&mut Files::open(wal).unwrap(), &mut |item| {
        if let Item::Batch(batch) = item {
            let long = |record: &wal::inspect::Record<'_>| {
                record.header.group == group && record.header.is_entry() && record.data.len() > 500
            };
            let last = batch.records().filter(long).last();
            found = last.map(|record| (batch.segment, record.offset)).or(found);
        }
        ControlFlow::Continue(())
    })
    .unwrap();
    let (segment, offset) = found.unwrap();
    let path = wal.join(segment.to_string());
    let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(b"damage", offset + 200).unwrap();
    file.sync_all().unwrap();
}

#[test]
fn a_group_that_lost_an_entry_neither_votes_nor_answers_and_the_others_serve() {
    let dir = temp_dir();
    let engine = start(dir.path(), OnCorruption::Fail).unwrap();
    for count in 1..=5_u64 {
        for group in 1..=3 {
            assert_eq!(write(&engine, group), Ok(count.to_be_bytes().to_vec()));
        }
    }
    engine.shutdown();
    corrupt(&dir.path().join("core-000/wal"), 2);
    let refused = start(dir.path(), OnCorruption::Fail).unwrap_err();
    assert!(matches!(refused, StartError::Wal { .. }), "{refused}");
    assert!(refused.to_string().contains("group 2"), "{refused}");
    for count in 6..=8_u64 {
        let engine = start(dir.path(), OnCorruption::Isolate).unwrap();
        for group in [1, 3] {
            assert_eq!(write(&engine, group), Ok(count.to_be_bytes().to_vec()));
        }
        assert_eq!(write(&engine, 2), Err(RequestError::Stopped));
        let view = engine.view();
        assert_eq!(view.leader(GroupId(2)), None, "it would win an election with its own vote");
        assert_eq!(view.shards()[0].groups_faulted.read(), 1);
        engine.shutdown();
    }
}
