//! The limit on open files, and the share of it that clients may use.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Clients that are admitted even if the limit is too low for the server's reserve.
const CLIENTS_MIN: usize = 8;

/// Raises the soft limit on open files to the hard limit, if that is permitted.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    // Not fatal: the node accepts fewer clients.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// Returns the soft limit on open files.
#[must_use]
pub fn limit() -> usize {
    let current = getrlimit(Resource::Nofile).current;
    current.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

/// Returns how many clients fit into `files` descriptors. A quarter of them, and at least
/// `reserve`, remain for the WAL, snapshots and peers.
#[must_use]
pub fn client_limit(files: usize, reserve: usize) -> usize {
    files.saturating_sub(reserve.max(files / 4)).max(CLIENTS_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_larger_reserve_applies() {
        assert_eq!(client_limit(1024, 100), 768);
        assert_eq!(client_limit(1024, 600), 424);
        assert_eq!(client_limit(64, 600), CLIENTS_MIN);
    }
}
