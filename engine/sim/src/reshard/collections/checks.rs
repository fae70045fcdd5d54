//! Checks the history of an object. Every element is unique, so its path can be reconstructed.

use std::collections::BTreeMap;

use super::requests::{Kind, Object, Operation, Placed, Verb};
use crate::oracle::CheckResult;
use crate::{NANOS_PER_MS, Nanos};

/// Without faults, a client that stays blocked this long while an element is available has missed
/// its wake-up. Its next poll would find the element only after a second.
const WAKE_UP_MAX: Nanos = 500 * NANOS_PER_MS;
/// A client may take this long to find the new owner of its slot.
const HANDOFF_DELAY: Nanos = 1500 * NANOS_PER_MS;

/// When an operation may have taken effect.
#[derive(Clone, Copy, Debug)]
struct Span {
    from: Nanos,
    to: Nanos,
}

impl Span {
    const UNKNOWN: Self = Self { from: 0, to: Nanos::MAX };
    const NEVER: Self = Self { from: Nanos::MAX, to: Nanos::MAX };

    fn of(operation: &Operation) -> Self {
        Self { from: operation.started, to: operation.ended.unwrap_or(Nanos::MAX) }
    }
}

/// The time that an element spent in a key.
#[derive(Clone, Copy, Debug)]
struct Stay {
    entered: Span,
    /// The operation that added it. Those of one operation are in the order of their numbers.
    added_by: Option<usize>,
    /// `None` if no reply shows it.
    left: Option<Span>,
    /// Its position in the final reply or in that of its pop, and the operation.
    position: Option<(usize, usize)>,
}

type Stays = BTreeMap<Placed, Stay>;

/// `handoff_steps` is `None` if the run had faults, so that delays prove nothing.
pub(super) fn check(object: &Object, handoff_steps: Option<&[Nanos]>) -> CheckResult {
    let check_all = || {
        let stays = trace_elements(object)?;
        check_losses(object, &stays)?;
        if object.kind != Kind::Set {
            check_order(&stays)?;
        }
        for operation in object.history.iter().filter(|operation| operation.ended.is_some()) {
            check_consumer(object, operation, &stays, handoff_steps)?;
        }
        Ok(())
    };
    check_all().map_err(|what: String| format!("{what}, in {:?} {:?}", object.kind, object.keys))
}

fn trace_elements(object: &Object) -> Result<Stays, String> {
    let mut stays = Stays::new();
    let new = |entered, added_by| Stay { entered, added_by, left: None, position: None };
    for (index, operation) in object.history.iter().enumerate() {
        let stay = new(Span::of(operation), Some(index));
        match &operation.request.verb {
            Verb::Add(elements) => stays.extend(elements.iter().map(|placed| (*placed, stay))),
            Verb::Move(_) => stays.extend(operation.found.iter().map(|(_, id)| ((1, *id), stay))),
            _ => {}
        }
    }
    let mut unknown_moves = unknown(object, |verb| usize::from(matches!(verb, Verb::Move(_))));
    let mut moved = Vec::new();
    for (index, operation) in object.history.iter().enumerate() {
        let left = match operation.request.verb {
            Verb::Add(_) | Verb::Follow(_) | Verb::CreateGroup | Verb::FailedRead => continue,
            Verb::ReadAll => Span::NEVER,
            Verb::Take { .. } | Verb::Move(_) => Span::of(operation),
        };
        for (position, &(key, id)) in operation.found.iter().enumerate() {
            if !stays.contains_key(&(key, id)) && stays.contains_key(&(0, id)) && unknown_moves > 0
            {
                unknown_moves -= 1;
                stays.insert((key, id), new(Span::UNKNOWN, None));
                moved.push(id);
            }
            let Some(stay) = stays.get_mut(&(key, id)) else {
                return Err(format!("No Duplicates: element {id} was never added to key {key}"));
            };
            if stay.left.replace(left).is_some() {
                return Err(format!("No Duplicates: element {id} was twice in key {key}"));
            }
            stay.position = Some((index, position));
        }
    }
    for id in moved {
        if stays.get_mut(&(0, id)).is_some_and(|stay| stay.left.replace(Span::UNKNOWN).is_some()) {
            return Err(format!("No Duplicates: element {id} was in both keys"));
        }
    }
    Ok(stays)
}

/// Sums `weight` over the requests with an unknown outcome.
fn unknown(object: &Object, weight: impl Fn(&Verb) -> usize) -> usize {
    let operations = object.history.iter().filter(|operation| operation.ended.is_none());
    operations.map(|operation| weight(&operation.request.verb)).sum()
}

/// Only a pop with an unknown outcome explains a missing element.
fn check_losses(object: &Object, stays: &Stays) -> CheckResult {
    let lost = stays.iter().filter(|(_, stay)| stay.left.is_none() && stay.entered.to < Nanos::MAX);
    let lost = Vec::from_iter(lost.map(|(placed, _)| placed));
    let allowed = unknown(object, |verb| match verb {
        Verb::Take { keys, count } if object.kind == Kind::Group => keys.len() * count,
        Verb::Take { count, .. } => *count,
        _ => 0,
    });
    if lost.len() > allowed {
        return Err(format!("No Loss: {lost:?} are missing, but pops explain only {allowed}"));
    }
    Ok(())
}

/// An element that entered a key before another must not leave it after that one.
fn check_order(stays: &Stays) -> CheckResult {
    for ((key, id), stay) in stays {
        for ((_, later_id), later) in stays.range((*key, 0)..(key + 1, 0)) {
            let is_later = stay.entered.to < later.entered.from
                || stay.added_by.is_some() && stay.added_by == later.added_by && id < later_id;
            let is_overtaken = stay.left.zip(later.left).is_some_and(|(a, b)| b.to < a.from)
                || stay.position.zip(later.position).is_some_and(|(a, b)| a.0 == b.0 && b.1 < a.1);
            if is_later && is_overtaken {
                return Err(format!("Queue Order: element {later_id} overtook {id} in key {key}"));
            }
        }
    }
    Ok(())
}

fn check_consumer(
    object: &Object,
    operation: &Operation,
    stays: &Stays,
    handoff_steps: Option<&[Nanos]>,
) -> CheckResult {
    let (request, span) = (&operation.request, Span::of(operation));
    let mut is_skipped = !(object.kind == Kind::Set && matches!(request.verb, Verb::Move(_)));
    for &key in request.verb.sources() {
        let found = Vec::from_iter(operation.found.iter().filter(|placed| placed.0 == key));
        let mut wanted = Vec::from_iter(stays.range((key, 0)..(key + 1, 0)));
        if let Verb::Follow(after) = request.verb {
            wanted.retain(|(_, stay)| stay.position.is_some());
            wanted.sort_by_key(|(_, stay)| stay.position);
            let last_seen = wanted.iter().position(|((_, id), _)| Some(*id) == after[key]);
            wanted.drain(..last_seen.map_or(0, |at| at + 1));
            if !wanted.iter().map(|(placed, _)| *placed).take(found.len()).eq(found.clone()) {
                return Err(format!("Queue Order: {request:?} read {found:?}"));
            }
            wanted.drain(..found.len().saturating_sub(1));
            is_skipped = found.is_empty();
        }
        is_skipped = (is_skipped || object.kind == Kind::Group) && found.is_empty();
        for ((_, id), Stay { entered, left, .. }) in wanted {
            let Some(left) = left.filter(|left| left.from > 0) else { continue };
            if is_skipped && entered.to < span.from && span.to < left.from {
                return Err(format!("Linearizability: {request:?} missed element {id}"));
            }
            let (from, to) = (entered.to.max(operation.sent), left.to.min(span.to));
            let delays = |at: &Nanos| (from.saturating_sub(HANDOFF_DELAY)..to).contains(at);
            let is_calm = handoff_steps.is_some_and(|steps| !steps.iter().any(delays));
            if is_calm && request.block_ms.is_some() && to.saturating_sub(from) > WAKE_UP_MAX {
                let (from, to) = (from / NANOS_PER_MS, to / NANOS_PER_MS);
                return Err(format!(
                    "Prompt Wake-up: {request:?} waited despite element {id} from {from} to {to} ms"
                ));
            }
        }
    }
    Ok(())
}
