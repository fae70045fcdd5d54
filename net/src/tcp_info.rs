//! Reads the kernel's state and statistics of a TCP connection.

use std::os::fd::{AsRawFd, BorrowedFd};

use crate::health::Segments;

// Offsets in `struct tcp_info`, in units of four bytes. Older `libc` crates lack the last two.
const TOTAL_RETRANS: usize = 25;
const DATA_SEGS_OUT: usize = 39;
const DSACK_DUPS: usize = 54;

impl Segments {
    /// Returns the totals of a socket, or `None` if the kernel has none for it.
    #[must_use]
    pub fn of_socket(socket: BorrowedFd<'_>) -> Option<Self> {
        let mut info = [0_u32; DSACK_DUPS + 1];
        let mut length = size_of_val(&info) as libc::socklen_t;
        let (fd, buffer) = (socket.as_raw_fd(), info.as_mut_ptr().cast());
        // SAFETY: the kernel writes at most `length` bytes to `info`, for which any bytes are
        // valid. Both live until the call returns.
        let result =
            unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, buffer, &mut length) };
        let lost = info[TOTAL_RETRANS].wrapping_sub(info[DSACK_DUPS]);
        let is_complete = result == 0 && length as usize == size_of_val(&info);
        is_complete.then(|| Self::new(info[DATA_SEGS_OUT], lost))
    }
}

/// Returns whether the peer has closed or reset a connection, even if unread input precedes that.
#[must_use]
pub fn is_closed_by_peer(socket: BorrowedFd<'_>) -> bool {
    let mut polled = libc::pollfd { fd: socket.as_raw_fd(), events: libc::POLLRDHUP, revents: 0 };
    // SAFETY: the pointer refers to one valid `pollfd`, matching the count.
    unsafe { libc::poll(&mut polled, 1, 0) };
    polled.revents & (libc::POLLRDHUP | libc::POLLHUP) != 0
}

#[cfg(test)]
mod tests {
    use std::mem::offset_of;

    use super::*;

    #[test]
    fn the_offsets_are_those_of_the_kernel() {
        assert_eq!(4 * TOTAL_RETRANS, offset_of!(libc::tcp_info, tcpi_total_retrans));
        assert_eq!(4 * DATA_SEGS_OUT, offset_of!(libc::tcp_info, tcpi_data_segs_out));
        assert_eq!(4 * DSACK_DUPS, offset_of!(libc::tcp_info, tcpi_dsack_dups));
    }
}
