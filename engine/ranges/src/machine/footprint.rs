//! The keys that an entry may change, and those that a query reads.
//!
//! A read depends only on the bounds of its range, and on the rows and write locks of its keys. A
//! transaction commits elsewhere only after its locks here, so a read finds either such a lock or
//! the entry that takes it. Splits and merges change the bounds, and conflict with every read.

use engine::Footprint;

use super::write_set::{self, Change, Operation, WrittenKeys};
use crate::keys::{Space, parse_path};
use crate::plant::Plant;
use crate::wire::request::{Deliver, Fire, IsHeld, Read, Unlock, Watch};
use crate::wire::{self, Claim, Class, Entry, Mode, Query, Request, Single, WRITE_SET_FORMAT};

/// A larger batch is not examined, because decoding copies it on the shard's thread.
const BATCH_BYTES_MAX: usize = 64 << 10;

/// Returns `None` if the entry may change any key.
pub(super) fn add_entry(entry: &[u8], footprint: &mut Footprint) -> Option<()> {
    let (class, mut body) = Class::of(entry)?;
    if class.format != WRITE_SET_FORMAT || Entry::is_evaluated(entry) {
        small_body(entry)?;
    }
    match wire::take::<Entry>(&mut body)? {
        Entry::WriteSet { hash: None, .. } => return add_write_set(body, footprint),
        Entry::Part(_) => return Some(()),
        Entry::Batch(_) => {}
        // A query with a time must wait for it, even if it writes no key.
        Entry::TimedBatch(header, _) => footprint.add_key(&header.anchor),
        Entry::Compare | Entry::Sweep { .. } => return Some(()),
        _ => return None,
    }
    while !body.is_empty() {
        if let Some((single, rest)) = Single::split(body) {
            single.is_command.then(|| footprint.add_key(single.key));
            body = rest;
            continue;
        }
        let request = match wire::take::<Request>(&mut body)? {
            Request::Compared(compared) => *compared.request,
            request => request,
        };
        match request {
            Request::Run(run) => {
                let commands = run.steps.iter().filter(|step| step.is_command());
                commands.for_each(|step| footprint.add_key(&step.key));
            }
            Request::Part(part) => {
                let writers = part.claims.iter().filter(|claim| claim.has_commands());
                writers.for_each(|claim| footprint.add_key(&claim.key));
            }
            Request::Unlock(Unlock { keys, .. }) => {
                keys.iter().for_each(|key| footprint.add_key(key))
            }
            Request::Fire(Fire { key, .. }) => footprint.add_key(&key),
            Request::Deliver(Deliver { shipment, .. }) => footprint.add_key(&shipment.target),
            // These change neither rows, nor locks that hold changes.
            Request::Tick(_)
            | Request::Take(_)
            | Request::Settle(_)
            | Request::Discard(_)
            | Request::Resolve(_)
            | Request::Forget(_)
            | Request::Reject(_)
            | Request::Bind(_)
            | Request::Heartbeat(_)
            | Request::Challenge(_)
            | Request::UnlockSpans(_)
            | Request::Rewrite(_)
            | Request::Pause(_)
            | Request::Pin(_) => {}
            Request::UnlockAll(_)
            | Request::Scan(_)
            | Request::Stream(_)
            | Request::Read(_)
            | Request::Unlocked(_)
            | Request::Compared(_)
            | Request::IsHeld(_)
            | Request::Failures(_)
            | Request::Watch(_)
            | Request::Clear(_) => {
                return None;
            }
        }
    }
    Some(())
}

fn add_write_set(mut rest: &[u8], footprint: &mut Footprint) -> Option<()> {
    let (header, _) = write_set::take_start(&mut rest)?;
    if header.time_ms.is_some() {
        // A query with a time must wait for it, and conflicts with any key.
        footprint.add_key(b"");
    }
    let mut written = WrittenKeys::default();
    while !rest.is_empty() {
        let change = Change::take(&mut rest)?;
        let is_read = match change.space {
            Space::Rows => !Plant::WriteSetHasNoFootprint.is_enabled(),
            // An exclusive lock has no name. A waiter asks for the end of any lock.
            Space::Locks => {
                change.operation == Operation::Delete || parse_path(change.path).1.is_empty()
            }
            _ => false,
        };
        if is_read && change.has_several_keys() {
            return None;
        }
        if let Some(key) = is_read.then(|| written.add(change.path)).flatten() {
            footprint.add_key(key);
        }
    }
    Some(())
}

/// Returns `None` if the query may read any key, as a scan does, or the log's time.
pub(super) fn add_query(query: &[u8], footprint: &mut Footprint) -> Option<()> {
    let mut body = small_body(query)?;
    let Query::Batch = wire::take::<Query>(&mut body)? else { return None };
    while !body.is_empty() {
        if let Some((single, rest)) = Single::split(body) {
            footprint.add_key(single.key);
            body = rest;
            continue;
        }
        let is_span = |claim: &Claim| matches!(claim.mode, Mode::Span(_));
        match wire::take::<Request>(&mut body)? {
            Request::Run(run) => run.steps.iter().for_each(|step| footprint.add_key(&step.key)),
            Request::Read(Read { claims, .. }) if !claims.iter().any(is_span) => {
                claims.iter().for_each(|claim| footprint.add_key(&claim.key));
            }
            Request::IsHeld(IsHeld { key, .. }) | Request::Watch(Watch { key, .. }) => {
                footprint.add_key(&key)
            }
            _ => return None,
        }
    }
    Some(())
}

fn small_body(framed: &[u8]) -> Option<&[u8]> {
    Class::of(framed).map(|(_, body)| body).filter(|body| body.len() <= BATCH_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::bounds::KeyRange;
    use crate::machine::Machine;
    use crate::wire::{Attempt, BatchHeader, Run, SPLIT_PREFIX, Step, StepKind, request};

    const ATTEMPT: Attempt = Attempt { started_ms: 0, router: 0, serial: 0, aborts: 0 };

    fn run(kind: StepKind, key: &'static str) -> Request {
        let steps = vec![Step { position: 0, key: key.into(), kind, input: Bytes::new() }];
        let attempt = ATTEMPT;
        Request::Run(Run { attempt, steps, last_key: None, holds_locks: false, receipt: None })
    }

    /// Returns a batch in which `request` follows a write to the key `z`.
    fn batch(request: impl Into<Request>) -> Vec<u8> {
        let header = BatchHeader {
            anchor: Bytes::new(),
            router: 0,
            slot: 0,
            sequence: 0,
            issued_ms: 0,
            unix_ms: 0,
            retention_ms: 0,
        };
        Class::INTERNAL.frame(&(Entry::Batch(header), run(StepKind::Command, "z"), request.into()))
    }

    fn conflicts(entry: &[u8], request: impl Into<Request>) -> bool {
        let machine = engine::internal::bare::disk_placeholder::<Machine>();
        let (mut written, mut read) = (Footprint::default(), Footprint::default());
        machine.command_footprint(entry, &mut written);
        machine.query_footprint(&Class::INTERNAL.frame(&(Query::Batch, request.into())), &mut read);
        written.conflicts_with(&read)
    }

    #[test]
    fn a_read_conflicts_with_changes_to_its_keys_or_the_bounds() {
        let (attempt, has_committed) = (ATTEMPT, true);
        for (entry, expected) in [
            (batch(run(StepKind::Command, "a")), true),
            (batch(run(StepKind::Command, "b")), false),
            (batch(run(StepKind::Query, "a")), false),
            (batch(request::Unlock { keys: vec!["a".into()], attempt, has_committed }), true),
            (batch(request::UnlockAll { key: "b".into(), attempt, has_committed }), true),
            (Entry::RetireIfEmpty.encode().to_vec(), true),
            (SPLIT_PREFIX.to_vec(), true),
        ] {
            assert_eq!(conflicts(&entry, run(StepKind::Query, "a")), expected, "{entry:?}");
            let range = KeyRange::new(Bytes::new(), None);
            assert!(conflicts(&entry, request::Scan { range, query: Bytes::new(), limit: 1 }));
        }
    }
}
