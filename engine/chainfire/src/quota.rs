//! Logs when the store approaches or exceeds its quota, or the process its cgroup's memory limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use flaredb_settings::memory;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between identical warnings.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
const REMEDY: &str = "delete keys and compact, or raise quota_bytes";

/// Runs until it is aborted. `used` is the store's size in bytes.
pub(crate) async fn warn(used: Arc<AtomicUsize>, quota_bytes: usize) {
    let mut logged: Option<(&str, Instant)> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let bytes = used.load(Ordering::Relaxed);
        let problem = if bytes > quota_bytes {
            "the store exceeds its quota, so puts are rejected"
        } else if bytes > quota_bytes / 10 * 9 {
            "the store is above 90% of its quota"
        } else {
            if logged.take().is_some() {
                tracing::info!(bytes, quota_bytes, "the store is within its quota again");
            }
            continue;
        };
        if logged.is_none_or(|(last, at)| last != problem || at.elapsed() >= REPEAT_AFTER) {
            tracing::warn!(bytes, quota_bytes, "{problem}; {REMEDY}");
            logged = Some((problem, Instant::now()));
        }
    }
}

/// Runs until it is aborted. The process needs more memory than its store, so the quota does not
/// replace this check.
pub(crate) async fn warn_of_cgroup() {
    let mut logged: Option<Instant> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let usage = memory::cgroup_bytes().map(|limit| (memory::used_bytes(), limit));
        match usage.filter(|(bytes, limit)| *bytes > limit / 10 * 9) {
            Some((bytes, limit)) if logged.is_none_or(|at| at.elapsed() >= REPEAT_AFTER) => {
                tracing::warn!(
                    bytes,
                    limit,
                    "memory is above 90% of the cgroup's limit, at which the kernel kills the \
                     node; delete keys and compact, or raise that limit"
                );
                logged = Some(Instant::now());
            }
            None if logged.take().is_some() => {
                tracing::info!("memory is within the cgroup's limit again");
            }
            _ => {}
        }
    }
}
