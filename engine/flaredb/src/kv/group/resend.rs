//! The entries with which a node resends a forwarded write without applying it twice.
//!
//! The node sends the write under a session of its own. If the outcome is lost, it sends a *fence*
//! with the same number: a transaction that always aborts. Whichever comes first decides the cached
//! reply. So the fence returns the write's reply, or ensures that the write never takes effect.
//!
//! Repeating the write itself would not do: a session caches neither an empty pop nor a script's
//! conflict, so a delayed copy could take effect after the client has had that reply.

use bytes::Bytes;

use super::memory::UNDECIDED;
use super::script::Request;
use crate::kv::format::answer::is_error;
pub(crate) use crate::kv::format::begin_options::Sequence;
use crate::kv::format::codec::header;
use crate::kv::format::entry::{self, Step, Write};
use crate::kv::partition::checked::{ReplyLimit, is_checked};
use crate::kv::partition::keys::Keys;
use crate::kv::partition::request::Envelope;
use crate::kv::partition::sessions::{ACKNOWLEDGED, FULL, LOST, NOT_KEPT, Numbered};

/// How a request can be sent again after an unknown outcome.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Resend<'a> {
    /// It changes nothing.
    Freely,
    /// After a fence on this key, which locates the session.
    AfterFence(&'a [u8]),
    /// It has the client's session, or no key.
    Never,
}

impl<'a> Resend<'a> {
    pub(crate) fn of(entry: &'a [u8]) -> Self {
        if let Some(key) = Write::peek_key(entry) {
            return Self::AfterFence(key);
        }
        let script = Request::decode(entry);
        let request = Envelope::of_entry(script.map_or(entry, |(request, _)| request.entry));
        if request.has_session() {
            Self::Never
        } else if !request.steps().any(|step| matches!(step, Step::Write(_))) {
            Self::Freely
        } else {
            let first_key = || request.steps().find_map(|step| Keys::of(step).first());
            script.map(|(_, key)| key).or_else(first_key).map_or(Self::Never, Self::AfterFence)
        }
    }
}

impl Sequence {
    /// Encodes a write, or a request with scripts, under this number.
    pub(crate) fn wrap(self, entry: &[u8]) -> Bytes {
        if let Some((request, first_key)) = Request::decode(entry) {
            return Request { entry: &self.wrap(request.entry), ..request }.encode(first_key);
        }
        let Self { session, write, first } = self;
        let stamp = header(entry).map_or(0, |(_, stamp, _)| stamp);
        // The checked form would run every write that returns data under the undo journal.
        Numbered { session, write, first, is_checked: is_checked(entry) }.wrap(entry, stamp)
    }

    /// Encodes the fence. Its own reply is `Changed`.
    pub(crate) fn fence(self, key: &[u8], stamp: u64) -> Bytes {
        self.wrap(&aborting(key, stamp))
    }
}

/// Encodes a transaction that has no effect and replies `Changed`: no key has an empty version.
pub(super) fn aborting(key: &[u8], stamp: u64) -> Bytes {
    entry::transaction(stamp, [key, b""].into_iter(), std::iter::empty())
}

/// Whether a write had no effect, because its reply would have been too long for the session.
pub(crate) fn exceeds_session(reply: &[u8]) -> bool {
    is_error(reply, ReplyLimit::SESSION.refusal)
}

/// Whether a reply is another error of the session, and not the write's own. A write that was sent
/// only once has then had no effect.
pub(crate) fn is_session_error(reply: &[u8]) -> bool {
    [LOST, ACKNOWLEDGED, FULL, NOT_KEPT, UNDECIDED].iter().any(|text| is_error(reply, text))
}
