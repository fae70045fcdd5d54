//! Recovery of segments that take several reads.

use std::fs::File;
use std::os::unix::fs::FileExt;

use raft_core::{Entry, EntryKind, GroupId, Index, LogId, Term};
use tempfile::TempDir;

use super::search::HeaderSearch;
use super::*;
use crate::WalConfig;
use crate::batch::{Builder, Expected};
use crate::disk::{Access, SegmentDir, path_of};
use crate::isolate::recover_isolating;
use crate::record::{BLOCK_BYTES, BatchHeader, flags};
use crate::uring::Driver;

const GROUP: GroupId = GroupId(1);
const SEGMENT_BYTES: u64 = 8 << 20;

/// Writes one batch for each entry size. The WAL is not closed, as after a crash.
fn written(sizes_kib: &[usize]) -> TempDir {
    let dir = test_support::temp_dir();
    let config = WalConfig { segment_bytes: SEGMENT_BYTES, ..WalConfig::new(dir.path()) };
    let (mut log, _) = Driver::open(config).unwrap();
    for (index, kib) in (1..).zip(sizes_kib) {
        let (id, data) = (LogId::new(Term(1), Index(index)), vec![index as u8; kib << 10].into());
        let entry = Entry { id, kind: EntryKind::Normal, data };
        let mark = log.wal_mut().append(GROUP, None, &[entry]).unwrap();
        log.run_until(mark).unwrap();
    }
    dir
}

fn medium(dir: &TempDir) -> SegmentDir {
    SegmentDir::new(dir.path(), Access::Direct)
}

fn corrupt_first_segment(dir: &TempDir, offset: u64) {
    let file = File::options().write(true).open(path_of(dir.path(), SegmentId(1))).unwrap();
    file.write_all_at(&[0xff], offset).unwrap();
}

#[test]
fn batches_that_span_reads_are_verified() {
    let dir = written(&[1019, 700, 700, 3500, 1, 900, 900, 1500]);
    let survey = recover(&mut medium(&dir), 0, 0).unwrap();
    let group = survey.index.group(GROUP).unwrap();
    assert_eq!((survey.segments.len(), group.last_id().index), (2, Index(8)));

    let corrupted = [3, 4, 6].map(Index);
    for index in corrupted {
        corrupt_first_segment(&dir, group.place(index).unwrap().offset() + (600 << 10));
    }
    let (_, lost) = recover_isolating(&mut medium(&dir), 0, 0).unwrap();
    assert_eq!(Vec::from_iter(lost.iter().map(|lost| lost.index)), corrupted);
}

#[test]
fn the_last_segment_is_searched_to_its_end() {
    let dir = written(&[3000, 1]);
    let torn_tail = || recover(&mut medium(&dir), 0, 0).map(|survey| survey.torn_tail);
    assert!(matches!(torn_tail(), Ok(None)));
    corrupt_first_segment(&dir, SEGMENT_BYTES - 1);
    assert!(matches!(torn_tail(), Ok(Some(_))));
    // The batch which proves that the first was durable lies two reads further on.
    corrupt_first_segment(&dir, BLOCK_BYTES as u64);
    assert!(matches!(torn_tail(), Err(OpenError::Corrupt(_))));
}

#[test]
fn a_header_in_a_payload_is_skipped_wherever_the_chunks_end() {
    let mut bytes = vec![0; 8 * BLOCK_BYTES];
    // Batch 9 lies within batch 5. Batch 1 is too old for the blocks after it to be its body.
    for (batch_seq, block, blocks) in [(5, 1, 4), (9, 4, 1), (1, 5, 3), (6, 7, 1)] {
        let mut builder = Builder::default();
        builder.used = blocks * BLOCK_BYTES;
        let expected = Expected { salt: 0, epoch: 1, batch_seq, prev_chain: 0 };
        builder.seal(&mut bytes[block * BLOCK_BYTES..][..builder.used], expected, 0, flags::NORMAL);
    }
    for blocks in 1..=8 {
        let mut seen = Vec::new();
        let mut visit = |batch: &BatchHeader| {
            seen.push(batch.batch_seq);
            true
        };
        let mut search = HeaderSearch::new(5, &mut visit);
        bytes.chunks(blocks * BLOCK_BYTES).for_each(|chunk| search.feed(chunk));
        assert_eq!(seen, [5, 1, 6], "chunks of {blocks} blocks");
    }
}
