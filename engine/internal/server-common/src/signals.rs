//! The signals that stop a server.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// Returns a flag that SIGINT, SIGTERM and SIGHUP set.
#[must_use]
pub fn stop_flag(program: &str) -> Arc<AtomicBool> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        if let Err(error) = signal_hook::flag::register(signal, Arc::clone(&stop)) {
            eprintln!("{program}: cannot handle signal {signal}: {error}");
        }
    }
    stop
}
