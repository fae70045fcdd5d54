//! Human-readable formatting of counts, sizes and durations.

use crate::server::http::ownership::HandoffStats;
use crate::server::http::state::HotKey;
use crate::server::http::transfers::TransferStats;

/// A number with a unit of thousands: `980`, `12.3k`, `4.56M`.
pub(super) fn count(n: u64) -> String {
    scaled(n, 1000.0, ["", "k", "M", "G", "T"])
}

/// Bytes: `512 B`, `3.20 MiB`.
pub(super) fn bytes(n: u64) -> String {
    scaled(n, 1024.0, [" B", " KiB", " MiB", " GiB", " TiB"])
}

fn scaled(n: u64, step: f64, units: [&str; 5]) -> String {
    let (mut value, mut place) = (n as f64, 0);
    while value >= step && place + 1 < units.len() {
        value /= step;
        place += 1;
    }
    let digits = match value {
        _ if place == 0 => 0,
        v if v < 9.995 => 2,
        v if v < 99.95 => 1,
        _ => 0,
    };
    format!("{value:.digits$}{}", units[place])
}

/// Microseconds: `250 us`, `1.5 ms`, `2.0 s`; nothing if there are none.
pub(super) fn micros(n: u64) -> String {
    match n {
        0 => "-".into(),
        1..1000 => format!("{n} us"),
        1000..1_000_000 => format!("{:.1} ms", n as f64 / 1e3),
        _ => format!("{:.1} s", n as f64 / 1e6),
    }
}

/// Seconds: `42s`, `3m 20s`, `5h 2m`, `12d 3h`.
pub(super) fn age(seconds: u64) -> String {
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match () {
        () if days > 0 => format!("{days}d {}h", hours % 24),
        () if hours > 0 => format!("{hours}h {}m", minutes % 60),
        () if minutes > 0 => format!("{minutes}m {}s", seconds % 60),
        () => format!("{seconds}s"),
    }
}

/// A handoff: `group 1 -> 4: copying, 40%, 3.20 MiB at 1.00 MiB/s, 5s left, slots 100-199`.
pub(super) fn handoff(handoff: &HandoffStats) -> String {
    let HandoffStats { from, to, percent, slots, .. } = handoff;
    let (phase, copied) = (handoff.phase(), bytes(handoff.copied_bytes));
    let rate = bytes(handoff.bytes_per_second);
    let left = handoff.remaining_seconds.map(|seconds| format!(", {} left", age(seconds)));
    let left = left.unwrap_or_default();
    format!("group {from} -> {to}: {phase}, {percent}%, {copied} at {rate}/s{left}, slots {slots}")
}

/// Describes the first `limit` transfers in one line each, and counts the rest in another.
pub(super) fn transfer_lines(all: &[TransferStats], limit: usize) -> impl Iterator<Item = String> {
    let rest = (all.len() > limit).then(|| format!("transfers not shown: {}", all.len() - limit));
    all.iter().take(limit).map(transfer).chain(rest)
}

fn transfer(TransferStats { node, group, description, .. }: &TransferStats) -> String {
    format!("group {group} on node {node}: {description}")
}

/// Describes a hot key in one line.
pub(super) fn hot_key(HotKey { key, slot, group, commands_per_second }: &HotKey) -> String {
    let key = key.clone().unwrap_or_else(|| format!("a key in slot {slot}"));
    format!("{key}: {} commands/s, group {group}", count(*commands_per_second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        for (n, text) in [(0, "0"), (980, "980"), (12_345, "12.3k"), (4_560_000, "4.56M")] {
            assert_eq!(count(n), text);
        }
        assert_eq!((bytes(512), bytes(3 << 20)), ("512 B".into(), "3.00 MiB".into()));
        assert_eq!(
            (micros(0), micros(250), micros(1500)),
            ("-".into(), "250 us".into(), "1.5 ms".into())
        );
        assert_eq!(
            (age(42), age(200), age(18_120)),
            ("42s".into(), "3m 20s".into(), "5h 2m".into())
        );
    }
}
