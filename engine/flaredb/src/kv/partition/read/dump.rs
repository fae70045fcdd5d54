//! Evaluates DUMP of a large value in steps.

use std::io;
use std::ops::ControlFlow;

use super::{ANSWER_BYTES_MAX, TOO_LONG};
use crate::kv::format::answer::{bulk, error};
use crate::kv::format::record::Record;
use crate::kv::partition::Partition;
use crate::kv::partition::types::{Contents, STEP_ELEMENTS, Suspended};
use crate::kv::storage::fields::field;
use crate::rdb::{Counted, PartialPayload};

/// A DUMP between two of its steps.
pub(in crate::kv) struct Dump {
    payload: PartialPayload,
    /// The rank of the next element, or the place of the next hash field.
    next: u64,
}

impl Partition {
    /// Begins the answer. Returns `None` for a value that is dumped at once: a small one, a stream
    /// or a hash with field TTLs.
    pub(super) fn begin_dump(&self, record: &Record, reply: &mut Vec<u8>) -> Option<Dump> {
        let (kind, count) = match self.collection(record).map(|it| it.contents()) {
            None => (Counted::Hash, record.head().filter(|head| !head.has_ttl)?.fields),
            Some(Contents::List(len, _)) => (Counted::List, len),
            Some(Contents::Set(len, _)) => (Counted::Set, len),
            Some(Contents::SortedSet(len, _)) => (Counted::SortedSet, len),
            Some(_) => return None,
        };
        (count > STEP_ELEMENTS).then(|| {
            self.gauges.hits.add(1);
            bulk(reply, b"");
            Dump { payload: PartialPayload::begin(kind, count, reply), next: 0 }
        })
    }

    /// Appends the next elements. Returns `None` once `reply` is the whole answer.
    pub(super) fn continue_dump(
        &self,
        record: &Record,
        Dump { mut payload, next: from }: Dump,
        reply: &mut Vec<u8>,
    ) -> Option<Dump> {
        let mut next = None;
        payload.append(reply, |out| {
            next = match self.collection(record).map(|it| it.contents_from(from)) {
                None => {
                    let (fields, next) = self.fields_from(record, from);
                    for record in fields {
                        out.put_string(field(record))?;
                        out.put_string(record.value())?;
                    }
                    next
                }
                Some(Contents::List(_, all)) => {
                    put_step(all, from, |it| out.put_string(it).map(|()| it.len()))?
                }
                Some(Contents::Set(_, all)) => {
                    put_step(all, from, |it| out.put_string(&it).map(|()| it.len()))?
                }
                Some(Contents::SortedSet(_, all)) => put_step(all, from, |(it, score)| {
                    out.put_scored(&it, score).map(|()| it.len())
                })?,
                Some(_) => unreachable!("a value does not change during a read"),
            };
            Ok(())
        });
        if reply.len() > ANSWER_BYTES_MAX {
            reply.clear();
            error(reply, TOO_LONG);
        } else if let Some(next) = next {
            return Some(Dump { payload, next });
        } else {
            payload.finish(reply);
        }
        None
    }

    /// Returns the fields of one step, and the place of the next field.
    fn fields_from(&self, hash: &Record, from: u64) -> (Vec<&Record>, Option<u64>) {
        let (mut fields, mut bytes) = (Vec::new(), 0);
        let next = hash.head().and_then(|head| {
            self.fields.page(head.hash, from, STEP_ELEMENTS as usize, |record| {
                fields.push(record);
                bytes += record.packed().len();
                match bytes {
                    ..Suspended::STEP_BYTES => ControlFlow::Continue(()),
                    _ => ControlFlow::Break(()),
                }
            })
        });
        (fields, next)
    }
}

/// Passes the elements of one step to `put`, which returns their sizes. Returns the rank of the
/// next element, given that of the first.
fn put_step<T>(
    elements: impl Iterator<Item = T>,
    first: u64,
    mut put: impl FnMut(T) -> io::Result<usize>,
) -> io::Result<Option<u64>> {
    let mut bytes = 0;
    for (count, element) in (0..).zip(elements) {
        if count == STEP_ELEMENTS || bytes >= Suspended::STEP_BYTES {
            return Ok(Some(first + count));
        }
        bytes += put(element)?;
    }
    Ok(None)
}
