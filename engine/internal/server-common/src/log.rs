//! The `log` setting.
//!
//! `tracing` reads an unknown word as a module name and disables all other messages, so a
//! misspelled level would hide every warning.

use std::io::IsTerminal;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::Directive;

/// A log filter that `EnvFilter` accepts, and what was wrong with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFilter {
    directives: Vec<String>,
    warnings: Vec<String>,
}

impl LogFilter {
    /// Parses a level or a list of directives. The level names of Redis, etcd and syslog are
    /// understood. An empty or faulty filter without a default level gets `info`.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let (mut directives, mut warnings, mut has_default) = (Vec::new(), Vec::new(), false);
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            if let Some(level) = level(part) {
                has_default = true;
                directives.push(level.to_owned());
                continue;
            }
            let translated = part.rsplit_once('=').and_then(|(target, name)| {
                Some(format!("{}={}", target.trim(), level(name.trim())?))
            });
            let directive = translated.unwrap_or_else(|| part.to_owned());
            if directive.parse::<Directive>().is_err() {
                warnings.push(format!("ignoring invalid log filter `{part}`; {EXPECTED}"));
                continue;
            }
            if !part.contains(['=', '[']) {
                warnings.push(format!(
                    "log filter `{part}` is not a level and is taken as a module name; {EXPECTED}"
                ));
            }
            directives.push(directive);
        }
        if !has_default && (directives.is_empty() || !warnings.is_empty()) {
            directives.insert(0, "info".to_owned());
        }
        Self { directives, warnings }
    }

    /// Returns the filter in the syntax of `EnvFilter`.
    #[must_use]
    pub fn directives(&self) -> String {
        self.directives.join(",")
    }

    /// Returns a message for each part that may be a mistake.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

/// Installs the logger.
pub fn log_to_stderr(filter: &str, json: bool) {
    let (colours, filter) = (std::io::stderr().is_terminal(), LogFilter::parse(filter));
    // Glommio warns about locked memory that it does not need. The user's filter takes precedence.
    let directives = EnvFilter::new(format!("glommio=error,{}", filter.directives()));
    let log = tracing_subscriber::fmt().with_env_filter(directives).with_writer(std::io::stderr);
    // Installing a second subscriber fails, and the first one stays active.
    let _ = match json {
        true => log.json().flatten_event(true).try_init(),
        false => log.with_ansi(colours).try_init(),
    };
    filter.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
}

const EXPECTED: &str = "expected error, warn, info, debug, trace, off or MODULE=LEVEL";

fn level(name: &str) -> Option<&'static str> {
    Some(match name.to_ascii_lowercase().as_str() {
        "off" | "none" | "nothing" | "0" => "off",
        "error" | "err" | "crit" | "critical" | "fatal" | "panic" | "1" => "error",
        "warn" | "warning" | "2" => "warn",
        "info" | "notice" | "3" => "info",
        "debug" | "verbose" | "4" => "debug",
        "trace" | "5" => "trace",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_turns_warnings_off_by_accident() {
        for (text, directives, warnings) in [
            ("warning", "warn", 0),
            (" Notice , engine = WARNING", "info,engine=warn", 0),
            ("", "info", 0),
            ("engine=debug", "engine=debug", 0),
            ("wraning", "info,wraning", 1),
            ("error,engine=loud", "error", 1),
        ] {
            let filter = LogFilter::parse(text);
            assert_eq!((&*filter.directives(), filter.warnings().len()), (directives, warnings));
        }
    }
}
