//! HOTKEYS: finds the keys on which this node's clients spend the most time and bytes.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{Action, Call, CommandError, CommandResult, Spec};
use crate::slots::SLOTS;
use crate::spec::{ADMIN, Keys, Meta, NO_SCRIPT, tip};
use crate::state::hot_keys::{self, BYTES, KEYS_MAX, MICROS, Purpose, Tracking};

pub(super) const COMMANDS: &[Spec] = &[Meta::new("hotkeys", -2, Keys::None, NO_SCRIPT | ADMIN)
    .summary("Finds the busiest keys of this node's clients.")
    .with_subcommands(HOTKEYS)];

const HOTKEYS: &[Spec] = &[
    Meta::sub("start", -4)
        .docs(
            "METRICS count [CPU] [NET] [COUNT number] [DURATION seconds] [SAMPLE ratio] \
             [SLOTS count slot ...]",
            "Starts counting the commands of each key.",
        )
        .run(start),
    Meta::sub("stop", 2).summary("Stops counting, and keeps the result.").run(stop),
    Meta::sub("get", 2).summary("Returns the busiest keys.").tips(&[tip::VARIES]).run(get),
    Meta::sub("reset", 2).summary("Discards the result.").run(reset),
];

const BAD_METRICS: &str = "ERR METRICS no valid metrics passed. Supported: CPU|NET";
const BAD_SLOT: &str = "ERR Invalid or out of range slot";

fn is_active(call: &Call<'_>) -> bool {
    call.now < call.server().key_sample_end(Purpose::Command)
}

/// Returns the options and the duration in seconds, which is unlimited if zero.
fn parse(call: &Call<'_>) -> Result<(Tracking, u64), CommandError> {
    let number = |place, range: RangeInclusive<u64>, error| {
        let given =
            (place < call.args.len()).then(|| call.integer(place)).ok_or(CommandError::SYNTAX)?;
        let given = given.ok().and_then(|number| u64::try_from(number).ok());
        given.filter(|number| range.contains(number)).ok_or(CommandError::of(error))
    };
    let mut tracking = Tracking { count: 10, ratio: 1, since_ms: call.now, ..Tracking::default() };
    let (mut place, mut seconds) = (2, 0);
    while place < call.args.len() {
        let (value, rest) = (place + 1, call.args.len().saturating_sub(place + 2) as u64);
        let list = |error| Ok(value + 1..=value + number(value, 1..=rest, error)? as usize);
        let mut last = value;
        match &call.args.at(place).to_ascii_lowercase()[..] {
            b"count" => {
                let error = "ERR COUNT must be between 1 and 64";
                tracking.count = number(value, 1..=KEYS_MAX as u64, error)? as usize;
            }
            b"sample" => {
                tracking.ratio = number(value, 1..=1 << 31, "ERR SAMPLE ratio must be positive")?
            }
            b"duration" => seconds = number(value, 0..=1 << 31, "ERR DURATION is out of range")?,
            b"metrics" => {
                for word in list(BAD_METRICS)? {
                    let mut known = [("cpu", MICROS), ("net", BYTES)].into_iter();
                    let found = known.find(|(name, _)| call.is(word, name));
                    tracking.measures.insert(found.ok_or(CommandError::of(BAD_METRICS))?.1);
                    last = word;
                }
            }
            b"slots" => {
                for word in list(BAD_SLOT)? {
                    let slot = number(word, 0..=u64::from(SLOTS - 1), BAD_SLOT)?;
                    Arc::make_mut(&mut tracking.slots).insert(slot as u16);
                    last = word;
                }
            }
            _ => return Err(CommandError::SYNTAX),
        }
        place = last + 1;
    }
    if tracking.measures.is_empty() {
        Err(CommandError::of(BAD_METRICS))
    } else {
        Ok((tracking, seconds))
    }
}

fn start(call: &mut Call<'_>) -> CommandResult {
    let (tracking, seconds) = parse(call)?;
    let mut current = call.server().key_tracking();
    if is_active(call) {
        return Err(CommandError::of("ERR hotkey tracking session already in progress"));
    }
    let end = if seconds == 0 { u64::MAX } else { call.now + 1000 * seconds };
    call.server().reset_key_sample(Purpose::Command, tracking.ratio, &tracking.slots);
    call.server().sample_keys_until(Purpose::Command, end);
    *current = Some(tracking);
    drop(current);
    call.status("OK")
}

fn stop(call: &mut Call<'_>) -> CommandResult {
    if !is_active(call) {
        call.writer().nil();
        return Ok(Action::Replied);
    }
    call.server().sample_keys_until(Purpose::Command, call.now);
    call.status("OK")
}

fn reset(call: &mut Call<'_>) -> CommandResult {
    if is_active(call) {
        return Err(CommandError::of(
            "ERR hotkey tracking session in progress, stop tracking first",
        ));
    }
    *call.server().key_tracking() = None;
    call.server().reset_key_sample(Purpose::Command, 1, &Arc::default());
    call.status("OK")
}

fn slot_ranges(slots: &BTreeSet<u16>) -> Vec<[u16; 2]> {
    let slots = Vec::from_iter(slots.iter().copied());
    let runs = slots.chunk_by(|a, b| a + 1 == *b).map(|run| [run[0], run[run.len() - 1]]);
    runs.chain(slots.is_empty().then_some([0, SLOTS - 1])).collect()
}

fn get(call: &mut Call<'_>) -> CommandResult {
    let Some(mut tracking) = call.server().key_tracking().clone() else {
        call.writer().nil();
        return Ok(Action::Replied);
    };
    let sample = call.server().key_sample(Purpose::Command);
    let end = call.now.min(call.server().key_sample_end(Purpose::Command));
    let numbers = [
        ("tracking-active", is_active(call).into()),
        ("sample-ratio", tracking.ratio),
        ("all-commands-all-slots-us", sample.total[MICROS]),
        ("net-bytes-all-commands-all-slots", sample.total[BYTES]),
        ("collection-start-time-unix-ms", tracking.since_ms),
        ("collection-duration-ms", end.saturating_sub(tracking.since_ms)),
        ("total-net-bytes", sample.total[BYTES]),
    ];
    tracking.measures.insert(hot_keys::COMMANDS);
    let (mut writer, ranges) = (call.writer(), slot_ranges(&tracking.slots));
    writer.array(1);
    writer.map(numbers.len() + 1 + tracking.measures.len());
    for (name, value) in numbers {
        writer.bulk(name.as_bytes());
        writer.integer(value as i64);
    }
    writer.bulk(b"selected-slots");
    writer.array(ranges.len());
    for range in ranges {
        writer.array(2);
        range.into_iter().for_each(|slot| writer.integer(slot.into()));
    }
    for measure in tracking.measures {
        writer.bulk(["by-commands", "by-cpu-time-us", "by-net-bytes"][measure].as_bytes());
        let keys = sample.top(measure, tracking.count);
        writer.array(2 * keys.len());
        for ((key, _), value) in keys {
            writer.bulk(key);
            writer.integer(value as i64);
        }
    }
    Ok(Action::Replied)
}
