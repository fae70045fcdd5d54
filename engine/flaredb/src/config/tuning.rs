//! Parameters that `CONFIG SET` changes at run time. Changes last until the node stops.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use engine::ScrubConfig;
use server_common::values::parse_size;

use crate::database::Database;
use crate::kv::events::Classes;
use crate::resp::number::parse_i64;

/// A parameter's name, valid range and default.
struct Parameter {
    tunable: Tunable,
    name: &'static str,
    min: i64,
    max: i64,
    default: i64,
}

/// Declares each parameter as `Variant: name = default, min..=max;`.
macro_rules! parameters {
    ($($(#[$doc:meta])+ $id:ident: $name:literal = $value:expr, $min:literal..=$max:expr;)+) => {
        /// A setting that can be changed.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Tunable {
            $($(#[$doc])+ $id,)+
        }

        const PARAMETERS: [Parameter; [$($name),+].len()] = [$(
            Parameter { tunable: Tunable::$id, name: $name, min: $min, max: $max, default: $value }
        ),+];
    };
}

/// The maximum of a parameter that Redis keeps in an `int`.
const INT_MAX: i64 = i32::MAX as i64;

parameters! {
    /// Memory limit for keys, in bytes; 0 for no limit.
    MemoryBytes: "maxmemory" = 0, 0..=i64::MAX;
    /// Number of databases on the standalone port. Only the configuration file sets it.
    Databases: "databases" = 16, 1..=Database::COUNT_MAX as i64;
    /// The bits of the keyspace events to send. `CONFIG SET` changes it on all nodes.
    KeyspaceEvents: "notify-keyspace-events" = 0, 0..=u16::MAX as i64;
    /// Slow log threshold, in microseconds; -1 disables.
    SlowMicros: "slowlog-log-slower-than" = 100_000, -1..=i64::MAX;
    /// Number of slow log entries kept.
    SlowCommands: "slowlog-max-len" = 128, 0..=100_000;
    /// Number of ACL log entries kept.
    AclLogEntries: "acllog-max-len" = 128, 0..=10_000;
    /// Latency monitor threshold, in milliseconds; 0 disables.
    SpikeMillis: "latency-monitor-threshold" = 100, 0..=i64::MAX;
    /// Idle time before a client is disconnected, in seconds; 0 disables.
    IdleSeconds: "timeout" = 0, 0..=INT_MAX;
    /// Maximum staleness of `READONLY` reads, in milliseconds.
    StaleMillis: "readonly-staleness-max" = 1000, 0..=INT_MAX;
    /// 1 if pipelines keep their order only per key, unless a client has sent `FLARE.ORDER`.
    OrderPerKey: "pipeline-order-per-key" = 0, 0..=1;
    /// Time after which a script is aborted, in milliseconds. A longer stall could cause elections.
    ScriptMillis: "script-time-limit" = 3000, 1..=5000;
    /// Read rate of the background scrub, in bytes per second; 0 disables.
    ScrubBytes: "scrub-bytes-per-second" = 8 << 20, 0..=i64::MAX;
    /// Pause before each scrub pass, in seconds.
    ScrubSeconds: "scrub-interval" = 6 * 3600, 1..=INT_MAX;
}

/// The values in force.
#[derive(Debug)]
pub(crate) struct Tuning([AtomicI64; PARAMETERS.len()]);

/// The reason a value is invalid, worded as in Redis.
pub(crate) type ValueError = String;

impl Tuning {
    /// Uses the defaults, except for the memory limit and the settings in `given`.
    pub(crate) fn new(memory_bytes_max: Option<u64>, given: &BTreeMap<String, i64>) -> Self {
        let tuning = Self(PARAMETERS.map(|parameter| AtomicI64::new(parameter.default)));
        let bytes = memory_bytes_max.map_or(0, |max| i64::try_from(max).unwrap_or(i64::MAX));
        tuning.set(Tunable::MemoryBytes, bytes);
        for (name, value) in given {
            // Invalid settings were rejected when the configuration was loaded.
            if let Some(Ok((tunable, value))) =
                Self::read(name.as_bytes(), Self::text(name, *value).as_bytes())
            {
                tuning.set(tunable, value);
            }
        }
        tuning
    }

    /// Returns the current value of a setting.
    pub(crate) fn get(&self, tunable: Tunable) -> i64 {
        self.0[tunable as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, tunable: Tunable, value: i64) {
        self.0[tunable as usize].store(value, Ordering::Relaxed);
    }

    pub(crate) fn scrub(&self) -> ScrubConfig {
        let seconds = self.get(Tunable::ScrubSeconds).unsigned_abs();
        ScrubConfig::new(self.get(Tunable::ScrubBytes).unsigned_abs(), Duration::from_secs(seconds))
    }

    pub(crate) fn event_classes(&self) -> Classes {
        Classes::from_bits(self.get(Tunable::KeyspaceEvents) as u16)
    }

    /// Whether there is a parameter with this name.
    pub(super) fn has(name: &str) -> bool {
        PARAMETERS.iter().any(|parameter| name.eq_ignore_ascii_case(parameter.name))
    }

    /// Whether the parameter with this name is written as the letters of [`Classes`].
    pub(crate) fn has_letters(name: &[u8]) -> bool {
        name.eq_ignore_ascii_case(PARAMETERS[Tunable::KeyspaceEvents as usize].name.as_bytes())
    }

    /// Returns a value as `CONFIG SET` takes it.
    pub(super) fn text(name: &str, value: i64) -> String {
        match Self::has_letters(name.as_bytes()) {
            true => Classes::from_bits(value as u16).to_string(),
            false => value.to_string(),
        }
    }

    /// All settings by name.
    pub(crate) fn each(&self) -> impl Iterator<Item = (&'static str, String)> {
        PARAMETERS.iter().map(|parameter| {
            (parameter.name, Self::text(parameter.name, self.get(parameter.tunable)))
        })
    }

    /// Whether the parameter with this name is a number of bytes, which may have a unit.
    pub(super) fn is_size(name: &str) -> bool {
        let sizes = [Tunable::MemoryBytes, Tunable::ScrubBytes];
        sizes.iter().any(|size| name.eq_ignore_ascii_case(PARAMETERS[*size as usize].name))
    }

    /// The setting of this name and the value that a word means for it; none if it is no setting
    /// that can be changed.
    pub(crate) fn read(name: &[u8], word: &[u8]) -> Option<Result<(Tunable, i64), ValueError>> {
        let parameter = PARAMETERS.iter().find(|r| name.eq_ignore_ascii_case(r.name.as_bytes()))?;
        if Self::has_letters(name) {
            let classes = Classes::parse(word).map_err(ValueError::from);
            return Some(classes.map(|classes| (parameter.tunable, classes.bits().into())));
        }
        let memory = Self::is_size(parameter.name);
        let text = String::from_utf8_lossy(word);
        let value = if memory { bytes(&text) } else { parse_i64(word) };
        Some(match value {
            None if memory => Err("argument must be a memory value".into()),
            None => Err("argument couldn't be parsed into an integer".into()),
            Some(value) if !(parameter.min..=parameter.max).contains(&value) => {
                let Parameter { min, max, .. } = parameter;
                Err(format!("argument must be between {min} and {max} inclusive"))
            }
            Some(value) => Ok((parameter.tunable, value)),
        })
    }
}

/// Parses a size if Redis accepts it: digits, directly followed by one of its units.
fn bytes(text: &str) -> Option<i64> {
    let unit = text.trim_start_matches(|character: char| character.is_ascii_digit());
    let units = ["", "b", "k", "kb", "m", "mb", "g", "gb"];
    parse_size(text).ok().filter(|_| units.iter().any(|known| unit.eq_ignore_ascii_case(known)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn given_values_override_the_defaults() {
        let given = BTreeMap::from([("timeout".to_owned(), 60)]);
        let tuning = Tuning::new(Some(7), &given);
        assert_eq!(tuning.get(Tunable::MemoryBytes), 7);
        assert_eq!(tuning.get(Tunable::SlowCommands), 128);
        assert_eq!(tuning.get(Tunable::IdleSeconds), 60);
        assert_eq!(tuning.scrub(), ScrubConfig::default());
    }

    #[test]
    fn words_mean_what_they_mean_to_redis() {
        let read = |name: &str, word: &str| Tuning::read(name.as_bytes(), word.as_bytes());
        for (word, bytes) in [("100", 100), ("1kb", 1024), ("2G", 2_000_000_000), ("0", 0)] {
            assert_eq!(read("MAXMEMORY", word), Some(Ok((Tunable::MemoryBytes, bytes))), "{word}");
        }
        for invalid in ["bla", "-1", "+1", "1tb", "1kib", "1 kb", "kb", "", "9999999999gb"] {
            assert!(matches!(read("maxmemory", invalid), Some(Err(_))), "{invalid}");
        }
        assert_eq!(read("slowlog-log-slower-than", "-1"), Some(Ok((Tunable::SlowMicros, -1))));
        assert!(matches!(read("slowlog-max-len", "-1"), Some(Err(_))));
        assert_eq!(read("port", "1"), None);
    }
}
