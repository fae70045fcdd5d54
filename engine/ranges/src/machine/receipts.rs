//! Receipts: the stored outcomes of batches, requests and transactions.
//!
//! A receipt has the time that its sender gave it. The *horizon* lies above the time of each one
//! that has expired, and a range refuses anything older. So a wrong clock applies nothing twice.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::Applier;
use crate::keys::{Space, parse_path, path};
use crate::plant::Plant;
use crate::request_id::RequestId;
use crate::view::View;
use crate::wire::{self, Attempt, Horizons, ResetHorizons, Verdict, decode_stored, take_stored};

/// A range that takes writes sweeps this often, or after [`SWEEP_AFTER_RECEIPTS`] new receipts.
const SWEEP_INTERVAL_MS: u64 = 10_000;
const SWEEP_AFTER_RECEIPTS: usize = 64;
/// A sweep examines this many receipts for each new one, so about a quarter at most are overdue.
const SWEEP_RATIO: usize = 4;
/// The number of receipts that one `Entry::Sweep` examines.
const SWEEP_ENTRY_RECEIPTS: usize = 4096;

/// The name of a receipt under its key.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum ReceiptName {
    Batch { router: u64, slot: u32 },
    Request(RequestId),
    Attempt(Attempt),
}

/// It is stored after its time, which is `None` if it never expires. That of a caller's ID may be
/// followed by the fingerprint of its commands.
#[derive(Serialize, Deserialize)]
pub(super) enum Receipt {
    Batch {
        sequence: u64,
        reply: Bytes,
    },
    Request {
        keys: u32,
        verdict: Verdict,
    },
    Committed,
    Aborted,
    /// The request has its verdict, if any, under the commit key.
    Bound {
        keys: u32,
        commit_key: Bytes,
    },
    /// The attempt is undecided, and has sent a heartbeat at this time.
    Alive(u64),
    /// This many messages of a shipment have arrived, and no others will.
    Delivered(u64),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Expiry {
    horizons: Horizons,
    /// That of the latest batch that could expire receipts.
    retention_ms: Option<u64>,
    /// The path at which the next sweep begins.
    cursor: Bytes,
    swept_ms: u64,
    /// The receipts of callers' IDs since the last sweep. Most others are replaced or deleted soon.
    new_receipts: usize,
}

impl Expiry {
    pub(super) fn horizons(&self) -> Horizons {
        self.horizons
    }

    /// Returns whether a missing receipt with this time may have existed.
    pub(super) fn may_have_expired(&self, name: ReceiptName, issued_ms: u64) -> bool {
        issued_ms < *name.horizon(&mut self.horizons()) && !Plant::HorizonIgnored.is_enabled()
    }

    pub(super) fn raise_horizons(&mut self, other: Horizons) {
        self.horizons.batches_ms = self.horizons.batches_ms.max(other.batches_ms);
        self.horizons.attempts_ms = self.horizons.attempts_ms.max(other.attempts_ms);
        self.horizons.callers_ms = self.horizons.callers_ms.max(other.callers_ms);
    }

    /// The horizon of batches stays, because routers adapt to it at no cost.
    pub(super) fn reset(&mut self, ResetHorizons { seen, unix_ms }: &ResetHorizons) {
        let Horizons { attempts_ms, callers_ms, .. } = &mut self.horizons;
        for (horizon_ms, seen_ms) in
            [(attempts_ms, seen.attempts_ms), (callers_ms, seen.callers_ms)]
        {
            if *horizon_ms == seen_ms {
                *horizon_ms = seen_ms.min(*unix_ms);
            }
        }
    }

    /// Returns the age at which receipts expire, if they do.
    pub(super) fn retention_ms(&self) -> Option<u64> {
        self.retention_ms.filter(|retention_ms| *retention_ms < u64::MAX)
    }

    pub(super) fn set_retention(&mut self, retention_ms: u64) {
        self.retention_ms = Some(retention_ms);
    }

    fn note_expired(&mut self, name: ReceiptName, issued_ms: u64) {
        let horizon_ms = name.horizon(&mut self.horizons);
        *horizon_ms = (issued_ms + 1).max(*horizon_ms);
    }
}

impl ReceiptName {
    fn horizon(self, horizons: &mut Horizons) -> &mut u64 {
        match self {
            Self::Batch { .. } => &mut horizons.batches_ms,
            Self::Attempt(_) => &mut horizons.attempts_ms,
            Self::Request(_) => &mut horizons.callers_ms,
        }
    }

    fn path(self, key: &[u8]) -> Vec<u8> {
        path(key, &wire::encode(&self))
    }
}

pub(super) fn read(view: View<'_>, key: &[u8], name: ReceiptName) -> io::Result<Option<Receipt>> {
    let Some(stored) = view.get(Space::Receipts, name.path(key))? else { return Ok(None) };
    Ok(Some(decode_stored::<(Option<u64>, Receipt)>(&stored)?.1))
}

/// Returns the receipt of a caller's ID, and its fingerprint.
pub(super) fn read_of_caller(
    view: View<'_>,
    key: &[u8],
    id: RequestId,
) -> io::Result<Option<(Receipt, Option<u64>)>> {
    let Some(stored) = view.get(Space::Receipts, ReceiptName::Request(id).path(key))? else {
        return Ok(None);
    };
    let mut rest = &stored[..];
    let (_, receipt) = take_stored::<(Option<u64>, Receipt)>(&mut rest)?;
    Ok(Some((receipt, wire::decode(rest))))
}

impl Applier<'_> {
    pub(super) fn receipt(&self, key: &[u8], name: ReceiptName) -> io::Result<Option<Receipt>> {
        read(self.view(), key, name)
    }

    pub(super) fn store_receipt(
        &mut self,
        key: &[u8],
        name: ReceiptName,
        issued_ms: Option<u64>,
        receipt: &Receipt,
    ) -> io::Result<()> {
        let stored = wire::encode(&(issued_ms, receipt));
        self.set(Space::Receipts, name.path(key), Some(stored))
    }

    /// The retention of an ID without a time begins now.
    pub(super) fn store_for_caller(
        &mut self,
        key: &[u8],
        id: RequestId,
        receipt: &Receipt,
    ) -> io::Result<()> {
        self.machine.progress.expiry.new_receipts += 1;
        let mut stored = wire::encode(&(id.unix_ms().or(Some(self.unix_ms)), receipt));
        self.fingerprint.iter().for_each(|fingerprint| wire::append(&mut stored, fingerprint));
        self.set(Space::Receipts, ReceiptName::Request(id).path(key), Some(stored))
    }

    pub(super) fn delete_receipt(&mut self, key: &[u8], name: ReceiptName) -> io::Result<()> {
        self.set(Space::Receipts, name.path(key), None)
    }

    /// Deletes some expired receipts, if a sweep is due. Writes pay for it.
    pub(super) fn sweep_receipts(&mut self, unix_ms: u64) -> io::Result<()> {
        let Expiry { retention_ms: Some(retention_ms), swept_ms, new_receipts, .. } =
            self.machine.progress.expiry
        else {
            return Ok(());
        };
        let is_due = new_receipts >= SWEEP_AFTER_RECEIPTS
            || unix_ms.abs_diff(swept_ms) >= SWEEP_INTERVAL_MS.min(retention_ms);
        let receipts = SWEEP_RATIO * new_receipts.max(SWEEP_AFTER_RECEIPTS);
        if is_due { self.sweep(unix_ms, receipts) } else { Ok(()) }
    }

    /// Continues the sweep without a write. Returns whether it has reached the last key.
    pub(super) fn sweep_many_receipts(&mut self, unix_ms: u64) -> io::Result<bool> {
        self.sweep(unix_ms, SWEEP_ENTRY_RECEIPTS)?;
        Ok(self.machine.progress.expiry.cursor.is_empty())
    }

    /// Examines this many receipts from the cursor on, and deletes those that have expired.
    fn sweep(&mut self, unix_ms: u64, receipts: usize) -> io::Result<()> {
        let current = &self.machine.progress.expiry;
        let oldest_ms = unix_ms.saturating_sub(current.retention_ms.unwrap_or(u64::MAX));
        let mut expiry =
            Expiry { cursor: Bytes::new(), swept_ms: unix_ms, new_receipts: 0, ..*current };
        let (mut expired, stored) =
            (Vec::new(), self.view().range(Space::Receipts, &current.cursor, None));
        for (examined, receipt) in stored.enumerate() {
            let (path, receipt) = receipt?;
            if examined == receipts {
                expiry.cursor = path.into();
                break;
            }
            let is_expired = |issued_ms: &u64| *issued_ms < oldest_ms;
            if let Some(issued_ms) = decode_stored::<Option<u64>>(&receipt)?.filter(is_expired) {
                expiry.note_expired(decode_stored(parse_path(&path).1)?, issued_ms);
                expired.push(path);
            }
        }
        self.machine.progress.expiry = expiry;
        expired.into_iter().try_for_each(|path| self.set(Space::Receipts, path, None))
    }
}
