//! A TCP relay that delays bytes in both directions. One thread serves all connections.
//!
//! It buffers without limit, so it models latency but neither bandwidth nor backpressure.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};

/// The epoll token of the stop signal. A listener's token is its index, and the tokens of the two
/// sockets of a connection differ in the lowest bit.
const STOP: u64 = u64::MAX;

/// A running relay. Dropping it stops its thread.
#[derive(Debug)]
pub(super) struct Relay {
    _stop: UnixStream,
}

impl Relay {
    /// Forwards connections from the first address of each route to the second.
    pub(super) fn start(
        routes: impl Iterator<Item = (SocketAddr, SocketAddr)>,
        delay: Duration,
    ) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let (stop, stopped) = UnixStream::pair()?;
        epoll::add(&epoll, &stopped, EventData::new_u64(STOP), EventFlags::IN)?;
        let mut listeners = Vec::new();
        for (token, (from, to)) in (0..).zip(routes) {
            let listener = TcpListener::bind(from)?;
            listener.set_nonblocking(true)?;
            epoll::add(&epoll, &listener, EventData::new_u64(token), EventFlags::IN)?;
            listeners.push((listener, to));
        }
        let next_token = 2 * listeners.len() as u64;
        let (sockets, delayed) = Default::default();
        let mut worker = Worker { epoll, delay, listeners, next_token, sockets, delayed };
        thread::Builder::new().name("relay".into()).spawn(move || {
            if let Err(error) = worker.run() {
                eprintln!("bench: the relay failed: {error}");
            }
            drop(stopped);
        })?;
        Ok(Self { _stop: stop })
    }
}

struct Socket {
    stream: TcpStream,
    /// Bytes that are due but not yet written.
    output: VecDeque<u8>,
    /// Whether to close it once `output` is empty.
    closing: bool,
    watched: EventFlags,
}

struct Worker {
    epoll: OwnedFd,
    delay: Duration,
    listeners: Vec<(TcpListener, SocketAddr)>,
    next_token: u64,
    sockets: BTreeMap<u64, Socket>,
    /// Due time, destination and bytes, in order of time. An entry without bytes closes the socket.
    delayed: VecDeque<(Instant, u64, Vec<u8>)>,
}

impl Worker {
    fn run(&mut self) -> io::Result<()> {
        // By default, the kernel may extend each timeout by 50 µs.
        rustix::thread::set_current_timer_slack(Some(std::num::NonZeroU64::MIN))?;
        let (mut events, mut buffer) = (Vec::with_capacity(256), vec![0; 64 << 10]);
        loop {
            let timeout = self.deliver().and_then(|wait| Timespec::try_from(wait).ok());
            let spare = rustix::buffer::spare_capacity(&mut events);
            match epoll::wait(&self.epoll, spare, timeout.as_ref()) {
                Err(rustix::io::Errno::INTR) => continue,
                other => other?,
            };
            let due = Instant::now() + self.delay;
            for event in events.drain(..) {
                match event.data.u64() {
                    STOP => return Ok(()),
                    token if token < self.listeners.len() as u64 => self.accept(token as usize)?,
                    token => self.serve(token, due, &mut buffer),
                }
            }
        }
    }

    fn accept(&mut self, index: usize) -> io::Result<()> {
        let (listener, to) = &self.listeners[index];
        let Ok((inbound, _)) = listener.accept() else { return Ok(()) };
        // The node may not have started yet. Its peer then connects again.
        let Ok(outbound) = TcpStream::connect(to) else { return Ok(()) };
        for stream in [inbound, outbound] {
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            let (token, watched) = (self.next_token, EventFlags::IN);
            epoll::add(&self.epoll, &stream, EventData::new_u64(token), watched)?;
            let socket = Socket { stream, output: VecDeque::new(), closing: false, watched };
            self.sockets.insert(token, socket);
            self.next_token += 1;
        }
        Ok(())
    }

    fn serve(&mut self, token: u64, due: Instant, buffer: &mut [u8]) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        match socket.stream.read(buffer) {
            Ok(read @ 1..) => self.delayed.push_back((due, token ^ 1, buffer[..read].to_vec())),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            _ => self.close(token),
        }
        self.flush(token);
    }

    /// Writes the bytes that are due, and returns the time until the next ones are.
    fn deliver(&mut self) -> Option<Duration> {
        loop {
            if let Some(wait) = self.delayed.front()?.0.checked_duration_since(Instant::now()) {
                return Some(wait);
            }
            let (_, token, bytes) = self.delayed.pop_front()?;
            if let Some(socket) = self.sockets.get_mut(&token) {
                socket.closing |= bytes.is_empty();
                socket.output.extend(&bytes);
                self.flush(token);
            }
        }
    }

    fn flush(&mut self, token: u64) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        let mut wanted = EventFlags::IN;
        while !socket.output.is_empty() && wanted == EventFlags::IN {
            match socket.stream.write(socket.output.as_slices().0) {
                Ok(written) => drop(socket.output.drain(..written)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => wanted |= EventFlags::OUT,
                Err(_) => return self.close(token),
            }
        }
        let is_watched = std::mem::replace(&mut socket.watched, wanted) == wanted
            || epoll::modify(&self.epoll, &socket.stream, EventData::new_u64(token), wanted)
                .is_ok();
        if !is_watched || (socket.closing && socket.output.is_empty()) {
            self.close(token);
        }
    }

    /// Closes a socket now, and the other socket of its connection after the delay.
    fn close(&mut self, token: u64) {
        self.sockets.remove(&token);
        self.delayed.push_back((Instant::now() + self.delay, token ^ 1, Vec::new()));
    }
}
