//! The state machine of the library nodes: an array of equally long values, with snapshots.

use std::collections::VecDeque;
use std::rc::Rc;

use engine::{ApplyBatch, RestoreError, StateMachine};

/// Values per copy-on-write page.
const PAGE_VALUES: usize = 32;

/// Returns the command that stores `value` at `index`. It is as long as a server's key and value.
pub(super) fn command(index: u64, value: &[u8]) -> Vec<u8> {
    [&u128::from(index).to_le_bytes(), value].concat()
}

/// The values of one group.
#[derive(Debug, Default)]
pub(super) struct Store {
    pages: Vec<Rc<Vec<u8>>>,
    /// The pages that the snapshot in progress has yet to write.
    snapshot: VecDeque<Rc<Vec<u8>>>,
}

impl Store {
    fn set(&mut self, command: &[u8]) {
        let Some((index, value)) = command.split_first_chunk() else { return };
        let index = u128::from_le_bytes(*index) as usize;
        let (page, start) = (index / PAGE_VALUES, index % PAGE_VALUES * value.len());
        self.pages.resize_with(self.pages.len().max(page + 1), Rc::default);
        let page = Rc::make_mut(&mut self.pages[page]);
        page.resize(page.len().max(start + value.len()), 0);
        page[start..start + value.len()].copy_from_slice(value);
    }
}

impl StateMachine for Store {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, _)) = batch.next_entry() {
            self.set(command);
        }
    }

    fn read(&mut self, _query: &[u8], _reply: &mut Vec<u8>) {}

    fn digest(&self) -> u64 {
        self.pages.iter().fold(0, |crc, page| crc32c::crc32c_append(crc, page)).into()
    }

    fn begin_snapshot(&mut self) -> bool {
        self.snapshot = self.pages.iter().cloned().collect();
        true
    }

    fn snapshot_chunk(&mut self, bytes: usize, piece: &mut Vec<u8>) -> bool {
        let end = piece.len() + bytes;
        while let Some(page) = self.snapshot.pop_front() {
            piece.extend_from_slice(&(page.len() as u32).to_le_bytes());
            piece.extend_from_slice(&page);
            if piece.len() >= end {
                break;
            }
        }
        !self.snapshot.is_empty()
    }

    fn restore_chunk(&mut self, mut piece: &[u8]) -> Result<(), RestoreError> {
        while !piece.is_empty() {
            let split = piece.split_first_chunk().and_then(|(length, rest)| {
                rest.split_at_checked(u32::from_le_bytes(*length) as usize)
            });
            let (page, rest) = split.ok_or(RestoreError("truncated page"))?;
            self.pages.push(Rc::new(page.to_vec()));
            piece = rest;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_excludes_later_writes() {
        let (mut store, mut copy) = (Store::default(), Store::default());
        for index in [200, 0, 33, 5] {
            store.set(&command(index, &[index as u8; 9]));
        }
        let digest = store.digest();
        let mut more = store.begin_snapshot();
        while more {
            store.set(&command(200, &[1; 9]));
            let mut piece = Vec::new();
            more = store.snapshot_chunk(16, &mut piece);
            copy.restore_chunk(&piece).unwrap();
        }
        assert_eq!(copy.digest(), digest);
        assert_ne!(store.digest(), digest);
    }
}
