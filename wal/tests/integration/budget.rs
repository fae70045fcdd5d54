//! Compaction above the space budget, and requests that groups purge their logs.

use raft_core::{Entry, GroupId, Index};
use wal::WalConfig;

use crate::common;
use crate::common::{Driver, check, config, entry, temp_dir};

/// Writes data of which half stays live: group 1 keeps everything, group 2 nothing.
fn write_half_live(log: &mut Driver, rounds: u64) {
    for index in 1..=rounds {
        log.wal_mut().append(GroupId(1), None, &[entry(1, 1, index, 1900)]).unwrap();
        log.wal_mut().append(GroupId(2), None, &[entry(2, 1, index, 1900)]).unwrap();
        log.purge_durably(GroupId(2), Index(index));
    }
    log.run_until_idle().unwrap();
}

#[test]
fn above_the_budget_half_dead_segments_are_compacted() {
    const ROUNDS: u64 = 900;
    let live = ROUNDS * 1940;
    let mut sizes = Vec::new();
    for budget in [u64::MAX, live + 6 * (256 << 10)] {
        let dir = temp_dir();
        let settings = WalConfig { space_bytes_max: budget, ..config(dir.path()) };
        let (mut log, _) = Driver::open(settings).unwrap();
        write_half_live(&mut log, ROUNDS);
        let stats = log.wal().stats();
        assert_eq!(stats.relocated > 0, budget < u64::MAX, "{stats:?}");
        sizes.push(log.wal().space().bytes);
        check(&log.wal().reader(), 1, &[1; ROUNDS as usize], 1900);
        drop(log);
        let (log, _) = common::open(dir.path());
        check(&log.wal().reader(), 1, &[1; ROUNDS as usize], 1900);
    }
    println!("{live} bytes live; WAL size without and with a budget: {sizes:?}");
    assert!(sizes[1] < live * 5 / 4 + 6 * (256 << 10) && sizes[1] < sizes[0] * 3 / 4, "{sizes:?}");
}

/// The worst case for a segmented log: a single live entry pins each segment.
#[test]
fn one_live_entry_per_segment_pins_no_segments() {
    const IDLE: u64 = 100;
    let dir = temp_dir();
    let settings = config(dir.path());
    let segment = settings.segment_bytes;
    let (mut log, _) = Driver::open(settings).unwrap();
    let (mut index, mut peak) = (0, 0);
    for idle in 1..=IDLE {
        log.wal_mut().append(GroupId(10 + idle), None, &[entry(10 + idle, 1, 1, 2000)]).unwrap();
        let end = index + segment / 9000;
        while index < end {
            index += 1;
            log.wal_mut().append(GroupId(2), None, &[entry(2, 1, index, 9000)]).unwrap();
            log.purge_durably(GroupId(2), Index(index));
        }
        peak = peak.max(log.wal().space().bytes - log.wal().stats().spares * segment);
    }
    let live = log.wal().stats().live_bytes;
    println!("{live} bytes live, {IDLE} segments written; peak size without spares: {peak}");
    assert!(peak <= live * 7 / 5 + 4 * segment, "{:?}", log.wal().stats());
    for idle in 1..=IDLE {
        check(&log.wal().reader(), 10 + idle, &[1], 2000);
    }
}

#[test]
fn a_large_group_is_asked_to_purge_before_it_is_copied() {
    let dir = temp_dir();
    let settings = WalConfig { segment_bytes: 1 << 20, ..config(dir.path()) };
    let (mut log, _) = Driver::open(settings).unwrap();
    let small: Vec<Entry> = (1..=1200).map(|index| entry(5, 1, index, 64)).collect();
    log.append_durably(GroupId(5), None, &small);
    let (mut index, mut reported) = (0, 0);
    while log.wal().stats().relocated < 1200 {
        index += 1;
        assert!(index < 5000, "{:?}", log.wal().stats());
        log.wal_mut().append(GroupId(2), None, &[entry(2, 1, index, 9000)]).unwrap();
        log.purge_durably(GroupId(2), Index(index));
        while let Some(group) = log.wal_mut().take_should_compact() {
            assert_eq!(group, GroupId(5));
            assert_eq!(log.wal().stats().relocated, 0, "the request must precede the copy");
            reported += 1;
        }
    }
    assert_eq!(reported, 1);
    check(&log.wal().reader(), 5, &[1; 1200], 64);
}
