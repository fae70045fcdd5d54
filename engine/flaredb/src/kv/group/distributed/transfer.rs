//! Reads and stores the large values that a transaction copies, in steps.
//!
//! A vote or a commit with many fields or pages is a *transfer*. It pauses the transactions and the
//! rest of the entry's messages, and the entry is [repeated](super::super::mail) until it is done.

use std::collections::{BTreeMap, VecDeque};
use std::task::Poll;

use bytes::Bytes;
use engine::Participant;

use super::limits::Limits;
use super::participant::{Data, STORE};
use super::plan::FETCH_VALUE;
use crate::kv::format::codec::Reader;
use crate::kv::group::Kv;
use crate::kv::partition::image::{ImageBuilder, Storing, step_fields};

/// The finished builders, by key.
pub(super) type Images = BTreeMap<Vec<u8>, ImageBuilder>;

/// The progress of a transfer.
#[derive(Debug)]
pub(in crate::kv) enum Transfer {
    Vote(Vote),
    Commit(Commit),
}

#[derive(Debug)]
pub(in crate::kv) struct Vote {
    /// In the order of the vote.
    pending: VecDeque<(Vec<u8>, ImageBuilder)>,
    built: Images,
    /// An upper bound on the bytes that the vote has left for the pending images.
    room: usize,
}

#[derive(Debug)]
pub(in crate::kv) struct Commit {
    /// The answers to the items before the images.
    result: Bytes,
    /// The position of the current image's item in the work.
    offset: usize,
    storing: Option<Storing>,
}

/// Returns the position of the images with which `work` ends, if they may need several steps.
fn start_of_images(work: &[u8]) -> Option<usize> {
    // A field takes at least three bytes.
    let is_long = |start: usize| work.len() - start > 3 * step_fields();
    let (mut reader, mut start) = (Reader(work), 0);
    while is_long(start) && !reader.is_empty() {
        if reader.bytes()?.first() != Some(&STORE) {
            start = work.len() - reader.0.len();
        }
    }
    is_long(start).then_some(start)
}

impl Data<'_> {
    /// Takes a step towards the images that `input` asks for. Returns none if they are small.
    pub(super) fn build_images(&mut self, input: &[u8]) -> Poll<Images> {
        let vote = match self.0.transfer.take().map(|it| *it) {
            Some(Transfer::Vote(vote)) => Some(vote),
            _ => self.begin_vote(input),
        };
        let Some(mut vote) = vote else { return Poll::Ready(Images::new()) };
        let Some((key, mut builder)) = vote.pending.pop_front() else {
            return Poll::Ready(vote.built);
        };
        let partition = self.partition_of(&key).unwrap_or_else(|| unreachable!("it has the key"));
        if builder.step(partition, vote.room) {
            match builder.counted_bytes() {
                Some(bytes) => vote.room = vote.room.saturating_sub(bytes),
                // The vote ends at this key.
                None => vote.pending.clear(),
            }
            vote.built.insert(key, builder);
        } else {
            vote.pending.push_front((key, builder));
        }
        self.0.transfer = Some(Box::new(Transfer::Vote(vote)));
        Poll::Pending
    }

    /// Returns `None` if the vote needs only one step.
    fn begin_vote(&mut self, input: &[u8]) -> Option<Vote> {
        let (mut limits, mut pending, mut fields) = (Limits::default(), VecDeque::new(), 0);
        for (key, item) in Reader(input).list()?.pairs() {
            if item != FETCH_VALUE {
                limits = Limits::of_item(item).unwrap_or(limits);
                continue;
            }
            let partition = self.partition_of(key)?;
            let Some(record) = partition.live_record(key) else { continue };
            let count = record.head().map_or(0, |head| head.fields as usize);
            if record.kind().is_none() && count > limits.fetched_fields {
                // The vote ends at this key.
                break;
            }
            fields += count;
            pending.extend(ImageBuilder::new(partition, key).map(|it| (key.to_vec(), it)));
        }
        let room = limits.fetched_bytes;
        (fields >= step_fields()).then_some(Vote { pending, built: Images::new(), room })
    }

    /// Takes a step of [`Participant::commit`].
    pub(super) fn commit_in_steps(&mut self, work: &[u8]) -> Poll<Bytes> {
        let mut commit = match self.0.transfer.take().map(|it| *it) {
            Some(Transfer::Commit(commit)) => commit,
            _ => {
                let Some(offset) = start_of_images(work) else {
                    return Poll::Ready(self.commit(work));
                };
                Commit { result: self.commit(&work[..offset]), offset, storing: None }
            }
        };
        let (mut items, mut budget) = (Reader(&work[commit.offset..]), step_fields());
        while let Some([STORE, operands @ ..]) = items.bytes() {
            budget -= self.store_some(operands, &mut commit.storing, budget).unwrap_or(0);
            if commit.storing.is_some() {
                self.0.transfer = Some(Box::new(Transfer::Commit(commit)));
                return Poll::Pending;
            }
            commit.offset = work.len() - items.0.len();
        }
        Poll::Ready(commit.result)
    }

    /// Stores up to `budget` fields of an item, and returns their number. Sets `progress` if more
    /// remain.
    fn store_some(
        &mut self,
        operands: &[u8],
        progress: &mut Option<Storing>,
        budget: usize,
    ) -> Option<usize> {
        let mut reader = Reader(operands);
        let (key, image) = (reader.bytes()?, reader.rest());
        let partition = self.0.partition_to_write(key)?;
        let mut storing = progress.take().or_else(|| partition.begin_store(key, image, 0, 0))?;
        let count = partition.store_fields(&mut storing, image, budget)?;
        *progress = (!storing.is_done()).then_some(storing);
        Some(count)
    }
}

impl Kv {
    pub(in crate::kv) fn step_transfer(&mut self) {
        self.transact_in_steps(|all, data| all.step(data));
    }

    /// Takes all remaining steps, for a caller that cannot pause.
    pub(super) fn finish_transfers(&mut self) {
        while self.transfer.is_some() {
            self.step_transfer();
        }
    }
}
