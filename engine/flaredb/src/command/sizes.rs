//! The limits that only a long command can exceed.

use super::{Call, CommandError};
use crate::database::Database;
use crate::spec::PUBSUB;

/// Scans, events and handoffs carry many key names at once.
pub(crate) const KEY_BYTES_MAX: usize = 3 << 20;
/// A stream entry is read whole, so it must fit into a reply behind the entries before it.
const ENTRY_BYTES_MAX: usize = 28 << 20;
/// A reply may exceed its limit by one value, if the entry has at most this much besides.
const OTHER_BYTES_MAX: usize = 1 << 20;
/// The most bytes that a reply adds to each field and value.
const FRAMING_BYTES: usize = 16;

const LONG_KEY: CommandError = CommandError::of("ERR key exceeds the limit of 3 MiB");
const LONG_ENTRY: CommandError =
    CommandError::of("ERR stream entry exceeds the limit of 28 MiB; add several entries");

/// Whether a reply can hold the entry that XADD makes of these arguments.
pub(crate) fn is_readable_entry<'a>(words: impl Iterator<Item = &'a [u8]>) -> bool {
    let sizes = words.map(|word| FRAMING_BYTES + word.len());
    let (bytes, longest) = sizes.fold((0, 0), |(sum, max), size| (sum + size, size.max(max)));
    bytes <= ENTRY_BYTES_MAX || bytes - longest <= OTHER_BYTES_MAX
}

impl Call<'_> {
    /// Checks a command of over [`KEY_BYTES_MAX`].
    #[cold]
    pub(super) fn check_sizes(&self) -> Result<(), CommandError> {
        let Self { args, spec, .. } = self;
        let is_long = |at| Database::split(args.at(at)).1.len() > KEY_BYTES_MAX;
        // A restore sends what a client has stored, under a longer name.
        if self.session.has_stored_keys() || spec.has(PUBSUB) {
            Ok(())
        } else if spec.key_positions(args).any(is_long) {
            Err(LONG_KEY)
        } else if spec.name == "xadd" && !is_readable_entry(args.from(1)) {
            Err(LONG_ENTRY)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_entry_may_have_one_long_value_and_1_mib() {
        let value = vec![0; 64 << 20];
        for excess in [0, 1] {
            let words = [&b"f"[..], &value, &value[..(1 << 20) - 2 * 16 - 1 + excess]];
            assert_eq!(is_readable_entry(words.into_iter()), excess == 0);
        }
    }
}
