//! The SLOWLOG and LATENCY commands.

use std::time::Duration;

use engine::Durations;

use super::lookup::SPECS;
use super::lookup::find;
use super::{Action, Call, CommandError, CommandResult, Spec};
use crate::spec::{ADMIN, Keys, LOADING, Meta, NO_SCRIPT, STALE, tip};

/// The number of slow commands returned by default.
const SLOW_COMMANDS_GIVEN: usize = 10;
/// Durations are counted below 2^n microseconds, for n from 0 to this.
const POWERS: u32 = 30;
/// The name of the only event that LATENCY tracks.
const EVENT: &str = "command";

pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("slowlog", -2, Keys::None, LOADING | STALE | ADMIN)
        .summary("Reads or clears the log of slow commands.")
        .with_subcommands(SLOWLOG),
    Meta::new("latency", -2, Keys::None, NO_SCRIPT | LOADING | STALE | ADMIN)
        .summary("Reports command latency.")
        .with_subcommands(LATENCY),
];

const SLOWLOG: &[Spec] = &[
    Meta::sub("get", -2)
        .docs("[count]", "Returns the most recent slow commands (default 10, -1 for all).")
        .tips(&[tip::ALL_NODES, tip::VARIES])
        .run(slow_get),
    Meta::sub("len", 2)
        .summary("Returns the number of slow log entries.")
        .tips(&[tip::ALL_NODES, tip::SUM, tip::VARIES])
        .run(slow_len),
    Meta::sub("reset", 2)
        .summary("Clears the slow log.")
        .tips(&[tip::ALL_NODES, tip::ALL_SUCCEEDED])
        .run(slow_reset),
];

const LATENCY: &[Spec] = &[
    Meta::sub("latest", 2)
        .summary("Returns the latest and the highest latency spike in milliseconds.")
        .tips(&[tip::VARIES, tip::ALL_NODES, tip::SPECIAL_REPLY])
        .run(latest),
    Meta::sub("history", 3)
        .docs("event", "Returns recent latency spikes in milliseconds, at most one per second.")
        .tips(&[tip::VARIES, tip::ALL_NODES, tip::SPECIAL_REPLY])
        .run(history),
    Meta::sub("reset", -2)
        .docs("[event ...]", "Clears the recorded latency spikes.")
        .tips(&[tip::ALL_NODES, tip::SUM])
        .run(reset),
    Meta::sub("histogram", -2)
        .docs("[command ...]", "Returns cumulative latency histograms in microseconds.")
        .tips(&[tip::VARIES, tip::ALL_NODES, tip::SPECIAL_REPLY])
        .run(histogram),
];

fn slow_get(call: &mut Call<'_>) -> CommandResult {
    let mut count = SLOW_COMMANDS_GIVEN;
    if call.args.len() > 3 {
        return Err(CommandError::BAD_SLOW_GET);
    }
    if call.args.len() == 3 {
        let given =
            call.integer(2).ok().filter(|n| *n >= -1).ok_or(CommandError::BAD_SLOW_COUNT)?;
        count = usize::try_from(given).unwrap_or(usize::MAX);
    }
    let found: Vec<_> = call.server().slow().commands().take(count).cloned().collect();
    let mut writer = call.writer();
    writer.array(found.len());
    for slow in found {
        writer.array(6);
        for number in [slow.id, slow.at, slow.micros] {
            writer.integer(number as i64);
        }
        writer.array(slow.words.len());
        slow.words.iter().for_each(|word| writer.bulk(word));
        writer.bulk(slow.client.to_string().as_bytes());
        writer.bulk(&slow.client_name);
    }
    Ok(Action::Replied)
}

fn slow_len(call: &mut Call<'_>) -> CommandResult {
    let length = call.server().slow().commands().len();
    call.reply_integer(length as i64)
}

fn slow_reset(call: &mut Call<'_>) -> CommandResult {
    call.server().slow().clear_commands();
    call.status("OK")
}

fn latest(call: &mut Call<'_>) -> CommandResult {
    let (last, worst) = {
        let slow = call.server().slow();
        (slow.spikes().last().copied(), slow.worst_millis())
    };
    let mut writer = call.writer();
    writer.array(usize::from(last.is_some()));
    if let Some(last) = last {
        writer.array(4);
        writer.bulk(EVENT.as_bytes());
        for number in [last.at, last.millis, worst] {
            writer.integer(number as i64);
        }
    }
    Ok(Action::Replied)
}

fn history(call: &mut Call<'_>) -> CommandResult {
    let known = call.is(2, EVENT);
    let spikes: Vec<_> = call.server().slow().spikes().copied().filter(|_| known).collect();
    let mut writer = call.writer();
    writer.array(spikes.len());
    for spike in spikes {
        writer.array(2);
        writer.integer(spike.at as i64);
        writer.integer(spike.millis as i64);
    }
    Ok(Action::Replied)
}

fn reset(call: &mut Call<'_>) -> CommandResult {
    let all = call.args.len() == 2;
    let meant = all || (2..call.args.len()).any(|word| call.is(word, EVENT));
    let forgotten = meant && call.server().slow().clear_spikes();
    call.reply_integer(i64::from(forgotten))
}

fn histogram(call: &mut Call<'_>) -> CommandResult {
    let times = call.server().times();
    let args = call.args;
    let of = |number: u16| times.get(usize::from(number)).filter(|times| times.count() > 0);
    let known: Vec<(&str, &Durations)> = if args.len() == 2 {
        SPECS.iter().filter_map(|spec| Some((spec.name, of(spec.number)?))).collect()
    } else {
        let specs = args.from(2).filter_map(find);
        specs.filter_map(|spec| Some((spec.name, of(spec.number)?))).collect()
    };
    let mut writer = call.writer();
    writer.map(known.len());
    for (name, times) in known {
        writer.bulk(name.as_bytes());
        writer.map(2);
        writer.bulk(b"calls");
        writer.integer(times.count() as i64);
        writer.bulk(b"histogram_usec");
        let steps = steps(times);
        writer.map(steps.len());
        for (micros, count) in steps {
            writer.integer(micros);
            writer.integer(count as i64);
        }
    }
    Ok(Action::Replied)
}

/// The cumulative counts below 1, 2, 4, ... microseconds, omitting buckets that add nothing.
fn steps(times: &Durations) -> Vec<(i64, u64)> {
    let mut steps: Vec<(i64, u64)> = Vec::new();
    for power in 0..=POWERS {
        let below = times.below(Duration::from_micros(1 << power));
        if below > steps.last().map_or(0, |(_, count)| *count) {
            steps.push((1 << power, below));
        }
    }
    steps
}
