//! The reads and commands of one run of a closure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;

use crate::bounds::KeyRange;
use crate::error::Failure;
use crate::limits::{
    REQUEST_BYTES_MAX, SCANNED_KEYS_MAX, STEPS_MAX, check_size, too_many_scanned_keys,
};
use crate::router::{Claims, ScanRead};
use crate::wire::{Action, Check, Claim, Class, Mode, Step, StepKind};

/// A check or a command takes at most this much in an entry, beside its keys and inputs.
const OVERHEAD_BYTES: usize = 24;
/// A hold repeats up to this many queries, if their replies were at most this large. Those are
/// stored in the receipt of its batch.
const PREFETCHES_MAX: usize = 16;
const PREFETCH_BYTES_MAX: usize = 1 << 10;

/// A key and an encoded query.
type Read = (Bytes, Bytes);

pub(super) struct Run {
    /// The replies that the hold before this run has returned.
    prefetched: BTreeMap<Read, Bytes>,
    /// The reads that are worth repeating in a hold.
    small_reads: BTreeSet<Read>,
    /// The checks and commands of each key.
    keys: BTreeMap<Bytes, Claim>,
    scans: Vec<Arc<ScanRead>>,
    pub(super) class: Class,
    pub(super) bytes: usize,
    steps: usize,
    commands: usize,
    scanned_keys: usize,
    /// The first failure of a call. The run cannot commit then, also if the closure goes on.
    pub(super) failure: Option<Failure>,
}

impl Default for Run {
    fn default() -> Self {
        let (keys, scans, bytes, steps, commands, scanned_keys, failure) = Default::default();
        let (prefetched, small_reads) = Default::default();
        Self {
            prefetched,
            small_reads,
            keys,
            scans,
            class: Class::INTERNAL,
            bytes,
            steps,
            commands,
            scanned_keys,
            failure,
        }
    }
}

impl Run {
    pub(super) fn after_hold(prefetched: BTreeMap<Read, Bytes>) -> Self {
        Self { prefetched, ..Self::default() }
    }

    pub(super) fn prefetched(&self, key: &Bytes, actions: &[Action]) -> Option<Bytes> {
        self.prefetched.get(&plain_read(key, actions)?).cloned()
    }

    pub(super) fn note_replies(&mut self, key: &Bytes, actions: &[Action], replies: &[Bytes]) {
        let is_small = matches!(replies, [reply] if reply.len() <= PREFETCH_BYTES_MAX);
        if is_small && self.small_reads.len() < PREFETCHES_MAX {
            self.small_reads.extend(plain_read(key, actions));
        }
    }

    pub(super) fn fail(&mut self, failure: Failure) -> Failure {
        self.failure.get_or_insert_with(|| failure.clone());
        failure
    }

    pub(super) fn add_command(&mut self, step: Step, class: Class) -> Result<(), Failure> {
        self.count(step.key.len() + step.input.len(), class)?;
        let action = Action { position: self.commands, kind: step.kind, input: step.input };
        self.commands += 1;
        let claim = self.claim(step.key);
        claim.mode = Mode::Exclusive;
        claim.actions.push(action);
        Ok(())
    }

    pub(super) fn add_read(
        &mut self,
        key: Bytes,
        (actions, class): (Vec<Action>, Class),
        digest: u128,
    ) -> Result<(), Failure> {
        self.count(key.len() + actions.iter().map(|it| it.input.len()).sum::<usize>(), class)?;
        self.claim(key).checks.push(Check::Key(actions, digest));
        Ok(())
    }

    pub(super) fn add_scan(&mut self, scan: ScanRead, class: Class) -> Result<(), Failure> {
        let bounds = scan.keys.start().len() + scan.keys.end().map_or(0, Bytes::len);
        self.count(bounds + scan.query.len(), class)?;
        self.scanned_keys += scan.items.len();
        if self.scanned_keys > SCANNED_KEYS_MAX {
            return Err(Failure::TooLarge(too_many_scanned_keys()));
        }
        self.scans.push(Arc::new(scan));
        Ok(())
    }

    /// Returns the commands so far for a key.
    pub(super) fn commands(&self, key: &[u8]) -> Vec<Action> {
        self.keys.get(key).map(|claim| claim.actions.clone()).unwrap_or_default()
    }

    /// Returns the keys of `range` that have commands, in ascending order.
    pub(super) fn written_keys(&self, range: &KeyRange) -> Vec<Bytes> {
        let end = range.end().map_or(Unbounded, |end| Excluded(end.max(range.start())));
        let within = self.keys.range::<Bytes, _>((Included(range.start()), end));
        within.filter(|(_, claim)| claim.has_commands()).map(|(key, _)| key.clone()).collect()
    }

    /// Unless the run `commits`, the claims only check its reads.
    pub(super) fn into_claims(mut self, commits: bool) -> Result<Claims, Failure> {
        if !commits {
            self.keys.retain(|_, claim| {
                (claim.mode, claim.actions) = (Mode::Shared, Vec::new());
                !claim.checks.is_empty()
            });
        }
        let spans = self.scans.into_iter().map(|scan| (scan.keys.clone(), Some(scan)));
        Claims::new(self.keys, spans.collect())
    }

    fn claim(&mut self, key: Bytes) -> &mut Claim {
        self.keys.entry(key.clone()).or_insert_with(|| Claim::new(key, Mode::Shared))
    }

    fn count(&mut self, bytes: usize, class: Class) -> Result<(), Failure> {
        (self.steps, self.bytes) = (self.steps + 1, self.bytes + bytes + OVERHEAD_BYTES);
        if self.steps > STEPS_MAX {
            let cause = format!("the transaction has over {STEPS_MAX} reads and commands");
            return Err(Failure::TooLarge(cause));
        }
        check_size("the transaction", self.bytes, REQUEST_BYTES_MAX).map_err(Failure::TooLarge)?;
        self.class = self.class.joined(class);
        Ok(())
    }
}

fn plain_read(key: &Bytes, actions: &[Action]) -> Option<Read> {
    let [Action { kind: StepKind::Query, input, .. }] = actions else { return None };
    Some((key.clone(), input.clone()))
}

/// The keys and spans of a closure's runs so far.
#[derive(Default)]
pub(super) struct Footprint {
    /// Whether each key needs an exclusive lock.
    keys: BTreeMap<Bytes, bool>,
    spans: Vec<KeyRange>,
    /// The next run will probably repeat these reads. The hold saves it their round trip.
    reads: BTreeSet<Read>,
}

impl Footprint {
    /// A run that has failed may have done so before its commands, because of a stale read.
    pub(super) fn add(&mut self, run: &Run, has_failed: bool) {
        for (key, claim) in &run.keys {
            let may_write = claim.mode == Mode::Exclusive || has_failed;
            *self.keys.entry(key.clone()).or_default() |= may_write;
        }
        self.reads.clone_from(&run.small_reads);
        self.spans.extend(run.scans.iter().map(|scan| scan.keys.clone()));
    }

    /// The next run may write a key because of its new value.
    pub(super) fn note_stale(&mut self, key: Bytes) {
        self.keys.entry(key).and_modify(|may_write| *may_write = true);
    }

    /// Returns whether there were reads to repeat.
    pub(super) fn drop_reads(&mut self) -> bool {
        !std::mem::take(&mut self.reads).is_empty()
    }

    /// Pairs the reads with the replies to the [claims](Footprint::claims).
    pub(super) fn prefetched(&self, replies: &[Bytes]) -> BTreeMap<Read, Bytes> {
        self.reads.iter().cloned().zip(replies.iter().cloned()).collect()
    }

    /// Returns claims that only lock and read.
    pub(super) fn claims(&self) -> Result<Claims, Failure> {
        let claim = |(key, may_write): (&Bytes, &bool)| {
            let mode = if *may_write { Mode::Exclusive } else { Mode::Shared };
            let reads = self.reads.iter().filter(|(read, _)| read == key);
            let query = |(_, input): &Read| Action {
                position: 0,
                kind: StepKind::Query,
                input: input.clone(),
            };
            (
                key.clone(),
                Claim { actions: reads.map(query).collect(), ..Claim::new(key.clone(), mode) },
            )
        };
        let spans = self.spans.iter().map(|span| (span.clone(), None));
        Claims::new(self.keys.iter().map(claim).collect(), spans.collect())
    }
}
