//! Checks that the kernel and its security policy permit io_uring.

use std::io;

use io_uring::{IoUring, Probe};

/// The system requirements of io_uring, for error messages.
pub const REQUIREMENTS: &str = "it requires Linux 6.1 or later, kernel.io_uring_disabled = 0, free \
    locked memory (all processes of a user share `ulimit -l`; raise it for a pod with \
    LimitMEMLOCK= in the systemd unit of containerd or CRI-O, and for Docker with `--ulimit \
    memlock`), and a seccomp profile that allows io_uring_setup, io_uring_enter and \
    io_uring_register (the default profiles of container runtimes do not)";

/// Tries each of the three io_uring system calls, since a seccomp filter may deny any of them.
///
/// # Errors
/// The OS error, with the name of the system call that failed.
pub fn check_support() -> io::Result<()> {
    let named = |call: &'static str| {
        move |error: io::Error| io::Error::new(error.kind(), format!("{call} failed: {error}"))
    };
    let ring: IoUring = IoUring::new(2).map_err(named("io_uring_setup"))?;
    ring.submitter().register_probe(&mut Probe::new()).map_err(named("io_uring_register"))?;
    ring.submit().map(drop).map_err(named("io_uring_enter"))
}
