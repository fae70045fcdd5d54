//! How distributed transactions restrict [local reads](crate::kv::group::local_reads).
//!
//! A transaction may be acknowledged before this group has received its commit, but not before the
//! group has granted its locks. So the entry that requests a lock counts as the write, and the key
//! is not read locally until the lock is released. The entries in between need no footprint.

use bytes::Bytes;
use engine::{Footprint, Transactions};

use super::{Plan, TAG, is_stamped_mail};
use crate::kv::format::codec::header;
use crate::kv::format::{entry, query};
use crate::kv::group::{Kv, announcement};
use crate::kv::partition::keys::Keys;
use crate::slots::slot_of;

/// A longer packet is bulk data, and not worth copying to find its keys.
const PACKET_BYTES_MAX: usize = 256 << 10;

impl Kv {
    /// Whether an entry that does not name these keys may change them, or move them away.
    pub(in crate::kv) fn depends_on_locks(&self, keys: Keys<'_>) -> bool {
        let Some(transactions) = self.busy_transactions() else { return false };
        // The release of any lock may complete a handoff.
        let mut is_closing = false;
        keys.for_each(&mut |key| is_closing |= self.is_closing(slot_of(key)));
        is_closing || keys.with_scope(|scope| transactions.may_wait(scope)) != Some(false)
    }

    /// Adds the footprint of an entry about transactions. Returns `None` if that is unknown.
    pub(in crate::kv) fn add_distributed_entry(
        &self,
        data: &[u8],
        footprint: &mut Footprint,
    ) -> Option<()> {
        let (operation, stamp, operands) = header(data)?;
        match operation {
            entry::TIMER | entry::UNLOCK => return Some(()),
            entry::BEGIN | entry::EXTENDED_BEGIN | entry::SCRIPT_BEGIN => {
                let keys = Plan::decode(operands)?.keys_in(self.group);
                keys.into_iter().for_each(|key| footprint.add_key(key));
            }
            // It changes the versions of its keys.
            entry::LOGGED_READ if query::is_watch(operands) => {
                Keys::of_read(operands).for_each(&mut |key| footprint.add_key(key));
            }
            entry::LOGGED_READ => {}
            _ if is_stamped_mail(operation) => self.add_packet(operands, footprint)?,
            _ => return None,
        }
        self.add_stamp(stamp, footprint);
        Some(())
    }

    /// Adds the footprint of a mailbox packet. Returns `None` if that is unknown.
    pub(in crate::kv) fn add_packet(&self, packet: &[u8], footprint: &mut Footprint) -> Option<()> {
        if packet.len() > PACKET_BYTES_MAX || self.mailbox.has_gap(packet) {
            return None;
        }
        for (_, message) in self.mailbox.peek(&Bytes::copy_from_slice(packet))? {
            if announcement::operation_of(&message).is_none() {
                Transactions::message_footprint(TAG, &message, footprint);
            }
        }
        Some(())
    }
}
