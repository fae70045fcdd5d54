//! Polling until a condition holds.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

use crate::settings::scaled;

/// How long a test waits for anything. It detects hangs, and is no limit on speed.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The result of one poll: a `bool`, an `Option`, or a `Result` whose error explains the wait.
pub trait Observation {
    /// The result of the wait.
    type Value;

    /// Returns the value, or a description of what was seen instead.
    fn into_value(self) -> Result<Self::Value, String>;
}

impl Observation for bool {
    type Value = ();

    fn into_value(self) -> Result<(), String> {
        if self { Ok(()) } else { Err("false".to_owned()) }
    }
}

impl<T> Observation for Option<T> {
    type Value = T;

    fn into_value(self) -> Result<T, String> {
        self.ok_or_else(|| "None".to_owned())
    }
}

impl<T, E: Debug> Observation for Result<T, E> {
    type Value = T;

    fn into_value(self) -> Result<T, String> {
        self.map_err(|error| format!("{error:?}"))
    }
}

/// Polls until `observe` succeeds. Panics with the last observation after [`TIMEOUT`], which a soak
/// multiplies by its scale.
#[track_caller]
pub fn wait_for<O: Observation>(what: &str, mut observe: impl FnMut() -> O) -> O::Value {
    let started = Instant::now();
    loop {
        match observe().into_value() {
            Ok(value) => return value,
            Err(seen) => thread::sleep(next_delay(started, what, &seen)),
        }
    }
}

/// Like [`wait_for`], on a tokio runtime.
pub async fn wait_for_async<O: Observation>(
    what: &str,
    mut observe: impl AsyncFnMut() -> O,
) -> O::Value {
    let started = Instant::now();
    loop {
        let delay = match observe().await.into_value() {
            Ok(value) => return value,
            Err(seen) => next_delay(started, what, &seen),
        };
        tokio::time::sleep(delay).await;
    }
}

/// The delay grows with the wait, so that short waits end promptly and long ones cost little CPU.
#[track_caller]
fn next_delay(started: Instant, what: &str, seen: &str) -> Duration {
    let elapsed = started.elapsed();
    assert!(elapsed < TIMEOUT * scaled(1), "timed out waiting until {what}; last seen: {seen}");
    (elapsed / 10).clamp(Duration::from_millis(5), Duration::from_millis(50))
}
