//! A TCP relay that imposes a delay in both directions. One thread serves all connections.
//!
//! It drops nothing: when a queue is full, it stops reading from the sender.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};

use super::Link;
use super::queue::{BufferPool, Chunk, Flush, Queue};

/// The epoll token of the stop signal. A listener's token is its index, and the tokens of the two
/// sockets of a connection differ in the lowest bit.
const STOP: u64 = u64::MAX;

/// A listener, and the address to which its connections are forwarded.
type Route = (TcpListener, SocketAddr);

/// A running relay. Dropping it stops its thread.
#[derive(Debug)]
pub(super) struct Relay {
    routes: Arc<[Route]>,
    /// The thread stops when this socket is closed.
    worker: Option<(UnixStream, JoinHandle<()>)>,
}

impl Relay {
    /// Forwards connections from the first address of each route to the second.
    pub(super) fn start(
        addresses: impl Iterator<Item = (SocketAddr, SocketAddr)>,
        link: Link,
    ) -> io::Result<Self> {
        let mut routes = Vec::new();
        for (from, to) in addresses {
            let listener = TcpListener::bind(from)?;
            listener.set_nonblocking(true)?;
            routes.push((listener, to));
        }
        let mut relay = Self { routes: routes.into(), worker: None };
        relay.set_link(link)?;
        Ok(relay)
    }

    /// Closes all connections, and applies `link` to new ones.
    pub(super) fn set_link(&mut self, link: Link) -> io::Result<()> {
        if let Some((stop, thread)) = self.worker.take() {
            drop(stop);
            thread.join().map_err(|_| io::Error::other("the relay thread panicked"))?;
        }
        let (stop, stopped) = UnixStream::pair()?;
        let mut worker = Worker::new(Arc::clone(&self.routes), link, &stopped)?;
        let thread = thread::Builder::new().name("relay".into()).spawn(move || {
            if let Err(error) = worker.run() {
                eprintln!("bench: the relay failed: {error}");
            }
            drop(stopped);
        })?;
        self.worker = Some((stop, thread));
        Ok(())
    }
}

struct Socket {
    stream: TcpStream,
    /// The bytes on their way to this socket.
    output: Queue,
    /// Whether bytes are due that the socket has not accepted.
    is_blocked: bool,
    watched: EventFlags,
}

struct Worker {
    epoll: OwnedFd,
    link: Link,
    routes: Arc<[Route]>,
    next_token: u64,
    sockets: BTreeMap<u64, Socket>,
    /// The delivery time and destination of each chunk, earliest first.
    timers: BinaryHeap<Reverse<(Instant, u64)>>,
    pool: BufferPool,
}

impl Worker {
    fn new(routes: Arc<[Route]>, link: Link, stopped: &UnixStream) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        epoll::add(&epoll, stopped, EventData::new_u64(STOP), EventFlags::IN)?;
        for (token, (listener, _)) in routes.iter().enumerate() {
            epoll::add(&epoll, listener, EventData::new_u64(token as u64), EventFlags::IN)?;
        }
        Ok(Self {
            epoll,
            link,
            next_token: 2 * routes.len() as u64,
            routes,
            sockets: BTreeMap::new(),
            timers: BinaryHeap::new(),
            pool: BufferPool::default(),
        })
    }

    fn run(&mut self) -> io::Result<()> {
        // By default, the kernel may extend each timeout by 50 µs.
        rustix::thread::set_current_timer_slack(Some(std::num::NonZeroU64::MIN))?;
        let mut events: Vec<Event> = Vec::with_capacity(256);
        loop {
            let timeout = self.deliver()?.and_then(|wait| Timespec::try_from(wait).ok());
            let spare = rustix::buffer::spare_capacity(&mut events);
            match epoll::wait(&self.epoll, spare, timeout.as_ref()) {
                Err(rustix::io::Errno::INTR) => continue,
                other => other?,
            };
            let now = Instant::now();
            for event in events.drain(..) {
                match event.data.u64() {
                    STOP => return Ok(()),
                    token if token < self.routes.len() as u64 => self.accept(token as usize)?,
                    token => self.serve(token, event.flags, now)?,
                }
            }
        }
    }

    fn accept(&mut self, route: usize) -> io::Result<()> {
        let (listener, to) = &self.routes[route];
        let Ok((inbound, _)) = listener.accept() else { return Ok(()) };
        // The node may not have started yet. Its peer then connects again.
        let Ok(outbound) = TcpStream::connect(to) else { return Ok(()) };
        for stream in [inbound, outbound] {
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            let (token, watched) = (self.next_token, EventFlags::IN);
            epoll::add(&self.epoll, &stream, EventData::new_u64(token), watched)?;
            let output = Queue::default();
            let socket = Socket { stream, output, is_blocked: false, watched };
            self.sockets.insert(token, socket);
            self.next_token += 1;
        }
        Ok(())
    }

    fn serve(&mut self, token: u64, flags: EventFlags, now: Instant) -> io::Result<()> {
        // epoll keeps reporting a broken socket, so that is read even if the queue is full.
        if flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR) {
            self.receive(token, now);
        }
        self.flush(token, now)
    }

    fn receive(&mut self, token: u64, now: Instant) {
        let Some(socket) = self.sockets.get(&token) else { return };
        match self.pool.read(&socket.stream) {
            Ok(chunk) if !chunk.bytes().is_empty() => self.enqueue(token ^ 1, chunk, now),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            _ => self.close(token, now),
        }
    }

    fn enqueue(&mut self, token: u64, chunk: Chunk, now: Instant) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        let due = now + self.link.delay();
        socket.output.push(due, chunk);
        self.timers.push(Reverse((due, token)));
    }

    /// Writes the bytes that are due, and returns the time until the next ones are.
    fn deliver(&mut self) -> io::Result<Option<Duration>> {
        while let Some(&Reverse((due, token))) = self.timers.peek() {
            let now = Instant::now();
            if due > now {
                return Ok(Some(due - now));
            }
            self.timers.pop();
            self.flush(token, now)?;
        }
        Ok(None)
    }

    /// Writes a socket's due bytes, and updates the epoll events of its connection.
    fn flush(&mut self, token: u64, now: Instant) -> io::Result<()> {
        if let Some(socket) = self.sockets.get_mut(&token) {
            match socket.output.flush(&socket.stream, now, &mut self.pool) {
                Flush::Closed => self.close(token, now),
                outcome => socket.is_blocked = outcome == Flush::Blocked,
            }
        }
        self.watch(token)?;
        self.watch(token ^ 1)
    }

    fn watch(&mut self, token: u64) -> io::Result<()> {
        let destination = self.sockets.get(&(token ^ 1));
        let is_paused = destination.is_some_and(|socket| socket.output.is_full());
        let Some(socket) = self.sockets.get_mut(&token) else { return Ok(()) };
        let mut wanted = EventFlags::empty();
        wanted.set(EventFlags::IN, !is_paused);
        wanted.set(EventFlags::OUT, socket.is_blocked);
        if wanted != socket.watched {
            epoll::modify(&self.epoll, &socket.stream, EventData::new_u64(token), wanted)?;
            socket.watched = wanted;
        }
        Ok(())
    }

    /// Closes a socket now, and the other socket of its connection after the bytes in flight.
    fn close(&mut self, token: u64, now: Instant) {
        self.sockets.remove(&token);
        self.enqueue(token ^ 1, Chunk::default(), now);
    }
}
