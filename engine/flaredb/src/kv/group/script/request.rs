//! The request that asks a leader to evaluate script calls.
//!
//! Like a call, it has an operation code that no command version includes. Its operands are its ID
//! (8 bytes), its first key (length-prefixed), and the call or the enclosing entry.

use bytes::Bytes;

use crate::kv::format::codec::Operand::{Fixed, Prefixed, Raw};
use crate::kv::format::codec::{Reader, encode, header};
use crate::kv::format::entry::Step;
use crate::kv::format::script_call::ScriptCall;
use crate::kv::partition::request::Envelope;

const REQUEST: u8 = 255;

/// Whether an entry is a request for the leader's evaluation.
#[inline]
pub(in crate::kv) fn is_evaluated(entry: &[u8]) -> bool {
    entry.get(1) == Some(&REQUEST)
}

/// The limit on the keys of a request across slots.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyLimit {
    /// The most keys that its effects entry may name, counting repetitions.
    pub(crate) named: usize,
    pub(crate) refusal: &'static str,
}

impl KeyLimit {
    const SCRIPT: Self = Self {
        named: 10_000,
        refusal: "ERR a script may use 2500 keys across groups, and name 10000 across slots; \
                  nothing was changed. Give the keys one hash tag",
    };
    /// SORT only reads the keys of its patterns, so each takes less time.
    const SORT: Self = Self {
        named: 100_000,
        refusal: "ERR SORT may read 25000 keys across groups, or 100000 across slots; nothing was \
                  changed. Give the keys one hash tag",
    };
    const COMMAND: Self = Self {
        refusal: "ERR a transaction with RESTORE or a keyspace command may copy 25000 keys and \
                  name 100000; nothing was changed. Send that command outside MULTI",
        ..Self::SORT
    };

    pub(crate) fn of(entry: &[u8]) -> Self {
        if Envelope::of_entry(entry).has_command_call() {
            return Self::COMMAND;
        }
        let is_lua = |step| match step {
            Step::Write(call) => ScriptCall::decode(call).is_some_and(|call| !call.is_sort),
            _ => false,
        };
        if Envelope::of_entry(entry).steps().any(is_lua) { Self::SCRIPT } else { Self::SORT }
    }

    /// The most keys that are copied. Each takes up to three steps of a distributed read.
    pub(crate) fn copied(self) -> usize {
        self.named / 4
    }
}

/// A script call, or a transaction with script calls, possibly under `FLARE.ONCE`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    /// Identifies the client's command, and seeds its random numbers.
    pub(crate) id: u64,
    pub(crate) entry: &'a [u8],
}

impl<'a> Request<'a> {
    pub(super) fn envelope(&self) -> Envelope<'a> {
        Envelope::of_entry(self.entry)
    }

    /// Encodes the request for the leader of the slot of `first_key`.
    pub(crate) fn encode(&self, first_key: &[u8]) -> Bytes {
        encode(REQUEST, 0, &[Fixed(self.id as i64), Prefixed(first_key), Raw(self.entry)])
    }

    /// Returns the request and its first key.
    pub(in crate::kv) fn decode(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (REQUEST, _, operands) = header(bytes)? else { return None };
        let mut reader = Reader(operands);
        let (id, first_key) = (reader.u64()?, reader.bytes()?);
        Some((Self { id, entry: reader.rest() }, first_key))
    }
}
