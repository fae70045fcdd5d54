//! Chooses the slot at which a group is split.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::slots::SlotSet;

/// Bytes of keys and values by slot. Empty slots may be absent.
pub(crate) type SlotBytes = BTreeMap<u16, u64>;

/// The reply to `FLARE.ADMIN SLOTBYTES`.
#[derive(Deserialize)]
pub(crate) struct SlotBytesPage {
    pub(crate) next: u64,
    pub(crate) bytes: Vec<(u16, u64)>,
}

/// Returns the first slot of the upper half: the slot that divides the bytes most evenly and, among
/// equally good ones, the slot count. `None` if the group has fewer than two slots.
pub(crate) fn split_point(owned: &SlotSet, bytes: &SlotBytes) -> Option<u16> {
    let (total, count) = (bytes_in(bytes, owned), owned.len());
    let mut below = 0;
    let candidates = each_slot(owned).enumerate().map(|(index, slot)| {
        let imbalance = (total.abs_diff(2 * below), count.abs_diff(2 * index));
        below += bytes.get(&slot).copied().unwrap_or(0);
        (imbalance, slot)
    });
    candidates.skip(1).min().map(|(_, slot)| slot)
}

/// Returns the bytes stored in `slots`.
pub(crate) fn bytes_in(bytes: &SlotBytes, slots: &SlotSet) -> u64 {
    bytes.iter().filter(|(slot, _)| slots.contains(**slot)).map(|(_, bytes)| bytes).sum()
}

pub(crate) fn each_slot(slots: &SlotSet) -> impl Iterator<Item = u16> + '_ {
    slots.ranges().iter().flat_map(|range| range.first..=range.last)
}
