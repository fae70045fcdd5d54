//! OBJECT and MEMORY: the encoding and memory usage of a value.

use super::{Call, CommandError, CommandResult, Spec};
use crate::kv::Query;
use crate::kv::query::KeyFact;
use crate::spec::{Keys, Meta, READ, tip};

/// The number of hash fields sampled by default.
const SAMPLES: u64 = 5;

pub(super) const COMMANDS: &[Spec] = &[Meta::new("object", -2, Keys::at(2), READ)
    .summary("Inspects how a value is stored.")
    .key_use(&["RO"])
    .with_subcommands(OBJECT)];

pub(super) const SERVER_COMMANDS: &[Spec] = &[Meta::new("memory", -2, Keys::at(2), READ)
    .summary("Reports a key's memory usage.")
    .key_use(&["RO"])
    .with_subcommands(MEMORY)];

const OBJECT: &[Spec] = &[
    Meta::sub("encoding", 3)
        .docs("key", "Returns the encoding that Redis would use.")
        .tips(&[tip::VARIES])
        .run(|call| ask(call, KeyFact::Encoding)),
    Meta::sub("refcount", 3)
        .docs("key", "Returns the reference count, which is always 1.")
        .tips(&[tip::VARIES])
        .run(|call| ask(call, KeyFact::References)),
    Meta::sub("idletime", 3)
        .docs("key", "Returns an error; idle time is not tracked.")
        .tips(&[tip::VARIES])
        .run(idletime),
    Meta::sub("freq", 3)
        .docs("key", "Returns an error; access frequency is not tracked.")
        .tips(&[tip::VARIES])
        .run(|call| ask(call, KeyFact::Frequency)),
];

const MEMORY: &[Spec] = &[Meta::sub("usage", -3)
    .docs("key [SAMPLES count]", "Estimates a key's memory usage in bytes.")
    .run(usage)];

fn ask(call: &mut Call<'_>, fact: KeyFact) -> CommandResult {
    call.read(&Query::Fact { key: call.args.at(2), fact })
}

/// Nothing is ever evicted, so access times are not tracked.
fn idletime(call: &mut Call<'_>) -> CommandResult {
    ask(call, KeyFact::Idleness)
}

fn usage(call: &mut Call<'_>) -> CommandResult {
    let mut samples = SAMPLES;
    for place in (3..call.args.len()).step_by(2) {
        if !call.is(place, "samples") || place + 1 == call.args.len() {
            return Err(CommandError::SYNTAX);
        }
        samples = u64::try_from(call.integer(place + 1)?).map_err(|_| CommandError::SYNTAX)?;
    }
    ask(call, KeyFact::Memory { samples })
}
