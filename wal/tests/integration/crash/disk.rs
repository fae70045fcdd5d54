//! A simulated disk that drops or tears writes at a crash.

use std::collections::BTreeMap;

use test_support::settings::Rng;
use wal::OpenError;
use wal::op::SegmentId;
use wal::recover::{Medium, Survey, recover};

pub const STORE: u128 = 0xF00D;
pub const SECTOR: usize = 512;

#[derive(Clone, Default)]
pub struct Disk {
    pub files: BTreeMap<SegmentId, Vec<u8>>,
    /// The contents of the file `NEWEST`.
    pub newest: SegmentId,
}

impl Medium for Disk {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, OpenError> {
        Ok(self.files.iter().rev().map(|(&id, bytes)| (id, bytes.len() as u64)).collect())
    }

    fn read(&mut self, id: SegmentId, offset: u64, out: &mut [u8]) -> Result<(), OpenError> {
        out.copy_from_slice(&self.files[&id][offset as usize..][..out.len()]);
        Ok(())
    }

    fn newest_segment(&mut self) -> SegmentId {
        self.newest
    }
}

impl Disk {
    pub fn recover(&mut self) -> Result<Survey, OpenError> {
        recover(self, STORE, 0)
    }

    /// Applies a write interrupted by a crash: each sector is new, old or garbage.
    pub fn tear(&mut self, segment: SegmentId, offset: u64, bytes: &[u8], rng: &mut Rng) {
        let file = self.files.get_mut(&segment).unwrap();
        let place = &mut file[offset as usize..][..bytes.len()];
        let outcome = rng.below(4);
        for (old, new) in place.chunks_mut(SECTOR).zip(bytes.chunks(SECTOR)) {
            let sector = if outcome < 3 { outcome } else { rng.below(3) };
            match sector {
                0 => old.copy_from_slice(new),
                1 => {}
                _ => old.fill_with(|| rng.next_u64() as u8),
            }
        }
    }
}
