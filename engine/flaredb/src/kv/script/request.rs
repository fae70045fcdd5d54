//! The encoding of script calls and of the requests that contain them.
//!
//! Both have the header of an entry, with operation codes that no command version includes. A
//! leader that does not evaluate them therefore refuses them as too new.
//!
//! | operation | operands |
//! |---|---|
//! | call | Flags (1 byte), key count (varint), the list of SHA-1, source, keys and arguments |
//! | request | Its ID (8 bytes), its first key (length-prefixed), the call or enclosing entry |

use bytes::Bytes;

use crate::kv::Write;
use crate::kv::codec::{List, Reader, header, listing, put_bytes, put_varint, start};
use crate::kv::entry::{self, Step};
use crate::kv::keys::Keys;
use crate::kv::sessions::Numbered;

const CALL: u8 = 254;
const REQUEST: u8 = 255;

const RESP3: u8 = 1;
const READ_ONLY: u8 = 1 << 1;

/// One EVAL.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ScriptCall<'a> {
    pub(crate) sha: &'a [u8],
    pub(crate) source: &'a [u8],
    pub(crate) keys: Vec<&'a [u8]>,
    pub(crate) args: Vec<&'a [u8]>,
    pub(crate) is_resp3: bool,
    pub(crate) is_read_only: bool,
}

impl<'a> ScriptCall<'a> {
    pub(crate) fn encode(&self) -> Bytes {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let mut head = vec![flag(self.is_resp3, RESP3) | flag(self.is_read_only, READ_ONLY)];
        put_varint(&mut head, self.keys.len() as u64);
        let words = [&self.sha, &self.source].into_iter().chain(&self.keys).chain(&self.args);
        listing(CALL, 0, &head, words.copied())
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (CALL, _, operands) = header(bytes)? else { return None };
        let mut reader = Reader(operands);
        let (flags, count) = (reader.u8()?, usize::try_from(reader.varint()?).ok()?);
        let mut words = reader.list().filter(|words| count < words.len().saturating_sub(1))?.iter();
        Some(Self {
            sha: words.next()?,
            source: words.next()?,
            keys: words.by_ref().take(count).collect(),
            args: words.collect(),
            is_resp3: flags & RESP3 != 0,
            is_read_only: flags & READ_ONLY != 0,
        })
    }
}

/// Whether an entry is a bare script call.
pub(crate) fn is_call(entry: &[u8]) -> bool {
    entry.get(1) == Some(&CALL)
}

/// Whether an entry is a request for the leader's evaluation.
#[inline]
pub(in crate::kv) fn is_evaluated(entry: &[u8]) -> bool {
    entry.get(1) == Some(&REQUEST)
}

/// Whether an entry is a script call or contains one.
#[inline]
pub(crate) fn has_script(entry: &[u8]) -> bool {
    match entry.get(1) {
        Some(
            &(entry::ONCE | entry::TRANSACTION | entry::CHECKED_ONCE | entry::CHECKED_TRANSACTION),
        ) => {
            let is_script = |step: Step<'_>| matches!(step, Step::Write(entry) if is_call(entry));
            Body::of(entry).steps().any(is_script)
        }
        _ => is_call(entry),
    }
}

/// An entry, divided into its session numbers and its commands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Body<'a> {
    pub(super) once: Option<Numbered>,
    /// The entry without its session numbers.
    pub(super) inner: &'a [u8],
    /// The watched keys and the steps, if that is a transaction.
    pub(super) transaction: Option<(List<'a>, List<'a>)>,
}

impl<'a> Body<'a> {
    pub(super) fn of(entry: &'a [u8]) -> Self {
        let (once, inner) = Numbered::split(entry);
        let transaction = match Write::decode(inner) {
            Some((_, Write::Transaction { watched, steps })) => Some((watched, steps)),
            _ => None,
        };
        Self { once, inner, transaction }
    }

    pub(super) fn watched(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.transaction.into_iter().flat_map(|(watched, _)| watched.pairs())
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = Step<'a>> + use<'a> {
        let only = self.transaction.is_none().then_some(Step::Write(self.inner));
        let steps = self.transaction.into_iter().flat_map(|(_, steps)| steps.iter());
        steps.filter_map(Step::decode).chain(only)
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
    /// Returns the declared keys in order, with repetitions. The first one locates the session.
    ///
    /// Some libraries declare empty keys as placeholders. These are left out, and are discovered
    /// like undeclared keys if a script does use them.
    pub(crate) fn keys_of(entry: &'a [u8]) -> Vec<&'a [u8]> {
        Self::collect_keys(entry, true)
    }

    /// Whether an entry is under `FLARE.ONCE`.
    pub(crate) fn is_once(entry: &[u8]) -> bool {
        Body::of(entry).once.is_some()
    }

    /// Like [`Request::keys_of`], without the keys that only other commands name.
    pub(crate) fn evaluated_keys(entry: &'a [u8]) -> Vec<&'a [u8]> {
        Self::collect_keys(entry, false)
    }

    fn collect_keys(entry: &'a [u8], has_commands: bool) -> Vec<&'a [u8]> {
        let (body, mut keys) = (Body::of(entry), Vec::new());
        for step in body.steps() {
            match step {
                Step::Write(call) if is_call(call) => {
                    let declared = ScriptCall::decode(call).into_iter().flat_map(|call| call.keys);
                    keys.extend(declared.filter(|key| !key.is_empty()));
                }
                _ if has_commands => Keys::of_request(step).for_each(&mut |key| keys.push(key)),
                _ => {}
            }
        }
        keys.extend(body.watched().map(|(key, _)| key));
        keys
    }

    /// Encodes the request for the leader of the slot of `first_key`.
    pub(crate) fn encode(&self, first_key: &[u8]) -> Bytes {
        let mut out = start(REQUEST, 0, 13 + first_key.len() + self.entry.len());
        out.extend_from_slice(&self.id.to_le_bytes());
        put_bytes(&mut out, first_key);
        out.extend_from_slice(self.entry);
        out.into()
    }

    /// Returns the request and its first key.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (REQUEST, _, operands) = header(bytes)? else { return None };
        let mut reader = Reader(operands);
        let (id, first_key) = (reader.u64()?, reader.bytes()?);
        Some((Self { id, entry: reader.rest() }, first_key))
    }
}
