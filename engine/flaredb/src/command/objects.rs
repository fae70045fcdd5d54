//! OBJECT and MEMORY: the encoding and memory usage of a value.

use super::{Call, CommandError, CommandResult, Sub};
use crate::kv::Query;
use crate::kv::query::KeyFact;

/// Fields of a hash that are looked at if no number is given.
const SAMPLES: u64 = 5;

pub(super) static OBJECT: [Sub; 4] = [
    Sub { name: "encoding", arity: 3, run: encoding },
    Sub { name: "refcount", arity: 3, run: refcount },
    Sub { name: "idletime", arity: 3, run: idletime },
    Sub { name: "freq", arity: 3, run: freq },
];

fn ask(call: &mut Call<'_>, fact: KeyFact) -> CommandResult {
    call.read(&Query::Fact { key: call.args.at(2), fact })
}

fn encoding(call: &mut Call<'_>) -> CommandResult {
    ask(call, KeyFact::Encoding)
}

fn refcount(call: &mut Call<'_>) -> CommandResult {
    ask(call, KeyFact::References)
}

/// Nothing is ever evicted, so nobody notes when a key was used.
fn idletime(call: &mut Call<'_>) -> CommandResult {
    ask(call, KeyFact::Idleness)
}

fn freq(call: &mut Call<'_>) -> CommandResult {
    ask(call, KeyFact::Frequency)
}

pub(super) static MEMORY: [Sub; 1] = [Sub { name: "usage", arity: -3, run: usage }];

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
