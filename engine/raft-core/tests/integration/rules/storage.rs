//! Inconsistent storage is reported as corruption at startup.

use raft_core::{
    BootError, Entry, EntryKind, Index, InitialState, RaftCore, SnapshotMeta, Storage,
    StorageError, Term,
};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{conf_entry, config, disk_with, members};

/// More reads than any startup needs.
const READS_MAX: u32 = 100;

/// A storage whose `conf_entries` returns `confs`.
#[derive(Debug)]
struct FixedConfs {
    disk: Disk,
    confs: Vec<Entry>,
}

/// A storage that uses the default `conf_entries`.
#[derive(Debug)]
struct DefaultScan(Disk);

macro_rules! delegate {
    ($($disk:tt)+) => {
        fn initial_state(&self) -> Result<InitialState, StorageError> {
            self.$($disk)+.initial_state()
        }

        fn entries(
            &self,
            from: Index,
            to: Index,
            bytes_max: usize,
            out: &mut Vec<Entry>,
        ) -> Result<(), StorageError> {
            assert!(self.$($disk)+.reads.get() < READS_MAX, "the scan does not terminate");
            self.$($disk)+.entries(from, to, bytes_max, out)
        }

        fn term_at(&self, index: Index) -> Result<Term, StorageError> {
            self.$($disk)+.term_at(index)
        }

        fn first_index(&self) -> Index {
            self.$($disk)+.first_index()
        }

        fn last_index(&self) -> Index {
            let image = self.$($disk)+.image.borrow();
            Index(image.base.index.0 + image.entries.len() as u64)
        }

        fn snapshot_meta(&self) -> SnapshotMeta {
            self.$($disk)+.snapshot_meta()
        }
    };
}

impl Storage for FixedConfs {
    delegate!(disk);

    fn conf_entries(&self, _: Index, out: &mut Vec<Entry>) -> Result<(), StorageError> {
        out.extend_from_slice(&self.confs);
        Ok(())
    }
}

impl Storage for DefaultScan {
    delegate!(0);
}

/// Starts from the log 1/1 to 1/5, with a storage that reports `confs` as its configurations.
fn boot_with(confs: Vec<Entry>) -> Result<(), BootError> {
    let disk = disk_with(&[1, 2, 3], &[1; 5], 3);
    RaftCore::new(config(), FixedConfs { disk, confs }).map(drop)
}

const CORRUPT: Result<(), BootError> = Err(BootError::Storage(StorageError::Corrupt));

#[test]
fn configurations_out_of_order_do_not_boot() {
    let conf = members(&[1, 2], &[]);
    assert_eq!(boot_with(vec![conf_entry(1, 2, &conf), conf_entry(1, 3, &conf)]), Ok(()));
    assert_eq!(boot_with(vec![conf_entry(1, 3, &conf), conf_entry(1, 2, &conf)]), CORRUPT);
    let other_kind = Entry { kind: EntryKind::Normal, ..conf_entry(1, 2, &conf) };
    assert_eq!(boot_with(vec![other_kind]), CORRUPT);
}

/// A configuration entry with the wrong term, or past the end of the log, is corruption.
#[test]
fn configurations_of_another_log_do_not_boot() {
    let conf = members(&[1, 2], &[]);
    assert_eq!(boot_with(vec![conf_entry(2, 2, &conf)]), CORRUPT);
    assert_eq!(boot_with(vec![conf_entry(1, 6, &conf)]), CORRUPT);
}

/// The default `conf_entries` scans the whole log in chunks.
#[test]
fn configurations_are_found_by_reading_the_log() {
    let disk = disk_with(&[1, 2, 3], &[1; 5], 3);
    let conf = members(&[1, 2], &[]);
    disk.image.borrow_mut().entries[3] = conf_entry(1, 4, &conf);
    let core = RaftCore::new(config(), DefaultScan(disk)).unwrap();
    assert_eq!((core.conf(), core.conf_index()), (&conf, Index(4)));
}

/// A storage that returns the wrong entries must not make that scan loop forever.
#[test]
fn a_log_with_repeating_indexes_does_not_boot() {
    let disk = disk_with(&[1, 2, 3], &[1; 5], 3);
    disk.image.borrow_mut().entries[4].id = id(1, 1);
    assert_eq!(RaftCore::new(config(), DefaultScan(disk)).map(drop), CORRUPT);
}
