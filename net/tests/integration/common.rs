//! A test driver that runs sockets on its own io_uring.

use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::sync::LazyLock;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue};
use net::{SocketEvent, SocketId, SocketLimits, Sockets, bind_listener};
use test_support::wait::{TIMEOUT, wait_for};

/// The tag of the sockets; the bits are arbitrary.
const TAG: u8 = 0xA5;

/// A shard reduced to its sockets.
pub(crate) struct Driver {
    pub(crate) sockets: Sockets,
    pub(crate) ring: IoUring,
    completions: Vec<(u64, i32, u32)>,
}

impl Driver {
    pub(crate) fn new() -> Self {
        Self::with(SocketLimits::default(), 256)
    }

    pub(crate) fn with(limits: SocketLimits, entries: u32) -> Self {
        let ring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_cqsize(entries * 4)
            .build(entries)
            .unwrap();
        let sockets = Sockets::new(TAG, limits, &ring.submitter()).unwrap();
        Self { sockets, ring, completions: Vec::new() }
    }

    /// Submits pending operations, waits up to `wait` for a completion and returns the events.
    pub(crate) fn turn(&mut self, wait: Duration) -> Vec<SocketEvent> {
        let mut events = Vec::new();
        self.turn_into(wait, &mut events);
        events
    }

    /// Like [`Self::turn`], but appends to a reusable list.
    pub(crate) fn turn_into(&mut self, wait: Duration, events: &mut Vec<SocketEvent>) {
        while self.sockets.submit(&mut self.ring.submission()) > 0 {
            self.ring.submit().unwrap();
        }
        let timeout = Timespec::from(wait);
        let args = SubmitArgs::new().timespec(&timeout);
        match self.ring.submitter().submit_with_args(1, &args) {
            Ok(_) => {}
            Err(error) if error.raw_os_error() == Some(libc::ETIME) => {}
            Err(error) => panic!("{error}"),
        }
        for cqe in self.ring.completion() {
            let cqe: cqueue::Entry = cqe;
            self.completions.push((cqe.user_data(), cqe.result(), cqe.flags()));
        }
        for (user_data, result, flags) in self.completions.drain(..) {
            assert_eq!((user_data >> 56) as u8, TAG);
            self.sockets.complete(user_data, result, flags, events);
        }
    }

    /// Runs the loop until `done`, which sees every event once, returns true.
    pub(crate) fn until(&mut self, mut done: impl FnMut(&mut Sockets, SocketEvent) -> bool) {
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < TIMEOUT, "timed out waiting for an event");
            let mut is_done = false;
            for event in self.turn(Duration::from_millis(50)) {
                is_done |= done(&mut self.sockets, event);
            }
            if is_done {
                return;
            }
        }
    }

    /// Runs the loop for `time` and asserts that there are no events.
    pub(crate) fn expect_silence(&mut self, time: Duration) {
        let start = Instant::now();
        while start.elapsed() < time {
            let events = self.turn(Duration::from_millis(10));
            assert!(events.is_empty(), "{events:?}");
        }
    }

    /// Runs the loop until `id` is closed, and returns the error, if any.
    pub(crate) fn until_closed(&mut self, id: SocketId) -> Option<std::io::Error> {
        let mut reason = None;
        self.until(|_, event| match event {
            SocketEvent::Closed { id: gone, error } if gone == id => {
                reason = error;
                true
            }
            _ => false,
        });
        reason
    }

    pub(crate) fn listen(&mut self) -> (SocketId, SocketAddr) {
        let listener = bind_listener(([127, 0, 0, 1], 0).into()).unwrap();
        let addr = listener.local_addr().unwrap();
        (self.sockets.listen(listener), addr)
    }

    /// Returns a connection with one end in the driver and the other as a blocking stream.
    pub(crate) fn pair(&mut self) -> (SocketId, TcpStream) {
        let (here, there) = tcp_pair();
        (self.sockets.adopt(here.into()), there)
    }

    /// Closes `ids` and checks that no socket or operation remains.
    pub(crate) fn finish(mut self, ids: &[SocketId]) {
        for id in ids {
            self.sockets.close(*id, false);
        }
        wait_for("no socket remains", || {
            if !self.sockets.is_empty() {
                self.turn(Duration::from_millis(10));
            }
            if self.sockets.is_empty() { Ok(()) } else { Err(format!("{:?}", self.sockets)) }
        });
        assert_eq!(self.sockets.in_flight(), 0);
    }
}

/// Two ends of a TCP connection.
pub(crate) fn tcp_pair() -> (TcpStream, TcpStream) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let there = test_support::connect(listener.local_addr().unwrap());
    let (here, _) = listener.accept().unwrap();
    there.set_write_timeout(Some(TIMEOUT)).unwrap();
    (here, there)
}

/// Reads a stream to its end on another thread.
pub(crate) fn spawn_reader(mut stream: TcpStream) -> JoinHandle<Vec<u8>> {
    thread::spawn(move || {
        let mut received = Vec::new();
        stream.read_to_end(&mut received).unwrap();
        received
    })
}

/// Bytes with a long prime period, which reveals a misplaced chunk.
pub(crate) fn pattern(bytes: usize) -> Vec<u8> {
    // Without optimisation, computing every byte takes seconds.
    static PERIOD: LazyLock<Vec<u8>> = LazyLock::new(|| {
        (0..1_000_003_u64).map(|i| (i.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56) as u8).collect()
    });
    let mut data = Vec::with_capacity(bytes);
    while data.len() < bytes {
        data.extend_from_slice(&PERIOD[..PERIOD.len().min(bytes - data.len())]);
    }
    data
}

/// How many descriptors this process has open.
pub(crate) fn descriptors() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}
