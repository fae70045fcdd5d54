//! A command that may block, and the requests that its connection derives from it.

use bytes::Bytes;
use engine::Op;

use super::table::{WaiterId, Wanted};
use crate::kv::format::codec::{put_bytes, put_value, start};
use crate::kv::format::kind::Kind;
use crate::kv::format::{Answer, query};
use crate::kv::group::resend::aborting;
use crate::kv::partition::request::Envelope;
use crate::kv::partition::sessions::Numbered;
use crate::kv::partition::types::{Args, Operation, is_null};
use crate::spec::{BLOCKING, Keys};

#[derive(Debug)]
pub(crate) struct BlockingCommand {
    /// The encoded [`Operation`].
    data: Bytes,
    once: Option<Numbered>,
    wanted: Wanted,
    /// The keys that it waits for. A destination is not among them.
    keys: Vec<Bytes>,
    /// Zero if there is no timeout.
    timeout_ms: u64,
    /// For XREAD, the ID to read after in each stream.
    ids: Vec<Vec<u8>>,
}

impl BlockingCommand {
    /// Returns `None` if the request never blocks, and the error reply if it is invalid.
    pub(crate) fn new(op: &Op) -> Option<Result<Self, Bytes>> {
        let (Op::Write(request) | Op::Read(request)) = op else { return None };
        let envelope = Envelope::of_op(op);
        let (data, once) = (request.slice_ref(envelope.inner_bytes()), envelope.once());
        let operation = Operation::of_request(&data).filter(|it| it.command().has(BLOCKING))?;
        let (args, mut positions) = (operation.args(), operation.key_positions());
        let (timeout_ms, mut ids) = (timeout_of(&operation, &args)?, Vec::new());
        let has_group = operation.command().keys == Keys::Streams { has_group: true };
        // Without its key, XREADGROUP always fails. Its first attempt checks the arguments.
        let reply = (!has_group).then(|| operation.reply_without_keys());
        if let Some(error) = reply.filter(|reply| !is_null(reply)) {
            return Some(Err(error.into()));
        }
        match operation.command().keys {
            Keys::Streams { has_group: false } => {
                ids.extend(args.from(args.len() - positions.len()).iter().map(|id| id.to_vec()));
            }
            Keys::Range { last: 2, .. } => positions.truncate(1),
            _ => {}
        }
        let wanted = match operation.id().family().kind()? {
            Kind::List => Wanted::List,
            Kind::SortedSet => Wanted::SortedSet,
            Kind::Stream if has_group => Wanted::Group(operation.group_name()?.to_vec()),
            Kind::Stream => Wanted::Stream,
            Kind::Set => unreachable!("no set command blocks"),
        };
        let keys = positions.iter().map(|at| data.slice_ref(args.at(*at))).collect();
        Some(Ok(Self { data: data.clone(), once, wanted, keys, timeout_ms, ids }))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(|key| &key[..])
    }

    pub(crate) fn timeout_ms(&self) -> Option<u64> {
        Some(self.timeout_ms).filter(|ms| *ms > 0)
    }

    pub(crate) fn is_read(&self) -> bool {
        self.wanted == Wanted::Stream
    }

    /// Whether it is under `FLARE.ONCE`.
    pub(crate) fn has_session(&self) -> bool {
        self.once.is_some()
    }

    /// Whether it needs an attempt although no poll finds an element. A session may have its reply,
    /// and XREADGROUP creates its consumer and may return pending entries.
    pub(crate) fn attempts_first(&self) -> bool {
        self.has_session() || matches!(self.wanted, Wanted::Group(_))
    }

    /// Whether every `$` has been replaced by an ID.
    pub(crate) fn is_resolved(&self) -> bool {
        self.ids.iter().all(|id| id != b"$")
    }

    /// Replaces the `$` of the key at `position`, if it still has one.
    pub(crate) fn resolve_last_id(&mut self, position: usize, id: &[u8]) {
        if let Some(unresolved) = self.ids.get_mut(position).filter(|id| *id == b"$") {
            *unresolved = id.to_vec();
        }
    }

    /// Encodes the poll of the keys at `positions`.
    pub(crate) fn poll(&self, waiter: WaiterId, positions: &[usize], stamp: u64) -> Bytes {
        let mut out = start(query::POLL, stamp, 64);
        put_value(&mut out, &(waiter, &self.wanted));
        for position in positions {
            put_bytes(&mut out, &self.keys[*position]);
            put_bytes(&mut out, self.ids.get(*position).map_or(b"", |id| id));
        }
        out.into()
    }

    /// The request that runs the command without blocking.
    pub(crate) fn attempt(&self, stamp: u64) -> Op {
        let operation = Operation::of_request(&self.data);
        let operation = operation.unwrap_or_else(|| unreachable!("it was decoded before"));
        let mut words = operation.args().from(0).to_vec();
        words.truncate(words.len() - self.ids.len());
        words.extend(self.ids.iter().map(Vec::as_slice));
        let data = operation.with_words(stamp, &words);
        if self.is_read() { Op::Read(data) } else { self.write(data, stamp) }
    }

    /// The request that ends a wait under `FLARE.ONCE`. The session caches its null reply, so that
    /// a duplicate that is still blocked cannot take an element afterwards.
    pub(crate) fn closing(&self, stamp: u64) -> Op {
        self.write(aborting(&self.keys[0], stamp), stamp)
    }

    fn write(&self, entry: Bytes, stamp: u64) -> Op {
        Op::Write(match self.once {
            Some(once) => once.wrap(&entry, stamp),
            None => entry,
        })
    }

    /// Whether an attempt has found nothing, so that the wait goes on.
    pub(crate) fn is_empty_reply(reply: &[u8]) -> bool {
        is_null(reply)
    }

    pub(crate) fn is_timeout_reply(reply: &[u8]) -> bool {
        Answer::decode(reply) == Some(Answer::Changed)
    }
}

/// The timeout in milliseconds, or `None` for a read of streams without BLOCK. An invalid one
/// counts as 0; the command itself reports it.
fn timeout_of(operation: &Operation<'_>, args: &Args<'_>) -> Option<u64> {
    let position = match operation.command().keys {
        Keys::Counted { .. } => 1,
        Keys::Streams { .. } => {
            let position = operation.stream_option("block")?;
            return Some(args.integer(position).map_or(0, i64::unsigned_abs));
        }
        _ => args.len() - 1,
    };
    Some(args.timeout(position).unwrap_or(0))
}
