//! Renders request outcomes as RESP replies.

use engine::{GroupId, NodeId, NodeView, Outcome, RequestError};

use crate::command::{CommandError, ENTRY_TOO_LARGE, Merge};
use crate::kv::{Answer, Items};
use crate::resp::number::Decimal;
use crate::resp::{Version, Writer};
use crate::server::health::causes;
use crate::server::job::{FanOut, without_redirect};
use crate::state::ClientCounters;
use crate::state::names::Names;
use crate::state::topology::{Endpoint, remote_leader};

const MALFORMED_REPLY: &str = "ERR internal error: malformed reply from the state machine";
const STOPPED: &str = "CLUSTERDOWN Hash slot not served: this replica of its group has stopped";
const REPLAYING: &str = "LOADING FlareDB is replaying the WAL for this hash slot; retry shortly";

/// The reply to a request for one group.
pub(super) fn outcome(
    outcome: &Outcome,
    slot: u16,
    group: GroupId,
    view: &NodeView,
    names: &Names,
    writer: &mut Writer<'_>,
    counters: &ClientCounters,
) {
    match outcome {
        Ok(bytes) => answer(Answer::decode(bytes), writer, counters),
        Err(failure) => error(failure, slot, group, view, names, writer, counters),
    }
}

/// Writes an answer of the state machine.
pub(super) fn answer(
    answered: Option<Answer<'_>>,
    writer: &mut Writer<'_>,
    counters: &ClientCounters,
) {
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
pub(super) fn fail(text: &[u8], writer: &mut Writer<'_>, counters: &ClientCounters) {
    counters.errors.note(text);
    writer.error_bytes(text);
}

fn items(items: Items<'_>, writer: &mut Writer<'_>) {
    writer.out.reserve(items.resp_bytes_max());
    items.iter().for_each(|item| writer.bulk_or_nil(item));
}

/// Writes the reply to a failed request. The table in the design document lists the conclusions
/// that a client may draw from it.
pub(super) fn error(
    error: &RequestError,
    slot: u16,
    group: GroupId,
    view: &NodeView,
    names: &Names,
    writer: &mut Writer<'_>,
    counters: &ClientCounters,
) {
    let with_addr = |node| Some((node, Endpoint::of(view, node, group).addr(view)?));
    let Some((node, addr)) = redirect_target(error, view).and_then(with_addr) else {
        return plain_error(error, group, view, writer, counters);
    };
    counters.redirects.add(1);
    let host = names.advertised_hostname(node).unwrap_or_else(|| addr.ip().to_string());
    writer.error(&format!("MOVED {slot} {host}:{}", addr.port()));
}

/// Like [`error`], but never redirects.
fn plain_error(
    error: &RequestError,
    group: GroupId,
    view: &NodeView,
    writer: &mut Writer<'_>,
    counters: &ClientCounters,
) {
    let text = match *error {
        RequestError::NotLeader { .. } | RequestError::UnknownGroup(_) | RequestError::NoLeader => {
            causes::no_leader(view, group)
        }
        RequestError::Replaying => REPLAYING.to_owned(),
        RequestError::Refused(why) => format!("ERR {why}"),
        RequestError::Stopped => STOPPED.to_owned(),
        RequestError::TooLarge => ENTRY_TOO_LARGE.to_owned(),
        RequestError::TooNew { node } => format!(
            "ERR node {node} runs an older version that does not support this command; upgrade it \
             first"
        ),
        RequestError::Busy { retry_after } => {
            let millis = retry_after.as_millis();
            let reason = causes::overload(view, group, error.busy_cause());
            format!("OVERLOADED retry_after_ms={millis} reason={reason}")
        }
        RequestError::Uncertain { id } => format!("UNCERTAIN {} {}", id.term, id.index),
    };
    fail(text.as_bytes(), writer, counters);
}

/// The node to which an error redirects the client, if any.
pub(super) fn redirect_target(error: &RequestError, view: &NodeView) -> Option<NodeId> {
    match *error {
        // Clients give up on a node that is gone sooner than on a group without a leader.
        RequestError::NotLeader { leader } => Some(leader).filter(|node| view.is_connected(*node)),
        RequestError::UnknownGroup(group) => remote_leader(view, group),
        _ => None,
    }
}

/// The reply to a request for several groups. If any group failed, that failure is the reply.
pub(super) fn merged(
    fan_out: &FanOut,
    view: &NodeView,
    writer: &mut Writer<'_>,
    counters: &ClientCounters,
) {
    if fan_out.merge() == Merge::Text {
        return text(fan_out, writer, counters);
    }
    if let Some(failure) = fan_out.failure() {
        if fan_out.has_written() {
            // Part of the write is in a log, so the reply must not make clients retry
            // automatically.
            let (done, all) = (fan_out.answers().count(), fan_out.groups().len());
            let text =
                format!("UNCERTAIN only {done} of {all} groups confirmed the write: {failure}");
            return fail(text.as_bytes(), writer, counters);
        }
        if fan_out.is_scan_moved() {
            return fail(CommandError::SCAN_MOVED.text(), writer, counters);
        }
        return plain_error(&without_redirect(failure), GroupId(0), view, writer, counters);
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
        Merge::One => answer(fan_out.answers().next().map(|(_, one)| one), writer, counters),
        Merge::All | Merge::SlotTable => writer.status("OK"),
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
        Merge::Page => page(fan_out, writer),
        Merge::Text => {}
    }
}

/// Writes the outcome of an admin step.
fn text(fan_out: &FanOut, writer: &mut Writer<'_>, counters: &ClientCounters) {
    match fan_out.failure() {
        None => writer.bulk(&fan_out.text()),
        Some(failure) => {
            let text = match failure {
                RequestError::NotLeader { leader } => format!("NOTLEADER {leader}"),
                failure => format!("ERR {failure}"),
            };
            fail(text.as_bytes(), writer, counters);
        }
    }
}

/// A page of keys, and the cursor of the next page.
fn page(fan_out: &FanOut, writer: &mut Writer<'_>) {
    if !matches!(fan_out.answers().next(), Some((_, Answer::Page { .. }))) {
        return writer.error(MALFORMED_REPLY);
    }
    let keys = fan_out.keys();
    writer.array(2);
    writer.bulk(Decimal::unsigned(fan_out.next_cursor()).as_bytes());
    writer.array(keys.len());
    keys.for_each(|key| writer.bulk(key));
}
