//! Reads and writes the frequent requests and responses in place, without an allocation for each.
//! The bytes are those of the derived encoding, which remains the definition of the format.

use bytes::Bytes;

use super::{Attempt, BatchReply, Response, StepKind, append, decode, take};
use crate::bounds::Bounds;
use crate::keys::Space;

/// The start of a [`Request::Run`](super::Request::Run).
const RUN: u8 = 0;
/// The number of steps, and the position of the first.
const ONE_STEP: [u8; 2] = [1, 0];
/// No later step, no lock and no caller's ID.
const SINGLE_END: [u8; 3] = [0; 3];
/// The start of a [`BatchReply::Served`].
const SERVED: u8 = 0;
/// The start of a [`Response::Finished`] with one reply.
const ONE_REPLY: [u8; 3] = [1, 0, 1];
/// The start of a [`Response::Scanned`].
const SCANNED: u8 = 8;
/// A varint has this bit in all its bytes but the last.
const CONTINUES: u8 = 0x80;
const VARINT_BYTES_MAX: usize = 10;
/// The most that a [`Single`] adds to its key and its input.
pub(crate) const SINGLE_OVERHEAD_BYTES: usize = 48;

/// A request with one command or query, and without a caller's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Single<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) is_command: bool,
    pub(crate) input: &'a [u8],
}

impl<'a> Single<'a> {
    /// Returns the first request of `bytes` and the rest, if that request has this form.
    #[inline]
    pub(crate) fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut rest = bytes.strip_prefix(&[RUN])?;
        for _ in 0..3 {
            skip_varint(&mut rest)?;
        }
        // An attempt that was aborted has waited for a lock.
        rest = rest.strip_prefix(&[0])?.strip_prefix(&ONE_STEP)?;
        let key = take_bytes(&mut rest)?;
        let (&kind, mut rest) = rest.split_first()?;
        let (input, is_command) = (take_bytes(&mut rest)?, kind == StepKind::Command as u8);
        let rest = rest.strip_prefix(&SINGLE_END)?;
        (is_command || kind == StepKind::Query as u8)
            .then_some((Self { key, is_command, input }, rest))
    }

    pub(crate) fn kind(self) -> StepKind {
        if self.is_command { StepKind::Command } else { StepKind::Query }
    }

    pub(crate) fn append(self, attempt: Attempt, out: &mut Vec<u8>) {
        let mut head = Head::default();
        for number in [RUN.into(), attempt.started_ms, attempt.router, attempt.serial] {
            head.push(number);
        }
        for number in [attempt.aborts, ONE_STEP[0].into(), ONE_STEP[1].into()] {
            head.push(number.into());
        }
        head.push(self.key.len() as u64);
        out.extend_from_slice(head.as_slice());
        out.extend_from_slice(self.key);
        out.push(self.kind() as u8);
        append_bytes(out, self.input);
        out.extend_from_slice(&SINGLE_END);
    }
}

/// A few varints.
struct Head {
    bytes: [u8; 64],
    len: usize,
}

impl Default for Head {
    fn default() -> Self {
        Self { bytes: [0; 64], len: 0 }
    }
}

impl Head {
    #[inline(always)]
    fn push(&mut self, mut number: u64) {
        while number >= CONTINUES.into() {
            self.bytes[self.len] = number as u8 | CONTINUES;
            (self.len, number) = (self.len + 1, number >> 7);
        }
        self.bytes[self.len] = number as u8;
        self.len += 1;
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// The place of a length or a count that is known only after the bytes that follow it.
#[derive(Clone, Copy)]
struct Placeholder {
    /// The offset of those bytes.
    end: usize,
}

impl Placeholder {
    #[inline]
    fn new(out: &mut Vec<u8>) -> Self {
        out.push(0);
        Self { end: out.len() }
    }

    #[inline]
    fn fill(self, out: &mut Vec<u8>, mut number: usize) {
        let mut at = self.end - 1;
        while number >= CONTINUES.into() {
            out[at] = number as u8 | CONTINUES;
            (at, number) = (at + 1, number >> 7);
            out.insert(at, 0);
        }
        out[at] = number as u8;
    }
}

/// Appends the bytes that `write` appends, with their length. After an error, the caller must cut
/// `out` back.
#[inline]
fn append_with<T, E>(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<T, E>,
) -> Result<T, E> {
    let length = Placeholder::new(out);
    let result = write(out)?;
    length.fill(out, out.len() - length.end);
    Ok(result)
}

/// Writes a [`BatchReply::Served`], one response after another.
pub(crate) struct ServedWriter<'a> {
    out: &'a mut Vec<u8>,
    place: Placeholder,
    count: usize,
}

impl<'a> ServedWriter<'a> {
    pub(crate) fn new(out: &'a mut Vec<u8>) -> Self {
        out.push(SERVED);
        Self { place: Placeholder::new(out), out, count: 0 }
    }

    /// Returns the number of responses.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Returns the size of the responses.
    pub(crate) fn bytes(&self) -> usize {
        self.out.len() - self.place.end
    }

    pub(crate) fn push(&mut self, response: &Response) {
        append(self.out, response);
        self.count += 1;
    }

    /// Adds the response to a [`Single`], whose reply `write` appends. An error adds nothing.
    #[inline]
    pub(crate) fn push_reply<T, E>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.push_with(|out| {
            out.extend_from_slice(&ONE_REPLY);
            append_with(out, write)
        })
    }

    /// Adds a [`Response::Scanned`]. `scan` writes its items, and returns its other two fields. An
    /// error adds nothing.
    pub(crate) fn push_scanned<E>(
        &mut self,
        scan: impl FnOnce(&mut ItemWriter<'_>) -> Result<(Option<Bytes>, bool), E>,
    ) -> Result<(), E> {
        self.push_with(|out| {
            out.push(SCANNED);
            let mut items = ItemWriter { place: Placeholder::new(out), out, count: 0 };
            let end = scan(&mut items)?;
            items.place.fill(items.out, items.count);
            append(out, &end);
            Ok(())
        })
    }

    pub(crate) fn finish(self, bounds: Option<&Bounds>) {
        self.place.fill(self.out, self.count);
        append(self.out, &bounds);
    }

    #[inline]
    fn push_with<T, E>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> Result<T, E>,
    ) -> Result<T, E> {
        let start = self.out.len();
        let result = write(self.out);
        match result.is_ok() {
            true => self.count += 1,
            false => self.out.truncate(start),
        }
        result
    }
}

/// Writes the items of a [`Response::Scanned`].
pub(crate) struct ItemWriter<'a> {
    out: &'a mut Vec<u8>,
    place: Placeholder,
    count: usize,
}

impl ItemWriter<'_> {
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Returns the size of the items, with their lengths.
    pub(crate) fn bytes(&self) -> usize {
        self.out.len() - self.place.end
    }

    /// Adds a key, with the reply that `write` appends. After an error it adds nothing.
    pub(crate) fn push<E>(
        &mut self,
        key: &[u8],
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let start = self.out.len();
        append_bytes(self.out, key);
        append_with(self.out, write).inspect_err(|_| self.out.truncate(start))?;
        self.count += 1;
        Ok(())
    }
}

/// A response as a router receives it. Its replies are slices of the batch's.
#[derive(Debug)]
pub(crate) enum Received {
    /// A [`Response::Finished`] with this one reply.
    Reply(Bytes),
    Other(Box<Response>),
}

impl From<Response> for Received {
    fn from(response: Response) -> Self {
        Self::Other(Box::new(response))
    }
}

impl From<Received> for Response {
    fn from(received: Received) -> Self {
        match received {
            Received::Reply(reply) => Self::Finished(Ok(vec![reply])),
            Received::Other(response) => *response,
        }
    }
}

/// Decodes the reply to a batch, or returns `None` if it is malformed.
pub(crate) fn decode_batch_reply(reply: &Bytes) -> Option<BatchReply<Received>> {
    let Some(mut rest) = reply.strip_prefix(&[SERVED]) else {
        return Some(match decode::<BatchReply>(reply)? {
            BatchReply::Served { .. } => return None,
            BatchReply::Moved(bounds) => BatchReply::Moved(bounds),
            BatchReply::Expired(horizon_ms) => BatchReply::Expired(horizon_ms),
            BatchReply::TooNew => BatchReply::TooNew,
        });
    };
    let take_slice = |rest: &mut &[u8]| take_bytes(rest).map(|it| reply.slice_ref(it));
    let count = take_length(&mut rest)?;
    let mut responses = Vec::with_capacity(count);
    for _ in 0..count {
        responses.push(if let Some(after) = rest.strip_prefix(&ONE_REPLY) {
            rest = after;
            Received::Reply(take_slice(&mut rest)?)
        } else if let Some(after) = rest.strip_prefix(&[SCANNED]) {
            rest = after;
            let count = take_length(&mut rest)?;
            let mut items = Vec::with_capacity(count);
            for _ in 0..count {
                items.push((take_slice(&mut rest)?, take_slice(&mut rest)?));
            }
            let (next, is_locked) = take(&mut rest)?;
            Response::Scanned { items, next, is_locked }.into()
        } else {
            take::<Response>(&mut rest)?.into()
        });
    }
    Some(BatchReply::Served { responses, bounds: decode(rest)? })
}

/// Appends an [`Item`](super::Item).
pub(crate) fn append_item(out: &mut Vec<u8>, space: Space, path: &[u8], value: &[u8]) {
    append(out, &space);
    append_bytes(out, path);
    append_bytes(out, value);
}

/// Takes an [`Item`](super::Item).
pub(crate) fn take_item<'a>(bytes: &mut &'a [u8]) -> Option<(Space, &'a [u8], &'a [u8])> {
    Some((take(bytes)?, take_bytes(bytes)?, take_bytes(bytes)?))
}

#[inline]
pub(crate) fn append_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    Placeholder::new(out).fill(out, bytes.len());
    out.extend_from_slice(bytes);
}

#[inline(always)]
fn skip_varint(bytes: &mut &[u8]) -> Option<()> {
    let last = match bytes.first_chunk() {
        Some(chunk) => {
            let ends = !u128::from_le_bytes(*chunk) & u128::from_le_bytes([CONTINUES; 16]);
            ends.trailing_zeros() as usize / 8
        }
        None => bytes.iter().position(|byte| *byte < CONTINUES)?,
    };
    // The tenth byte has only the highest bit of 64.
    (last < VARINT_BYTES_MAX - 1 || last == VARINT_BYTES_MAX - 1 && bytes[last] <= 1)
        .then(|| *bytes = &bytes[last + 1..])
}

/// Takes a length or a count, which the remaining bytes cannot be fewer than.
#[inline(always)]
fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    let length = match **bytes {
        [low @ ..CONTINUES, ref rest @ ..] => {
            *bytes = rest;
            low.into()
        }
        [low, high @ ..CONTINUES, ref rest @ ..] => {
            *bytes = rest;
            usize::from(low & !CONTINUES) | usize::from(high) << 7
        }
        _ => take(bytes)?,
    };
    (length <= bytes.len()).then_some(length)
}

#[inline(always)]
pub(crate) fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, taken) = (take_length(bytes)?, *bytes);
    *bytes = &taken[length..];
    Some(&taken[..length])
}

#[cfg(test)]
mod tests {
    use super::super::{Request, Run, Step, encode};
    use super::*;

    const LENGTHS: [usize; 7] = [0, 1, 127, 128, 16_383, 16_384, 3 << 20];

    fn run(attempt: Attempt, single: Single<'_>) -> Run {
        let (key, input) = (single.key.to_vec().into(), single.input.to_vec().into());
        let steps = vec![Step { position: 0, key, kind: single.kind(), input }];
        Run { attempt, steps, last_key: None, holds_locks: false, receipt: None }
    }

    #[test]
    fn a_single_has_the_derived_encoding() {
        for (length, number) in LENGTHS.into_iter().zip([0, 127, 128, 1 << 63, 1, 2, u64::MAX]) {
            let attempt = Attempt { started_ms: number, router: number, serial: number, aborts: 0 };
            let input = vec![0x80; length];
            let key = &input[..length.min(4096)];
            let (single, mut out) =
                (Single { key, is_command: length % 2 == 0, input: &input }, vec![]);
            single.append(attempt, &mut out);
            assert!(out == encode(&Request::Run(run(attempt, single))));
            assert!(out.len() <= key.len() + length + SINGLE_OVERHEAD_BYTES);
            assert!((0..out.len().min(300)).all(|end| Single::split(&out[..end]).is_none()));
            out.push(9);
            assert!(Single::split(&out) == Some((single, &[9])));
        }
    }

    #[test]
    fn no_other_run_is_a_single() {
        let changes: [fn(&mut Run); 6] = [
            |run| run.attempt.aborts = 1,
            |run| run.steps.push(run.steps[0].clone()),
            |run| run.steps[0].position = 1,
            |run| run.steps[0].kind = StepKind::QueryIfExists,
            |run| run.last_key = Some(Bytes::new()),
            |run| run.holds_locks = true,
        ];
        for change in changes {
            let attempt = Attempt { started_ms: 0, router: 0, serial: 0, aborts: 0 };
            let mut run = run(attempt, Single { key: b"", is_command: true, input: b"" });
            change(&mut run);
            assert_eq!(Single::split(&[encode(&Request::Run(run)), vec![0; 9]].concat()), None);
        }
    }

    #[test]
    fn responses_have_the_derived_encoding() {
        let (mut out, mut responses) = (Vec::new(), Vec::new());
        let mut writer = ServedWriter::new(&mut out);
        for length in LENGTHS.into_iter().chain([2; 40]) {
            let (reply, key) = (Bytes::from(vec![0x80; length]), Bytes::from_static(b"key"));
            let write = |out: &mut Vec<u8>| {
                out.extend_from_slice(&reply);
                Ok::<_, ()>(())
            };
            let count = if length == 1 { 200 } else { 1 };
            writer.push_reply(write).unwrap();
            writer.push_reply(|out| write(out).and(Err::<(), _>(()))).unwrap_err();
            let scan = |items: &mut ItemWriter<'_>| {
                (0..count).try_for_each(|_| items.push(&key, write)).map(|()| (None, true))
            };
            writer.push_scanned(scan).unwrap();
            writer.push(&Response::Cleaned(length));
            let items = vec![(key, reply.clone()); count];
            responses.push(Response::Finished(Ok(vec![reply])));
            responses.push(Response::Scanned { items, next: None, is_locked: true });
            responses.push(Response::Cleaned(length));
        }
        writer.finish(Some(&Bounds::default()));
        assert!(out == encode(&BatchReply::Served { responses, bounds: Some(Bounds::default()) }));

        let out = Bytes::from(out);
        assert!((0..2000).all(|end| decode_batch_reply(&out.slice(..end)).is_none()));
        let Some(BatchReply::Served { responses, bounds }) = decode_batch_reply(&out) else {
            panic!("it is malformed");
        };
        let responses = Vec::from_iter(responses.into_iter().map(Response::from));
        assert!(out == encode(&BatchReply::Served { responses, bounds }));
    }
}
