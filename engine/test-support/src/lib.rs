//! Code that the tests of several crates share.

#![forbid(unsafe_code)]

use std::env;
use std::fmt::Display;
use std::io::{self, Write};

/// Reports that the calling test omits a check because a tool or privilege is missing.
///
/// # Panics
/// If the environment variable `CI` is set and not empty, because CI must run every check.
#[track_caller]
pub fn skip(reason: impl Display) {
    let is_ci = env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(!is_ci, "CI is set, so this check cannot be skipped: {reason}");
    // Unlike `eprintln!`, this is also shown for a test that passes.
    let _ = writeln!(io::stderr(), "skipped: {reason}");
}
