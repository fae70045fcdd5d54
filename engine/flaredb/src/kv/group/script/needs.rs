//! Runs commands on excerpts, and records the parts of each key that the next read must bring.
//!
//! If a command needs a part that is missing, the run is *incomplete* and will be repeated. It goes
//! on as if the part did not exist, so that one run finds many of the needs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Guesses;
use super::short_reads::{LongString, SHORT_READS_MAX, ShortRead, may_change_value, short_query};
use crate::kv::format::entry::{Presence, SetAnswer, Step};
use crate::kv::format::{Query, Write};
use crate::kv::partition::Partition;
use crate::kv::partition::excerpt::{ExcerptQuery, Types};
use crate::kv::partition::request::Decoded;
use crate::kv::partition::types::FIXED_PAGES;
use crate::kv::storage::page_trace::{CAN_STOP, completes};
use crate::plant::ScriptPlant;
use crate::slots::slot_of;

/// The size of the steps in all queries of a read. Without its step, a page takes more reads.
const STEP_BYTES_MAX: usize = 1 << 20;
/// The limits of [`Needs::widen`].
const WIDENINGS_MAX: u32 = 3;
const WIDENED_BYTES_MAX: usize = 4 << 20;

/// What a command needs of a key, besides its type and expiry time.
#[derive(Debug)]
enum Need<'a> {
    Fields(Vec<&'a [u8]>),
    /// The pages that it turns out to use.
    Pages,
    /// The whole value, if it has one of these types.
    Whole(Types),
}

impl<'a> Need<'a> {
    fn of(command: Decoded<'a>, key: &[u8]) -> Self {
        let nothing = Self::Whole(Types::NONE);
        match command {
            Decoded::Collection(it) if it.id().family().kind().is_none() => {
                Self::Whole(Types::STRING)
            }
            Decoded::Collection(it)
                if CAN_STOP && it.keys().all(|k| slot_of(k) == slot_of(key)) =>
            {
                Self::Pages
            }
            Decoded::Collection(_) => Self::Whole(Types::COLLECTION),
            Decoded::Query(query) => match query {
                Query::Count(_) | Query::Life { .. } | Query::Kind(_) | Query::HashSize(_) => {
                    nothing
                }
                Query::Get(_) | Query::Many(_) | Query::Length(_) | Query::Range { .. } => {
                    Self::Whole(Types::STRING)
                }
                Query::HashField { field, .. } => Self::Fields(vec![field]),
                Query::HashMany { fields, .. } | Query::HashLives { fields, .. } => {
                    Self::Fields(fields.iter().collect())
                }
                Query::HashAll { .. } | Query::HashScan { .. } | Query::HashRandom { .. } => {
                    Self::Whole(Types::HASH)
                }
                _ => Self::Whole(Types::ALL),
            },
            Decoded::Write(write) => match write {
                Write::Set { presence: Presence::Equal(_), .. }
                | Write::Set { answer: SetAnswer::Old, .. }
                | Write::DeleteIf { .. }
                | Write::Take(_)
                | Write::Add { .. }
                | Write::AddFloat { .. }
                | Write::Append { .. }
                | Write::SetRange { .. }
                | Write::GetExpire { .. } => Self::Whole(Types::STRING),
                Write::Set { .. }
                | Write::SetMany { .. }
                | Write::Delete(_)
                | Write::Expire { .. }
                | Write::Persist(_) => nothing,
                Write::Rename { key: from, .. } | Write::Copy { key: from, .. } if from != key => {
                    nothing
                }
                Write::HashSet { pairs, .. } | Write::HashSetFor { pairs, .. } => {
                    Self::Fields(pairs.iter().step_by(2).collect())
                }
                Write::HashExpire { fields, .. } | Write::HashRemove { fields, .. } => {
                    Self::Fields(fields.iter().collect())
                }
                Write::HashAdd { field, .. } | Write::HashAddFloat { field, .. } => {
                    Self::Fields(vec![field])
                }
                _ => Self::Whole(Types::ALL),
            },
            Decoded::Excerpt(_) | Decoded::Known(_) => Self::Whole(Types::ALL),
        }
    }
}

/// The operands of a key's excerpt query, and the queries that follow it.
#[derive(Clone, Debug, Default)]
struct KeyNeeds {
    whole: Types,
    names: BTreeSet<Vec<u8>>,
    steps: Vec<Vec<u8>>,
    short_reads: BTreeSet<Bytes>,
}

/// The parts of keys that a run of a request has used or missed.
#[derive(Debug, Default)]
pub(crate) struct Needs {
    by_key: BTreeMap<Vec<u8>, KeyNeeds>,
    /// Leaves out what a run uses after it has missed something, when it may be on a wrong path.
    is_cautious: bool,
    small: SmallSize,
}

/// The size up to which a value is copied whole without a need.
#[derive(Clone, Copy, Debug, Default)]
struct SmallSize {
    bytes: usize,
    /// How often it has been multiplied by 16.
    widenings: u32,
    /// A widened read was too large.
    is_fixed: bool,
}

impl Needs {
    /// No needs yet. Values of up to `small_bytes` are copied whole all the same.
    pub(crate) fn new(small_bytes: usize) -> Self {
        Self { small: SmallSize { bytes: small_bytes, ..SmallSize::default() }, ..Self::default() }
    }

    pub(super) fn small_bytes(&self) -> usize {
        (self.small.bytes << (4 * self.small.widenings)).min(WIDENED_BYTES_MAX)
    }

    /// Copies larger values whole, for a request whose needs change with each run.
    pub(crate) fn widen(&mut self) {
        let SmallSize { widenings, is_fixed, .. } = &mut self.small;
        *widenings += u32::from(!*is_fixed && *widenings < WIDENINGS_MAX);
    }

    /// Undoes [`Needs::widen`] for good. Returns `false` if there was nothing to undo.
    pub(crate) fn narrow(&mut self) -> bool {
        self.small.is_fixed = true;
        std::mem::take(&mut self.small.widenings) > 0
    }

    /// Starts over with only certain needs, which takes more reads. Returns `false` if they were.
    pub(crate) fn become_cautious(&mut self) -> bool {
        let new = Self { is_cautious: true, small: self.small, ..Self::default() };
        !std::mem::replace(self, new).is_cautious
    }

    pub(super) fn short_reads(&self, key: &[u8]) -> Vec<Bytes> {
        self.by_key.get(key).into_iter().flat_map(|it| &it.short_reads).cloned().collect()
    }

    pub(super) fn query(&self, key: &[u8], is_logged: bool) -> Bytes {
        let none = KeyNeeds::default();
        let KeyNeeds { whole, names, steps, .. } = self.by_key.get(key).unwrap_or(&none);
        ExcerptQuery::encode(
            key,
            *whole,
            self.small_bytes(),
            names,
            if is_logged { &[] } else { steps },
        )
    }
}

/// How much of a key a scratch partition has.
#[derive(Debug)]
enum Copied {
    /// It is small or absent.
    Small,
    /// With the ID of its hash or collection, and the names that were asked for unless it has all.
    Part(Option<u64>, Option<BTreeSet<Vec<u8>>>),
    /// It was a part, and a command has deleted or overwritten it.
    Replaced,
    /// It was a part that did not suffice, and has been deleted.
    Dropped(Option<u64>),
}

/// The state of one run on excerpts.
#[derive(Debug)]
pub(super) struct Parts {
    copied: BTreeMap<Vec<u8>, Copied>,
    needs: Needs,
    /// For each large key that the run has not changed, except with SETBIT.
    long_strings: BTreeMap<Vec<u8>, LongString>,
    short_reads: usize,
    step_bytes: usize,
    is_incomplete: bool,
    guesses: Option<Guesses>,
}

impl Parts {
    pub(super) fn new(asked: &Needs) -> Self {
        let needs =
            Needs { is_cautious: asked.is_cautious, small: asked.small, ..Needs::default() };
        Self {
            copied: BTreeMap::new(),
            needs,
            long_strings: BTreeMap::new(),
            short_reads: 0,
            step_bytes: 0,
            is_incomplete: false,
            guesses: None,
        }
    }

    /// Notes that the partition has a key's whole value because that is small or absent.
    pub(super) fn add_small(&mut self, key: &[u8]) {
        self.copied.insert(key.to_vec(), Copied::Small);
    }

    /// Notes that the partition has the parts of a key that were `asked` for, or all if `None`.
    pub(super) fn add_large(
        &mut self,
        partition: &mut Partition,
        key: &[u8],
        asked: Option<&Needs>,
    ) {
        let head = partition.live_record(key).and_then(|record| record.head());
        if let Some(head) = head {
            let allocated = FIXED_PAGES..FIXED_PAGES.saturating_add(head.version);
            partition.fields.trace.get_or_insert_default().add_partial(head.hash, allocated);
        }
        let names =
            asked.map(|it| it.by_key.get(key).map(|it| it.names.clone()).unwrap_or_default());
        self.copied.insert(key.to_vec(), Copied::Part(head.map(|head| head.hash), names));
    }

    pub(super) fn add_long_string(&mut self, key: &[u8], string: LongString) {
        self.long_strings.insert(key.to_vec(), string);
    }

    pub(super) fn set_guesses(&mut self, guesses: Guesses) {
        self.guesses = Some(guesses);
    }

    /// Call it at the first use of a key that was not copied.
    pub(super) fn guess(&mut self, key: &[u8], partition: &mut Partition) {
        self.guesses.as_mut().and_then(|guesses| guesses.load(key, partition));
    }

    pub(super) fn is_incomplete(&self) -> bool {
        self.is_incomplete && !ScriptPlant::MissingPartIgnored.is_enabled()
    }

    /// Runs a command that is not a transaction by calling `apply`, perhaps twice.
    pub(super) fn run(
        &mut self,
        partition: &mut Partition,
        step: Step<'_>,
        answer: &mut Vec<u8>,
        apply: impl Fn(&mut Partition, &mut Vec<u8>),
    ) {
        let Some(command) = Decoded::of(step) else { return apply(partition, answer) };
        let (keys, start) = (command.keys(), answer.len());
        let is_recorded = !(self.is_incomplete && self.needs.is_cautious);
        let short = short_query(step, command).filter(|_| is_recorded).zip(keys.first());
        match short.and_then(|(query, key)| self.read_short(key, query, command)) {
            Some(ShortRead::Answered(known)) => return answer.extend_from_slice(&known),
            Some(ShortRead::Guessed(guess)) => {
                self.is_incomplete = true;
                return answer.extend_from_slice(&guess);
            }
            Some(ShortRead::Requested) => {
                self.is_incomplete = true;
                return apply(partition, answer);
            }
            None => {}
        }
        keys.for_each(&mut |key| {
            if may_change_value(step, command) {
                self.long_strings.remove(key);
            }
            let need = Need::of(command, key);
            if is_recorded {
                self.record(key, &need, step);
            }
            self.check(partition, key, &need);
        });
        if !completes(|| apply(partition, answer)) {
            keys.for_each(&mut |key| self.drop_key(partition, key));
            answer.truncate(start);
            apply(partition, answer);
        }
        keys.for_each(&mut |key| {
            let Some(copied @ &mut Copied::Part(id, _)) = self.copied.get_mut(key) else { return };
            if partition.live_record(key).map(|it| it.head().map(|head| head.hash)) != Some(id) {
                self.needs.by_key.entry(key.to_vec()).or_default().add_pages(partition, id);
                *copied = Copied::Replaced;
            }
        });
    }

    /// Records a short read. Returns `None` if it must run on a copy of the value instead.
    fn read_short(&mut self, key: &[u8], query: Bytes, command: Decoded<'_>) -> Option<ShortRead> {
        let read = match (self.copied.get(key), self.long_strings.get_mut(key)) {
            _ if self.short_reads == SHORT_READS_MAX => return None,
            (None, _) => ShortRead::Requested,
            (Some(Copied::Part(None, Some(_))), Some(string)) => string.serve(&query, command)?,
            _ => return None,
        };
        let needs = self.needs.by_key.entry(key.to_vec()).or_default();
        self.short_reads += usize::from(needs.short_reads.insert(query));
        Some(read)
    }

    fn record(&mut self, key: &[u8], need: &Need<'_>, step: Step<'_>) {
        match (self.copied.get(key), need) {
            (Some(Copied::Replaced), _) | (Some(Copied::Small), Need::Fields(_) | Need::Pages) => {}
            (_, Need::Whole(Types::NONE)) => {}
            (_, need) => {
                let needs = self.needs.by_key.entry(key.to_vec()).or_default();
                match need {
                    Need::Whole(types) => needs.whole.add(*types),
                    Need::Fields(names) => needs.names.extend(names.iter().map(|it| it.to_vec())),
                    Need::Pages => needs.add_step(step.encode(), &mut self.step_bytes),
                }
            }
        }
    }

    /// Makes the run incomplete if a need is known to be unmet.
    fn check(&mut self, partition: &mut Partition, key: &[u8], need: &Need<'_>) {
        let has_type = |types: Types| partition.live_record(key).is_some_and(|r| types.include(r));
        match (self.copied.get(key), need) {
            (None, _) => self.is_incomplete = true,
            (Some(Copied::Part(_, Some(names))), Need::Fields(all)) if has_type(Types::HASH) => {
                self.is_incomplete |= all.iter().any(|name| !names.contains(*name));
            }
            (Some(Copied::Part(_, Some(_))), Need::Whole(types)) if has_type(*types) => {
                self.drop_key(partition, key);
            }
            _ => {}
        }
    }

    fn drop_key(&mut self, partition: &mut Partition, key: &[u8]) {
        partition.delete(key);
        self.is_incomplete = true;
        if let Some(copied @ &mut Copied::Part(id, _)) = self.copied.get_mut(key) {
            *copied = Copied::Dropped(id);
        }
    }

    /// Returns what the next read must bring.
    pub(super) fn into_needs(mut self, partition: &Partition) -> Needs {
        for (key, copied) in self.copied {
            let (Copied::Part(id, _) | Copied::Dropped(id)) = copied else { continue };
            let needs = self.needs.by_key.entry(key).or_default();
            needs.add_pages(partition, id);
            // A loop that pops until the key is empty then doubles its reach with each read.
            if matches!(copied, Copied::Dropped(_)) && !self.needs.is_cautious {
                needs
                    .steps
                    .clone()
                    .into_iter()
                    .for_each(|s| needs.add_step(s, &mut self.step_bytes));
            }
        }
        self.needs
    }
}

impl KeyNeeds {
    fn add_step(&mut self, step: Vec<u8>, total_bytes: &mut usize) {
        if *total_bytes + step.len() <= STEP_BYTES_MAX {
            *total_bytes += step.len();
            self.steps.push(step);
        }
    }

    /// Adds the pages that the run has looked up. With these, the next one gets at least as far.
    fn add_pages(&mut self, partition: &Partition, id: Option<u64>) {
        if let Some((trace, id)) = partition.fields.trace.as_ref().zip(id) {
            self.names.extend(trace.names(id));
        }
    }
}
