//! The spans in which scans have found only tombstones, so that later scans jump over them.
//!
//! The first row of a queue lies behind the tombstones of all rows that were taken, until
//! compaction removes those. With this cache, scans pass over each of them about once. They no
//! longer read the blocks in between, and so leave any damage of those to the scrub.
//!
//! A put divides the span that has its key, before any snapshot sees the put. A scan may report a
//! span long after its snapshot was taken, so it first *claims* the span, and then looks for newer
//! puts in the memtable. A batch enters the memtable before it comes here, so either that search
//! finds it, or it revokes the claim.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Mutex;

use lsm_tree::SeqNo;

use crate::bounds::successor;
use crate::spans::{Order, Span, Spans};
use crate::sync::lock;

/// Beyond this, the half that was used longest ago is dropped.
const BYTES_MAX: usize = 1 << 20;
/// The memory of a segment, beyond its keys.
const SEGMENT_BYTES: usize = 128;
/// A joined segment serves only the snapshots that all of its parts serve. So this many of the
/// newest in a span stay apart, and a snapshot that is slightly older can still use the others.
const RECENT_SEGMENTS: usize = 8;

#[derive(Default)]
pub(super) struct EmptySpans(Mutex<State>);

#[derive(Default)]
struct State {
    /// By their starts. They do not overlap.
    segments: BTreeMap<Vec<u8>, Segment>,
    bytes: usize,
    uses: u64,
    /// One scan at a time adds a span. The others leave theirs to later scans.
    claim: Option<Claim>,
}

/// Keys that have no value in any snapshot from `since` on.
#[derive(Clone)]
struct Segment {
    end: Vec<u8>,
    since: SeqNo,
    /// The value of `State::uses` when it was last used.
    used: u64,
}

struct Claim {
    span: Span,
    is_revoked: bool,
}

impl EmptySpans {
    /// Returns the far bound of the keys from `key` on that have no value in the snapshot `seqno`:
    /// their end, or their start for a descending scan.
    pub(super) fn bound(&self, key: &[u8], order: Order, seqno: SeqNo) -> Option<Vec<u8>> {
        let State { segments, uses, .. } = &mut *lock(&self.0);
        *uses += 1;
        let first = segment_at(segments, key)?.clone();
        let ahead = segments.range_mut::<[u8], _>(match order {
            Order::Ascending => (Included(&first[..]), Unbounded),
            Order::Descending => (Unbounded, Included(&first[..])),
        });
        let mut far: Option<&[u8]> = None;
        for (start, Segment { end, since, used }) in order.arrange(ahead) {
            let (from, to): (&[u8], &[u8]) = match order {
                Order::Ascending => (start, end),
                Order::Descending => (end, start),
            };
            if *since > seqno || far.is_some_and(|far| far != from) {
                break;
            }
            (*used, far) = (*uses, Some(to));
        }
        far.map(<[u8]>::to_vec)
    }

    /// Adds a span that has no value in the snapshot `seqno`, unless `may_have_changed` says that a
    /// later batch has put a key into a part of it that is new here.
    pub(super) fn add(&self, span: Span, seqno: SeqNo, may_have_changed: impl Fn(&Span) -> bool) {
        let mut state = lock(&self.0);
        if state.claim.is_some() {
            return;
        }
        let known = state.overlapping(&span).map(|(start, it)| (start.clone(), it.end.clone()));
        let gaps = Vec::from_iter(Spans::from_iter(known).gaps(span.clone()));
        state.claim = Some(Claim { span, is_revoked: false });
        drop(state);

        let is_unchanged = !gaps.iter().any(may_have_changed);
        let mut state = lock(&self.0);
        if let Some(Claim { span, is_revoked: false }) = state.claim.take()
            && is_unchanged
        {
            state.uses += 1;
            let used = state.uses;
            for (start, end) in gaps {
                state.insert(start, Segment { end, since: seqno, used });
            }
            state.join_older_segments(&span);
            state.evict();
        }
    }

    /// Call it once the puts of a batch are in the memtable, and before a snapshot can see them.
    pub(super) fn note_puts<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let mut state = lock(&self.0);
        if state.segments.is_empty() && state.claim.is_none() {
            return;
        }
        for key in keys {
            if let Some(Claim { span: (start, end), is_revoked }) = &mut state.claim {
                *is_revoked |= (&start[..]..&end[..]).contains(&key);
            }
            let start = segment_at(&state.segments, key).cloned();
            if let Some((start, segment)) = start.and_then(|start| state.remove(&start)) {
                state.insert(start, Segment { end: key.to_vec(), ..segment });
                state.insert(successor(key).into(), segment);
                state.evict();
            }
        }
    }

    pub(super) fn clear(&self) {
        let mut state = lock(&self.0);
        (state.segments, state.bytes) = Default::default();
        state.claim.iter_mut().for_each(|claim| claim.is_revoked = true);
    }
}

impl State {
    fn insert(&mut self, start: Vec<u8>, segment: Segment) {
        if start < segment.end {
            self.bytes += bytes(&start, &segment);
            self.segments.insert(start, segment);
        }
    }

    fn remove(&mut self, start: &[u8]) -> Option<(Vec<u8>, Segment)> {
        self.segments.remove_entry(start).inspect(|(start, it)| self.bytes -= bytes(start, it))
    }

    fn overlapping(&self, (start, end): &Span) -> impl Iterator<Item = (&Vec<u8>, &Segment)> {
        let first = segment_at(&self.segments, start).unwrap_or(start);
        self.segments.range::<[u8], _>((Included(&first[..]), Excluded(&end[..])))
    }

    /// The segments must cover the span.
    fn join_older_segments(&mut self, span: &Span) {
        let mut ages = Vec::from_iter(self.overlapping(span).map(|(_, it)| it.since));
        if ages.len() <= 3 * RECENT_SEGMENTS {
            return;
        }
        let newest_older = *ages.select_nth_unstable_by(RECENT_SEGMENTS, |a, b| b.cmp(a)).1;
        let starts = Vec::from_iter(self.overlapping(span).map(|(start, _)| start.clone()));
        let mut joined: Vec<(Vec<u8>, Segment)> = Vec::new();
        for (start, next) in starts.iter().filter_map(|start| self.remove(start)) {
            match joined.last_mut() {
                Some((_, last)) if last.since.max(next.since) <= newest_older => {
                    let (since, used) = (last.since.max(next.since), last.used.max(next.used));
                    *last = Segment { end: next.end, since, used };
                }
                _ => joined.push((start, next)),
            }
        }
        joined.into_iter().for_each(|(start, segment)| self.insert(start, segment));
    }

    fn evict(&mut self) {
        if self.bytes > BYTES_MAX {
            let mut uses = Vec::from_iter(self.segments.values().map(|segment| segment.used));
            let median = *uses.select_nth_unstable(self.segments.len() / 2).1;
            self.segments.retain(|_, segment| segment.used > median);
            self.bytes = self.segments.iter().map(|(start, it)| bytes(start, it)).sum();
            // Its gaps and the remaining segments may no longer cover its span.
            self.claim.iter_mut().for_each(|claim| claim.is_revoked = true);
        }
    }
}

/// Returns the start of the segment that has `key`.
fn segment_at<'a>(segments: &'a BTreeMap<Vec<u8>, Segment>, key: &[u8]) -> Option<&'a Vec<u8>> {
    let (start, segment) = segments.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
    (*key < segment.end[..]).then_some(start)
}

fn bytes(start: &[u8], segment: &Segment) -> usize {
    SEGMENT_BYTES + start.len() + segment.end.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: u16, end: u16) -> Span {
        (start.to_be_bytes().into(), end.to_be_bytes().into())
    }

    fn reach(spans: &EmptySpans, key: u16, seqno: SeqNo) -> Option<Span> {
        let bound = |order| spans.bound(&key.to_be_bytes(), order, seqno);
        bound(Order::Descending).zip(bound(Order::Ascending))
    }

    #[test]
    fn a_put_divides_a_span_or_revokes_its_claim() {
        let (spans, key) = (EmptySpans::default(), 5_u16.to_be_bytes());
        let put = || spans.note_puts([&key[..]].into_iter());
        spans.add(span(1, 9), 0, |_| true);
        spans.add(span(1, 9), 0, |_| {
            put();
            false
        });
        assert_eq!(reach(&spans, 2, 0), None);

        spans.add(span(1, 9), 0, |_| false);
        put();
        assert_eq!([2, 5].map(|key| reach(&spans, key, 0)), [Some(span(1, 5)), None]);
        assert_eq!(reach(&spans, 6, 0), Some((vec![0, 5, 0], vec![0, 9])));
    }

    #[test]
    fn a_growing_span_has_few_segments_and_serves_slightly_older_snapshots() {
        let spans = EmptySpans::default();
        for end in 1..=1000 {
            spans.add(span(0, end), end.into(), |gap| *gap != span(end - 1, end));
            assert!(lock(&spans.0).segments.len() <= 3 * RECENT_SEGMENTS);
            for older in end.saturating_sub(RECENT_SEGMENTS as u16).max(1)..=end {
                assert_eq!(reach(&spans, 0, older.into()), Some(span(0, older)));
            }
        }
        assert_eq!(reach(&spans, 0, 500), None);
    }

    #[test]
    fn the_memory_is_bounded_and_a_span_in_use_stays() {
        let spans = EmptySpans::default();
        for start in (0..60_000).step_by(2) {
            spans.add(span(start, start + 1), start.into(), |_| false);
            assert_eq!(reach(&spans, 0, start.into()), Some(span(0, 1)));
        }
        assert!(lock(&spans.0).segments.len() <= BYTES_MAX / SEGMENT_BYTES);
    }
}
