//! Makes a process run out of file descriptors.

use std::{io, ptr};

/// While it exists, a process keeps its open files, and gets `EMFILE` for any other.
#[derive(Debug)]
pub struct Exhausted {
    pid: libc::pid_t,
    earlier: libc::rlimit,
}

impl Exhausted {
    /// Lowers the limit of a process. A test that passes its own must
    /// [run in its own](crate::ran_in_own_process).
    #[must_use]
    pub fn in_process(pid: u32) -> Self {
        // The standard streams have the first three.
        Self::above(pid, 3)
    }

    /// Like [`Exhausted::in_process`], but leaves the first `descriptors` usable.
    #[must_use]
    pub fn above(pid: u32, descriptors: u64) -> Self {
        let (pid, mut earlier) = (pid as libc::pid_t, libc::rlimit { rlim_cur: 0, rlim_max: 0 });
        // SAFETY: The pointer is valid for the call, and the other one may be null.
        let result = unsafe { libc::prlimit(pid, libc::RLIMIT_NOFILE, ptr::null(), &mut earlier) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
        set_limit(pid, libc::rlimit { rlim_cur: descriptors, ..earlier });
        Self { pid, earlier }
    }
}

impl Drop for Exhausted {
    fn drop(&mut self) {
        set_limit(self.pid, self.earlier);
    }
}

fn set_limit(pid: libc::pid_t, limit: libc::rlimit) {
    // SAFETY: The pointer is valid for the call, and the other one may be null.
    let result = unsafe { libc::prlimit(pid, libc::RLIMIT_NOFILE, &limit, ptr::null_mut()) };
    assert!(result == 0 || std::thread::panicking(), "{}", io::Error::last_os_error());
}
