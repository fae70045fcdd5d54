//! The Prometheus text format, version 0.0.4, for the engine and both servers. It is internal to
//! them, and its API may change in any release.

use std::fmt::{Display, Write as _};
use std::time::{SystemTime, UNIX_EPOCH};

/// The type of a metric.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A value that only grows. Its name ends in `_total`.
    Counter,
    /// A value that may also fall.
    Gauge,
    /// Samples with the suffixes `_bucket`, `_sum` and `_count`.
    Histogram,
}

/// Appends the lines that precede a metric's samples. `help` is trimmed, but not escaped.
pub fn describe(page: &mut String, name: &str, kind: Kind, help: &str) {
    let kind = match kind {
        Kind::Counter => "counter",
        Kind::Gauge => "gauge",
        Kind::Histogram => "histogram",
    };
    // Writing to a string cannot fail.
    let _ = writeln!(page, "# HELP {name} {}\n# TYPE {name} {kind}", help.trim());
}

/// Appends a sample. Label values are not escaped, so they must not come from a client.
pub fn sample(page: &mut String, name: &str, labels: &[(&str, &dyn Display)], value: impl Display) {
    page.push_str(name);
    for (index, (label, text)) in labels.iter().enumerate() {
        let _ = write!(page, "{}{label}=\"{text}\"", if index == 0 { '{' } else { ',' });
    }
    let _ = writeln!(page, "{} {value}", if labels.is_empty() { "" } else { "}" });
}

/// Appends the gauge for the time at which a node's first certificate expires.
pub fn certificate_expiry(page: &mut String, prefix: &str, at: Option<SystemTime>) {
    let name = format!("{prefix}_certificate_expiry_timestamp_seconds");
    let help = "Unix time at which the node's first TLS certificate expires; 0 if it has none.";
    describe(page, &name, Kind::Gauge, help);
    let since_epoch = at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    sample(page, &name, &[], since_epoch.unwrap_or_default().as_secs());
}
