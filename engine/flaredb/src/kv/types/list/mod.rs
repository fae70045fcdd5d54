//! Lists.

use super::{Collection, Command, Contents};

pub(super) const COMMANDS: &[Command] = &[];

pub(super) fn encoding(_: Collection<'_>) -> &'static str {
    unreachable!("no command creates this type")
}

pub(super) fn contents(_: Collection<'_>) -> Contents<'_> {
    unreachable!("no command creates this type")
}
