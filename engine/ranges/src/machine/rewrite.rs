//! Gives names to the timers and the failed commands that release 0.1.4 has stored.
//!
//! Unlike that of a row, their type is known. Messages are left alone, because they are delivered.

use std::io;

use super::BATCH_REPLY_BYTES;
use super::apply::Applier;
use crate::codec::{Encoding, is_named};
use crate::keys::{Space, parse_path};
use crate::limits::VALUE_BYTES_MAX;
use crate::outbox::Timer;
use crate::wire::{self, Failed, Response, decode_stored};

/// A request examines this many items.
const ITEMS_MAX: usize = 1024;

/// Returns whether an item has a named row or command. It decodes no value.
#[inline]
pub(super) fn has_named_value(space: Space, item: &[u8]) -> bool {
    let value = match space {
        Space::Rows | Space::Timers => Some(item),
        Space::Messages => postcard::from_bytes(item).ok().map(|(_, command): (u64, _)| command),
        // The kind and the name of its origin, and its time.
        Space::Failures => postcard::from_bytes(item).ok().map(|it: (u32, &[u8], u64, _)| it.3),
        _ => None,
    };
    value.is_some_and(is_named)
}

impl Applier<'_> {
    /// Rewrites the first items from the path `start` on. Those that do not decode stay.
    pub(super) fn rewrite(&mut self, space: Space, start: &[u8]) -> io::Result<Response> {
        let (mut rewritten, mut bytes, mut next, mut left) = (Vec::new(), 0, None, None);
        // The replicas might have different builds of the service.
        let items =
            self.view().range(space, start, None).take_while(|_| self.machine.items.is_draft());
        for (examined, item) in items.enumerate() {
            let (path, stored) = item?;
            if examined == ITEMS_MAX || bytes > BATCH_REPLY_BYTES {
                next = Some(path.into());
                break;
            }
            bytes += path.len() + stored.len();
            let has_command = space == Space::Failures || Timer::parse(&path).is_some();
            if has_command && !has_named_value(space, &stored) {
                match self.with_names(space, &stored)?.filter(|it| it.len() <= VALUE_BYTES_MAX) {
                    Some(named) => rewritten.push((path, named)),
                    None => left = Some(parse_path(&path).0),
                }
            }
        }
        if let Some(key) = left {
            tracing::warn!(
                key = %key.escape_ascii(),
                "a timer or a failed command of release 0.1.4 does not decode, or is too large \
                 with names; cancel or discard it"
            );
        }
        self.written_bytes += bytes;
        rewritten.into_iter().try_for_each(|(path, named)| self.set(space, path, Some(named)))?;
        Ok(Response::Scanned { items: Vec::new(), next, is_locked: false })
    }

    fn with_names(&self, space: Space, stored: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let service = self.machine.store.service();
        Ok(match space {
            Space::Timers => service.convert_command(stored, Encoding::Named),
            Space::Failures => {
                let mut failed: Failed = decode_stored(stored)?;
                service.convert_failed(&mut failed, Encoding::Named).then(|| wire::encode(&failed))
            }
            _ => None,
        })
    }
}
