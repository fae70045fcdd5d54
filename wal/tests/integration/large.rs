//! Segments that recovery reads in chunks: batches that span chunks or exceed the window,
//! corruption deep inside a segment, and spares of which only the start is read.

use std::ops::RangeInclusive;
use std::path::Path;

use raft_core::{Entry, GroupId, Index};
use wal::{OpenError, WalConfig};

use crate::common::{Driver, config, entry, flip, open_error, patch, segments, temp_dir, used};

const SEGMENT: u64 = 16 << 20;

fn large(dir: &Path) -> WalConfig {
    WalConfig { segment_bytes: SEGMENT, ..config(dir) }
}

/// Returns entries of mixed sizes: mostly tens of KiB or less, some near 1 MiB, and one larger than
/// the recovery window.
fn entry_at(index: u64) -> Entry {
    let len = match index {
        40 => 6_000_000,
        _ if index.is_multiple_of(7) => 900_000 - index as usize * 13,
        _ => 4_000 * (index as usize % 11) + 17,
    };
    let mut entry = entry(1, 1, index, 64);
    entry.data = entry.data.repeat(len / 64 + 1)[..len].to_vec().into();
    entry
}

fn write(dir: &Path, indexes: RangeInclusive<u64>) {
    let (mut log, _) = Driver::open(large(dir)).unwrap();
    for index in indexes {
        log.append_durably(GroupId(1), None, &[entry_at(index)]);
    }
    log.close().unwrap();
}

fn check(log: &Driver, last: u64) {
    let (mut out, to) = (Vec::new(), Index(last + 1));
    log.wal().reader().entries(GroupId(1), Index(1), to, usize::MAX, &mut out).unwrap();
    assert_eq!(out.len() as u64, last);
    assert!(out.iter().zip(1..).all(|(found, index)| *found == entry_at(index)));
}

#[test]
fn every_chunk_of_a_large_segment_is_verified() {
    let dir = temp_dir();
    write(dir.path(), 1..=260);
    let files = used(dir.path());
    assert!(files.len() >= 3, "{files:?}");
    let (log, found) = Driver::open(large(dir.path())).unwrap();
    check(&log, 260);
    assert_eq!((found.torn_tail, found.segments), (None, files.len() as u64));
    drop(log);
    // Within a chunk, on both sides of a chunk boundary, and far past the first chunks.
    for at in [4096 + 300, (1 << 20) - 4000, (1 << 20) + 11, (5 << 20) + 77, (11 << 20) + 3] {
        flip(&files[0], at);
        let error = open_error(large(dir.path()));
        let OpenError::Corrupt(damage) = &error else { panic!("{error}") };
        assert!(damage.offset <= at && at < damage.offset + (8 << 20), "{at}: {damage}");
        flip(&files[0], at);
    }
    check(&Driver::open(large(dir.path())).unwrap().0, 260);
}

#[test]
fn a_segment_that_lost_its_header_is_no_spare() {
    let dir = temp_dir();
    write(dir.path(), 1..=260);
    let files = used(dir.path());
    let last = files.last().unwrap();
    let written = std::fs::read(last).unwrap().iter().rposition(|&byte| byte != 0).unwrap();
    assert!(written > 5 << 20, "{written}");
    // This holds even if more is zeroed than recovery reads of a spare.
    for lost in [4096, 1 << 20, 4 << 20] {
        patch(last, 0, |start| start.fill(0), lost);
        assert!(matches!(open_error(large(dir.path())), OpenError::DamagedHeader { .. }), "{lost}");
    }
}

#[test]
fn spares_are_not_read_to_their_end() {
    let dir = temp_dir();
    write(dir.path(), 1..=3);
    segments(dir.path()).iter().skip(1).for_each(|spare| std::fs::remove_file(spare).unwrap());
    let spare = dir.path().join("0000000000000002.seg");
    std::fs::write(&spare, vec![0; SEGMENT as usize]).unwrap();
    // A WAL cannot have written this, because it writes segments from the start.
    patch(&spare, (9 << 20) + 4096, |block| block.fill(7), 4096);
    write(dir.path(), 4..=40);
    assert!(used(dir.path()).contains(&spare) && std::fs::read(&spare).unwrap()[0] != 0);
    // The WAL continues in that file, and its earlier contents are ignored.
    let (log, _) = Driver::open(large(dir.path())).unwrap();
    check(&log, 40);
}
