//! Inspection of intact, torn, corrupt and running WALs.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use raft_core::{EntryKind, GroupId, Index, LogId};
use wal::inspect::{
    Export, Files, Follow, InspectError, Item, Quarantine, Verdict, kind_name, stat, tail, verify,
    walk,
};
use wal::{OpenError, SegmentId};

use crate::common::{
    BLOCK, Driver, STORE, check, config, entry, fill, flip, hard, open, open_error, patch,
    segments, temp_dir, used, write_batches,
};

/// Returns the contents and modification time of every file in the directory.
fn listing(dir: &Path) -> BTreeMap<String, (Vec<u8>, std::time::SystemTime)> {
    let entry = |entry: std::io::Result<std::fs::DirEntry>| {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        (
            name,
            (std::fs::read(entry.path()).unwrap(), entry.metadata().unwrap().modified().unwrap()),
        )
    };
    std::fs::read_dir(dir).unwrap().map(entry).collect()
}

fn verify_error(dir: &Path) -> OpenError {
    match verify(&mut Files::open(dir).unwrap()).unwrap().verdict {
        Verdict::Damaged(error) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn inspecting_an_intact_wal_changes_nothing() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 7, 1, 1..101, 2000);
    let state = Some(hard(3, 2, 1));
    log.append_durably(GroupId(9), state, &[entry(9, 3, 1, 0)]);
    log.purge_durably(GroupId(7), Index(10));
    log.close().unwrap();
    let before = listing(dir.path());

    let mut files = Files::open(dir.path()).unwrap();
    let report = verify(&mut files).unwrap();
    assert!(matches!(report.verdict, Verdict::Sound), "{report:?}");
    assert_eq!((report.store, report.core, report.groups), (STORE, 3, 2));
    let found = stat(&mut files).unwrap();
    assert_eq!(found.segments.len() as u64, report.segments);
    let batches = found.batches;
    assert_eq!((batches.normal, batches.close, batches.other), (102, 1, 0));
    assert_eq!(batches.normal + batches.beacon + batches.close, report.batches);
    assert_eq!((found.bytes, found.gaps.len()), (report.bytes, 0));
    assert_eq!(found.segments.iter().map(|segment| segment.used).sum::<u64>(), found.bytes);
    let entries = found.kinds[&1];
    assert_eq!((kind_name(1), entries.records, entries.data_bytes), ("ENTRY", 101, 200_000));
    assert_eq!(entries.bytes, 100 * 2040 + 40);
    assert_eq!((found.kinds[&2].records, found.kinds[&2].bytes), (1, 136));
    assert_eq!((kind_name(3), found.kinds[&3].records, found.kinds[&3].bytes), ("PURGE", 1, 40));
    let seven = found.groups[&GroupId(7)];
    assert_eq!((seven.records, seven.last), (101, entry(7, 1, 100, 0).id));
    assert_eq!(found.groups[&GroupId(9)].last, entry(9, 3, 1, 0).id);
    let headers = 64 * report.batches;
    assert_eq!(found.record_bytes, headers + entries.bytes + 136 + 40);
    assert!((found.fill() - found.record_bytes as f64 / found.bytes as f64).abs() < 1e-9);

    let mut seen = Vec::new();
    walk(&mut files, &mut |item| {
        if let Item::Batch(batch) = item {
            assert!(!batch.behind_gap);
            seen.extend(batch.records().map(|record| (record.offset, record.header.index)));
        }
        if seen.len() < 3 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })
    .unwrap();
    assert_eq!(seen, [(BLOCK + 64, 1), (2 * BLOCK + 64, 2), (3 * BLOCK + 64, 3)]);
    assert_eq!(before, listing(dir.path()), "nothing was written");
}

#[test]
fn the_last_batches_are_found_over_many_segments() {
    let dir = temp_dir();
    write_batches(dir.path(), 500);
    let mut files = Files::open(dir.path()).unwrap();
    assert!(stat(&mut files).unwrap().segments.len() > 6);
    for n in [0, 1, 3, 200, 450, 10_000] {
        let (last, gaps) = tail(&mut files, n).unwrap();
        let seqs: Vec<u64> = last.iter().map(|batch| batch.header.batch_seq).collect();
        let end = verify(&mut files).unwrap().batches;
        let first = end.saturating_sub(n as u64);
        assert_eq!(seqs, (first + 1..=end).collect::<Vec<_>>());
        assert!(gaps.is_empty() && last.iter().all(|batch| batch.groups <= 1));
    }
}

#[test]
fn a_checkpoint_id_is_not_counted_as_a_group() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    for first in (1..400).step_by(10) {
        fill(&mut log, 7000, 1, first..first + 10, 2000);
        log.wal_mut().purge(GroupId(7000), Index(first)).unwrap();
    }
    log.close().unwrap();
    let mut files = Files::open(dir.path()).unwrap();
    let found = stat(&mut files).unwrap();
    assert!(found.kinds.keys().any(|kind| kind_name(*kind) == "CKPT_END"));
    assert_eq!(Vec::from_iter(found.groups.into_keys()), [GroupId(7000)]);
    assert!(tail(&mut files, 10_000).unwrap().0.iter().all(|batch| batch.groups <= 1));
}

#[test]
fn new_batches_are_followed_across_segments() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 7, 1, 1..6, 2000);
    let mut files = Files::live(dir.path()).unwrap();
    let (last, _) = tail(&mut files, 1).unwrap();
    let mut follow = Follow::behind(&last[0]);
    let mut seen = last[0].header.batch_seq;
    assert_eq!(follow.next(&mut files).unwrap(), None);
    for round in 0..20 {
        fill(&mut log, 7, 1, 6 + round * 10..16 + round * 10, 2000);
        while let Some(batch) = follow.next(&mut files).unwrap() {
            seen += 1;
            assert_eq!(batch.header.batch_seq, seen);
        }
        assert_eq!(seen, log.wal().durable().0);
    }
    assert!(log.wal().stats().segments > 2);
    drop(log);
    // The cursor also follows a WAL that is reopened after an unclean shutdown.
    let (mut log, _) = open(dir.path());
    fill(&mut log, 7, 1, 206..209, 2000);
    let batches = std::iter::from_fn(|| follow.next(&mut files).unwrap());
    assert_eq!(batches.last().unwrap().header.batch_seq, log.wal().durable().0);
}

#[test]
fn corruption_is_distinguished_from_a_torn_tail() {
    let dir = temp_dir();
    write_batches(dir.path(), 10);
    let file = used(dir.path())[0].clone();
    flip(&file, 5 * BLOCK + 64 + 40 + 1000);
    flip(&file, 8 * BLOCK + 20);
    let report = verify(&mut Files::open(dir.path()).unwrap()).unwrap();
    let Verdict::Damaged(OpenError::Corrupt(damage)) = report.verdict else { panic!("{report:?}") };
    assert_eq!(damage.identity, Some((GroupId(7), Index(5))));
    let [first, second] = report.gaps[..] else { panic!("{:?}", report.gaps) };
    assert_eq!((first.offset, first.bytes, first.batch_seq), (5 * BLOCK, BLOCK, 5));
    assert_eq!(first.identity(), Some((GroupId(7), Index(5))));
    let text = "segment 0000000000000001.seg at offset 20480: expected batch 5, but the record at \
                20544 (group 7 index 5) is corrupt";
    assert_eq!(first.to_string(), text);
    assert_eq!((second.offset, second.bytes, second.batch_seq), (8 * BLOCK, BLOCK, 8));
    assert!(second.to_string().ends_with("but found no valid batch header"), "{second}");
    let (last, gaps) = tail(&mut Files::open(dir.path()).unwrap(), 4).unwrap();
    assert!(last.iter().all(|batch| batch.behind_gap) && gaps == [second]);

    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 7, 1, 1..6, 2000);
    drop(log);
    patch(&used(dir.path())[0], 5 * BLOCK + 512, |bytes| bytes.fill(0), 3584);
    let report = verify(&mut Files::open(dir.path()).unwrap()).unwrap();
    let Verdict::Torn(torn) = report.verdict else { panic!("{report:?}") };
    assert_eq!((torn.segment, torn.offset, torn.batch_seq), (SegmentId(1), 5 * BLOCK, 5));
    let mut files = Files::open(dir.path()).unwrap();
    assert!(Quarantine::plan(&mut files).unwrap().is_none(), "recovery drops a torn tail");
}

#[test]
fn a_log_in_use_is_refused_or_read_as_it_is() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 7, 1, 1..20, 2000);
    let refused = Files::open(dir.path()).unwrap_err();
    assert!(matches!(refused, InspectError::Open(OpenError::Locked { .. })), "{refused}");
    let mut live = Files::live(dir.path()).unwrap();
    assert!(live.is_live());
    assert_eq!(stat(&mut live).unwrap().groups[&GroupId(7)].last.index, Index(19));
    fill(&mut log, 7, 1, 20..100, 2000);
    assert_eq!(stat(&mut live).unwrap().groups[&GroupId(7)].last.index, Index(99));
    let refused = Quarantine::plan(&mut live).err().unwrap();
    assert!(matches!(refused, InspectError::Open(OpenError::Locked { .. })), "{refused}");
    log.close().unwrap();
    let files = Files::open(dir.path()).unwrap();
    let refused = open_error(config(dir.path()));
    assert!(matches!(refused, OpenError::Locked { .. }), "{refused}");
    drop(files);
}

#[test]
fn a_directory_without_a_wal_is_reported() {
    let dir = temp_dir();
    let refused = Files::open(dir.path()).unwrap_err();
    assert!(matches!(refused, InspectError::NoLog { .. }), "{refused}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "a file was created");
    let refused = Files::open(dir.path().join("nowhere")).unwrap_err();
    assert!(matches!(refused, InspectError::Open(OpenError::Io { .. })), "{refused}");
    assert!(!dir.path().join("nowhere").exists());
}

#[test]
fn a_group_is_exported_as_a_node_would_find_it() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 7, 1, 1..150, 2000);
    fill(&mut log, 7, 2, 140..145, 2000);
    log.append_durably(GroupId(7), Some(hard(2, 5, 144)), &[entry(7, 2, 145, 0)]);
    log.close().unwrap();
    let mut files = Files::open(dir.path()).unwrap();
    let mut export = Export::open(&mut files).unwrap();
    assert_eq!(export.groups().collect::<Vec<_>>(), [GroupId(7)]);
    let log = export.log(GroupId(7)).unwrap();
    assert_eq!((log.first(), log.last()), (Index(1), Index(145)));
    assert_eq!(log.hard_state(), hard(2, 5, 144));
    for index in 1..=145 {
        let found = export.entry(GroupId(7), Index(index)).unwrap().unwrap();
        let (term, len) = (if index < 140 { 1 } else { 2 }, if index < 145 { 2000 } else { 0 });
        let expected = entry(7, term, index, len);
        assert_eq!((found.id, &found.data), (expected.id, &expected.data));
        assert_eq!(found.kind, if len == 0 { EntryKind::NoOp } else { EntryKind::Normal });
    }
    assert_eq!(export.entry(GroupId(7), Index(146)).unwrap(), None);
    let refused = export.log(GroupId(8)).err().unwrap();
    assert!(matches!(refused, InspectError::NoGroup { group: GroupId(8) }), "{refused}");
    drop(files);
    flip(&used(dir.path())[1], 5 * BLOCK + 64 + 40 + 1000);
    let mut files = Files::open(dir.path()).unwrap();
    let mut export = Export::open(&mut files).unwrap();
    let mut entries = export.entries(GroupId(7), LogId::default());
    let refused = entries.find_map(Result::err).unwrap();
    assert!(matches!(refused, InspectError::Open(OpenError::Corrupt(_))), "{refused}");
}

/// Quarantines the WAL and returns the last remaining index of group 7. Checks that the removed
/// files are preserved, and that the WAL opens and accepts appends.
fn quarantined(dir: &Path) -> u64 {
    let before = listing(dir);
    let error = verify_error(dir);
    let mut files = Files::open(dir).unwrap();
    let quarantine = Quarantine::plan(&mut files).unwrap().unwrap();
    assert_eq!(quarantine.reason().to_string(), error.to_string());
    let (cut, moved) = (quarantine.cut(), quarantine.moved().collect::<Vec<_>>());
    assert_eq!(before, listing(dir), "a plan changes nothing");
    let last = quarantine.last_batch();
    quarantine.carry_out().unwrap();
    let kept = listing(&dir.join("quarantine"));
    let gone = moved.iter().copied().chain(cut.map(|(segment, _)| segment));
    for segment in gone {
        let name = segment.to_string();
        assert_eq!(kept[&name].0, before[&name].0, "{name} was modified");
    }
    let report = verify(&mut files).unwrap();
    assert!(matches!(report.verdict, Verdict::Sound), "{report:?}");
    assert_eq!(report.batches, last);
    assert!(Quarantine::plan(&mut files).unwrap().is_none());
    drop(files);
    let (mut log, found) = open(dir);
    let index = found.groups.get(&GroupId(7)).map_or(0, |group| group.last.index.0);
    check(&log.wal().reader(), 7, &vec![1; index as usize], 2000);
    fill(&mut log, 7, 1, index + 1..index + 4, 2000);
    log.close().unwrap();
    check(&open(dir).0.wal().reader(), 7, &vec![1; index as usize + 3], 2000);
    index
}

#[test]
fn a_corrupt_batch_and_all_later_ones_are_quarantined() {
    let dir = temp_dir();
    write_batches(dir.path(), 10);
    flip(&used(dir.path())[0], 5 * BLOCK + 64 + 40 + 1000);
    // Without spares, the corrupt file is the last one read before it is replaced.
    for spare in segments(dir.path()).iter().skip(1) {
        std::fs::remove_file(spare).unwrap();
    }
    {
        let mut files = Files::open(dir.path()).unwrap();
        let quarantine = Quarantine::plan(&mut files).unwrap().unwrap();
        assert_eq!(quarantine.cut(), Some((SegmentId(1), 5 * BLOCK)));
        // Six batches after the corrupt one are readable, including the CLOSE.
        let lost = quarantine.lost();
        assert_eq!((lost.batches, lost.entries, lost.groups.len()), (6, 5, 1));
        assert_eq!(quarantine.last_batch(), 4);
    }
    assert_eq!(quarantined(dir.path()), 4);
}

#[test]
fn corruption_in_any_segment_is_quarantined() {
    // Each injected fault, with the expected range of the last remaining index.
    type Fault = fn(&[std::path::PathBuf]);
    let faults: [(Fault, std::ops::Range<u64>); 6] = [
        (|files| flip(&files[0], 60 * BLOCK + 100), 59..60),
        (|files| flip(&files[1], 20), 50..62),
        (|files| std::fs::remove_file(&files[1]).unwrap(), 50..62),
        (|files| flip(&files[0], 20), 0..1),
        (
            |files| {
                let file = std::fs::OpenOptions::new().write(true).open(&files[1]).unwrap();
                file.set_len(10 * BLOCK + 100).unwrap();
            },
            60..72,
        ),
        (|files| flip(&files[2], 7 * BLOCK + 4000), 100..150),
    ];
    for (i, (fault, left)) in faults.into_iter().enumerate() {
        let dir = temp_dir();
        write_batches(dir.path(), 180);
        let files = used(dir.path());
        assert!(files.len() >= 3);
        fault(&files);
        let index = quarantined(dir.path());
        assert!(left.contains(&index), "fault {i} left {index}");
    }
}

#[test]
fn what_is_in_the_quarantine_is_never_overwritten() {
    let dir = temp_dir();
    for round in 0..3 {
        write_batches(dir.path(), 10);
        let newest = used(dir.path()).pop().unwrap();
        flip(&newest, 3 * BLOCK + 64 + 40 + 100);
        let held = dir.path().join("quarantine");
        let before = if held.exists() { listing(&held) } else { BTreeMap::new() };
        let mut files = Files::open(dir.path()).unwrap();
        Quarantine::plan(&mut files).unwrap().unwrap().carry_out().unwrap();
        let after = listing(&held);
        assert!(after.len() > before.len(), "round {round}");
        assert!(before.iter().all(|(name, file)| after[name].0 == file.0));
    }
}

#[test]
fn files_of_two_stores_are_left_to_people() {
    let (dir, other) = (temp_dir(), temp_dir());
    write_batches(dir.path(), 10);
    let settings = wal::WalConfig { store: STORE + 1, ..config(other.path()) };
    let (mut log, _) = Driver::open(settings).unwrap();
    fill(&mut log, 7, 1, 1..100, 2000);
    log.close().unwrap();
    std::fs::copy(&used(other.path())[1], dir.path().join("0000000000000002.seg")).unwrap();
    assert!(matches!(verify_error(dir.path()), OpenError::WrongStore { .. }));
    let mut files = Files::open(dir.path()).unwrap();
    let refused = Quarantine::plan(&mut files).err().unwrap();
    assert!(matches!(refused, InspectError::Mixed(_)), "{refused}");
}
