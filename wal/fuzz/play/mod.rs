//! Builds a disk from fuzzer input. The fuzzer and the corpus test share this interpreter.
//!
//! The first byte selects either the input itself as file contents ([`raw`]), or a WAL that is
//! written across several crashes ([`lives`]) and then corrupted ([`damage`]), usually with its
//! checksums repaired. Recovery and inspection must uphold the invariants in [`laws`]. Every input
//! is valid, and runs are deterministic.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a run that cannot go on fails")]

mod damage;
mod disk;
mod laws;
mod lives;
mod reader;
mod tally;

use disk::Disk;
use reader::Reader;
pub(crate) use tally::Tally;
use wal::op::SegmentId;

/// Runs one input.
pub(crate) fn run(bytes: &[u8]) -> Tally {
    let mut tally = Tally::default();
    let mut reader = Reader::new(bytes);
    let first = reader.byte();
    let mut disk = if first.is_multiple_of(8) {
        raw(&mut reader)
    } else {
        let mut disk = lives::written(&mut reader, &mut tally);
        damage::damage(&mut disk, &mut reader);
        disk
    };
    laws::check(&mut disk, first % 8 >= 4, &mut tally);
    tally
}

/// Builds one or two files from the input itself.
fn raw(reader: &mut Reader<'_>) -> Disk {
    let mut disk = Disk::default();
    for id in 1..=1 + reader.below(2) as u64 {
        let mut file = reader.bytes(5000);
        file.resize(disk::SEGMENT_BYTES as usize, 0);
        if reader.flag() {
            damage::seal_header(&mut file);
        }
        disk.files.insert(SegmentId(id), file);
    }
    disk
}
