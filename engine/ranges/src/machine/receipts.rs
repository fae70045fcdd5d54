//! Receipts: the stored outcomes of batches, requests and transactions.
//!
//! A receipt has the time that its sender gave it. The *horizon* lies above the time of each one
//! that has expired, and a range refuses anything older. So a wrong clock applies nothing twice.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::Applier;
use super::decode_stored;
use crate::keys::{Space, path};
use crate::plant::Plant;
use crate::request_id::RequestId;
use crate::wire::{self, Attempt, Verdict};

/// A range that takes writes sweeps this often, or after [`SWEEP_AFTER_RECEIPTS`] new receipts.
const SWEEP_INTERVAL_MS: u64 = 10_000;
const SWEEP_AFTER_RECEIPTS: usize = 64;
/// A sweep examines this many receipts for each new one, so about a quarter at most are overdue.
const SWEEP_RATIO: usize = 4;

/// The name of a receipt under its key.
#[derive(Clone, Copy, Serialize)]
pub(super) enum ReceiptName {
    Batch { router: u64, slot: u32 },
    Request(RequestId),
    Attempt(Attempt),
}

/// It is stored after its time, which is `None` if it never expires.
#[derive(Serialize, Deserialize)]
pub(super) enum Receipt {
    Batch { sequence: u64, reply: Bytes },
    Request(Verdict),
    Committed,
    Aborted,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Expiry {
    horizon_ms: u64,
    /// The path at which the next sweep begins.
    cursor: Bytes,
    swept_ms: u64,
    /// The receipts of callers' IDs since the last sweep. Most others are replaced or deleted soon.
    new_receipts: usize,
}

impl Expiry {
    pub(super) fn horizon_ms(&self) -> u64 {
        self.horizon_ms
    }

    pub(super) fn may_have_expired(&self, issued_ms: u64) -> bool {
        issued_ms < self.horizon_ms && !Plant::HorizonIgnored.is_enabled()
    }

    pub(super) fn raise_horizon(&mut self, horizon_ms: u64) {
        self.horizon_ms = self.horizon_ms.max(horizon_ms);
    }
}

/// If a stored receipt is older than `before_ms`, returns the horizon that allows its deletion.
pub(super) fn horizon_if_expired(receipt: &[u8], before_ms: u64) -> io::Result<Option<u64>> {
    let issued_ms: Option<u64> = decode_stored(receipt)?;
    Ok(issued_ms.filter(|issued_ms| *issued_ms < before_ms).map(|issued_ms| issued_ms + 1))
}

impl ReceiptName {
    fn path(self, key: &[u8]) -> Vec<u8> {
        path(key, &wire::encode(&self))
    }
}

impl Applier<'_> {
    pub(super) fn receipt(&self, key: &[u8], name: ReceiptName) -> io::Result<Option<Receipt>> {
        let Some(stored) = self.view().get(Space::Receipts, &name.path(key))? else {
            return Ok(None);
        };
        Ok(Some(decode_stored::<(Option<u64>, Receipt)>(&stored)?.1))
    }

    pub(super) fn store_receipt(
        &mut self,
        key: &[u8],
        name: ReceiptName,
        issued_ms: Option<u64>,
        receipt: &Receipt,
    ) -> io::Result<()> {
        if matches!(name, ReceiptName::Request(_)) {
            self.machine.progress.expiry.new_receipts += 1;
        }
        let stored = wire::encode(&(issued_ms, receipt));
        self.machine.items.set(Space::Receipts, &name.path(key), Some(stored))
    }

    pub(super) fn delete_receipt(&mut self, key: &[u8], name: ReceiptName) -> io::Result<()> {
        self.machine.items.set(Space::Receipts, &name.path(key), None)
    }

    /// Deletes some expired receipts, if a sweep is due. Writes pay for it, so an idle range does
    /// no work.
    pub(super) fn sweep_receipts(&mut self, unix_ms: u64, retention_ms: u64) -> io::Result<()> {
        let Expiry { horizon_ms, ref cursor, swept_ms, new_receipts } =
            self.machine.progress.expiry;
        let is_due = new_receipts >= SWEEP_AFTER_RECEIPTS
            || unix_ms.abs_diff(swept_ms) >= SWEEP_INTERVAL_MS.min(retention_ms);
        if !is_due {
            return Ok(());
        }
        let mut expiry = Expiry { horizon_ms, swept_ms: unix_ms, ..Expiry::default() };
        let mut expired = Vec::new();
        for (examined, receipt) in self.view().range(Space::Receipts, cursor, None).enumerate() {
            let (path, receipt) = receipt?;
            if examined == SWEEP_RATIO * new_receipts.max(SWEEP_AFTER_RECEIPTS) {
                expiry.cursor = path.into();
                break;
            }
            let before_ms = unix_ms.saturating_sub(retention_ms);
            if let Some(horizon_ms) = horizon_if_expired(&receipt, before_ms)? {
                expiry.raise_horizon(horizon_ms);
                expired.push(path);
            }
        }
        self.machine.progress.expiry = expiry;
        expired.iter().try_for_each(|path| self.machine.items.set(Space::Receipts, path, None))
    }
}
