//! Announcements: mailbox messages without effect, which precede those of a later command version.
//!
//! The receiver's leader logs their packet with that version, so that an older replica stops there.

use engine::GroupId;

use super::Kv;
use crate::kv::format::entry;
use crate::kv::format::versions::{
    BULK_VERSION, CHECKED_VERSION, COMBINED_VERSION, DATABASES_VERSION, EXCERPT_VERSION,
    GROUPS_VERSION, METERED_V3_VERSION, SCRIPT_LOCKS_VERSION, WATCH_VERSION, WORK_VERSION,
};

/// The command version, the message, and the operation code of the entry with its packet.
const ANNOUNCEMENTS: [(u8, u8, u8); 10] = [
    (CHECKED_VERSION, 126, entry::CHECKED_MAIL),
    (EXCERPT_VERSION, 125, entry::SCRIPT_MAIL),
    (WORK_VERSION, 124, entry::WORK_MAIL),
    (BULK_VERSION, 123, entry::BULK_MAIL),
    (COMBINED_VERSION, 122, entry::COMBINED_MAIL),
    (GROUPS_VERSION, 121, entry::GROUPS_MAIL),
    (DATABASES_VERSION, 120, entry::DATABASES_MAIL),
    (WATCH_VERSION, 119, entry::WATCH_MAIL),
    (SCRIPT_LOCKS_VERSION, 118, entry::RELOCK_MAIL),
    (METERED_V3_VERSION, 117, entry::METERED_V3_MAIL),
];

/// Returns the operation code that `message` asks for, if it is an announcement.
pub(super) fn operation_of(message: &[u8]) -> Option<u8> {
    ANNOUNCEMENTS.iter().find(|(_, own, _)| message == [*own]).map(|(.., operation)| *operation)
}

/// Whether entries with this operation code hold a packet with an announcement.
#[inline]
pub(super) fn is_announced_mail(operation: u8) -> bool {
    ANNOUNCEMENTS.iter().any(|(.., own)| *own == operation)
}

impl Kv {
    /// Call before mailing a message that needs this command version.
    pub(super) fn announce_version(&mut self, to: GroupId, version: u8) {
        let Some((_, message, _)) = ANNOUNCEMENTS.iter().rfind(|(since, ..)| *since <= version)
        else {
            return;
        };
        self.use_mail();
        // Fails only if the group was destroyed, and then the other messages are dropped too.
        let _ = self.mailbox.send(to, &[*message]);
    }
}
