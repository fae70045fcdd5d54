//! Renders request outcomes as RESP replies.

use engine::{GroupId, NodeView, Outcome, RequestError};

use crate::command::{Merge, cursor, next_group, split_cursor};
use crate::kv::number::Decimal;
use crate::kv::{Answer, Items};
use crate::resp::{Version, Writer};
use crate::server::fan_out::FanOut;
use crate::slots::SlotMap;
use crate::state::DoorCounters;
use crate::state::topology::{Endpoint, remote_leader};

const MALFORMED_REPLY: &str = "ERR internal error: malformed reply from the state machine";
const NOT_SERVED: &str = "CLUSTERDOWN Hash slot not served: its group has no leader at the moment";
const STOPPED: &str = "CLUSTERDOWN Hash slot not served: this replica of its group has stopped";
const REPLAYING: &str = "LOADING FlareDB is replaying the WAL for this hash slot; retry shortly";
const TOO_LARGE: &str =
    "ERR command exceeds the maximum log entry size; split it into smaller commands";

/// The reply to a request for one group.
pub(super) fn outcome(
    outcome: &Outcome,
    slot: u16,
    slots: SlotMap,
    view: &NodeView,
    writer: &mut Writer<'_>,
    counters: &DoorCounters,
) {
    match outcome {
        Ok(bytes) => answer(Answer::decode(bytes), writer, counters),
        Err(failure) => error(failure, slot, slots, view, writer, counters),
    }
}

fn answer(answered: Option<Answer<'_>>, writer: &mut Writer<'_>, counters: &DoorCounters) {
    match answered {
        Some(Answer::Bulk(bytes)) => writer.bulk(bytes),
        Some(Answer::Status(word)) => writer.status_bytes(word),
        Some(Answer::Integer(n)) => writer.integer(n),
        Some(Answer::Nil) => writer.nil(),
        Some(Answer::Array(all)) => {
            writer.array(all.len());
            items(all, writer);
        }
        Some(Answer::Error(text)) => fail(text, writer, counters),
        Some(Answer::Map(all)) => {
            writer.map(all.len() / 2);
            items(all, writer);
        }
        Some(Answer::Pairs(all)) if writer.version == Version::Two => {
            writer.array(all.len());
            items(all, writer);
        }
        Some(Answer::Pairs(all)) => {
            writer.array(all.len() / 2);
            for (place, item) in all.iter().enumerate() {
                if place % 2 == 0 {
                    writer.array(2);
                }
                writer.bulk_or_nil(item);
            }
        }
        Some(Answer::Page { next, items: all }) => {
            writer.array(2);
            writer.bulk(Decimal::unsigned(next.unwrap_or(0)).as_bytes());
            writer.array(all.len());
            items(all, writer);
        }
        Some(Answer::Answers(all)) => {
            writer.array(all.len());
            all.iter().for_each(|one| answer(one.and_then(Answer::decode), writer, counters));
        }
        Some(Answer::Changed) => writer.nil_array(),
        Some(Answer::Written(reply)) => writer.out.extend_from_slice(reply),
        Some(Answer::Behind { .. } | Answer::Old) | None => {
            fail(MALFORMED_REPLY.as_bytes(), writer, counters);
        }
    }
}

/// An error reply.
pub(super) fn fail(text: &[u8], writer: &mut Writer<'_>, counters: &DoorCounters) {
    counters.errors.note(text);
    writer.error_bytes(text);
}

fn items(items: Items<'_>, writer: &mut Writer<'_>) {
    items.iter().for_each(|item| writer.bulk_or_nil(item));
}

/// The reply to a request that failed: what a client may conclude from it is in the table of the
/// design.
pub(super) fn error(
    error: &RequestError,
    slot: u16,
    slots: SlotMap,
    view: &NodeView,
    writer: &mut Writer<'_>,
    counters: &DoorCounters,
) {
    let moved_to = match *error {
        // Clients give up on a node that is gone sooner than on a group without a leader.
        RequestError::NotLeader { leader } => Some(leader).filter(|node| view.is_connected(*node)),
        RequestError::UnknownGroup(group) => remote_leader(view, group),
        _ => None,
    };
    let addr = |node| Endpoint::of(view, node, slots.group_of(slot)).addr(view);
    if let Some(addr) = moved_to.and_then(addr) {
        counters.redirects.add(1);
        return writer.error(&format!("MOVED {slot} {}:{}", addr.ip(), addr.port()));
    }
    let text = match *error {
        RequestError::NotLeader { .. } | RequestError::UnknownGroup(_) | RequestError::NoLeader => {
            NOT_SERVED.to_owned()
        }
        RequestError::Replaying => REPLAYING.to_owned(),
        RequestError::Refused(why) => format!("ERR {why}"),
        RequestError::Stopped => STOPPED.to_owned(),
        RequestError::TooLarge => TOO_LARGE.to_owned(),
        RequestError::TooNew { node } => format!(
            "ERR node {node} runs an older version that does not support this command; upgrade it \
             first"
        ),
        RequestError::Busy { retry_after } => {
            let millis = retry_after.as_millis();
            format!("OVERLOADED retry_after_ms={millis} reason=requests")
        }
        RequestError::Uncertain { id } => format!("UNCERTAIN {} {}", id.term, id.index),
    };
    fail(text.as_bytes(), writer, counters);
}

/// The reply to a request for many groups. A group that is not led here any more counts for
/// nothing; any other failure is the reply.
pub(super) fn merged(
    fan_out: &FanOut,
    view: &NodeView,
    slots: SlotMap,
    writer: &mut Writer<'_>,
    counters: &DoorCounters,
) {
    if fan_out.merge() == Merge::Text {
        return text(fan_out, writer, counters);
    }
    if let Some((group, failure)) = fan_out.failure() {
        let done = fan_out.answers().count();
        if fan_out.merge() == Merge::All && done > 0 {
            // Part of the write is in a log: nothing may be said that makes clients send it again
            // unasked.
            let all = fan_out.expected();
            let text =
                format!("UNCERTAIN only {done} of {all} groups confirmed the write: {failure}");
            return fail(text.as_bytes(), writer, counters);
        }
        let (slot, failure) = match failure {
            // There is no one node to send the whole command to.
            RequestError::NotLeader { .. } | RequestError::UnknownGroup(_) => {
                (0, RequestError::NoLeader)
            }
            failure => (slots.range_of(group).map_or(0, |range| range.first), failure),
        };
        return error(&failure, slot, slots, view, writer, counters);
    }
    let refused = fan_out.answers().find(|(_, a)| matches!(a, Answer::Error(_)));
    if let Some((_, Answer::Error(text))) = refused {
        return fail(text, writer, counters);
    }
    match fan_out.merge() {
        Merge::Sum => {
            let sum =
                fan_out.answers().map(|(_, a)| if let Answer::Integer(n) = a { n } else { 0 });
            writer.integer(sum.sum());
        }
        Merge::All => writer.status("OK"),
        Merge::Any(random) => {
            let keys = fan_out.answers().filter_map(|(_, answer)| match answer {
                Answer::Bulk(key) => Some(key),
                _ => None,
            });
            let keys: Vec<&[u8]> = keys.collect();
            writer.bulk_or_nil(keys.get(random as usize % keys.len().max(1)).copied());
        }
        Merge::Join => {
            let keys = fan_out.keys();
            writer.array(keys.len());
            keys.for_each(|key| writer.bulk(key));
        }
        Merge::Page { cursor } => page(cursor, fan_out, view, writer),
        Merge::Text => {}
    }
}

/// What became of an operator's step.
fn text(fan_out: &FanOut, writer: &mut Writer<'_>, counters: &DoorCounters) {
    match fan_out.failure() {
        None => writer.bulk(&fan_out.text()),
        Some((_, failure)) => {
            let text = match failure {
                RequestError::NotLeader { leader } => format!("NOTLEADER {leader}"),
                failure => format!("ERR {failure}"),
            };
            fail(text.as_bytes(), writer, counters);
        }
    }
}

/// A page of one group's keys, and the cursor: a place in that group, or the next group led here.
fn page(asked: u64, fan_out: &FanOut, view: &NodeView, writer: &mut Writer<'_>) {
    let Some(group) = fan_out.last_group() else {
        return writer.error(MALFORMED_REPLY);
    };
    let page = fan_out.answers().next();
    let place = match &page {
        Some((_, Answer::Page { next: Some(place), .. })) => cursor(group, *place),
        // In the midst of a group that is led elsewhere now: the next call finds out what that
        // means.
        None if split_cursor(asked).1 > 0 => asked,
        _ => next_group(view, GroupId(group.number() + 1)).map_or(0, |group| cursor(group, 0)),
    };
    writer.array(2);
    writer.bulk(Decimal::unsigned(place).as_bytes());
    match page {
        Some((_, Answer::Page { items: keys, .. })) => {
            writer.array(keys.len());
            items(keys, writer);
        }
        _ => writer.array(0),
    }
}
