//! One load generator thread, which multiplexes its clients' connections with epoll.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, ErrorKind, Read, Write};
use std::mem;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};

use super::keys::{Turn, key};
use super::slots::slot;
use super::wire::{Decoded, Op, Wire, wire};
use super::workload::Chooser;
use super::{Errors, OnError, Plan, Routing, STALL, Target, Window, histogram};
use crate::error::{BenchError, Tried};
use crate::meter;

const CHUNK_BYTES: usize = 64 << 10;

/// A connection of a client to one endpoint.
struct Connection {
    stream: TcpStream,
    wire: Box<dyn Wire>,
    input: Vec<u8>,
    output: Vec<u8>,
    /// The next batch as far as it is chosen, and how many operations it has.
    batch: Vec<u8>,
    chosen: usize,
    watched: EventFlags,
}

/// A client: a connection to each endpoint it may need.
struct Client {
    connections: Vec<Connection>,
    /// Its number among the clients of all threads.
    number: usize,
    /// Operations chosen so far, and those that succeeded inside the window.
    sequence: usize,
    succeeded: u64,
    waiting: usize,
    /// When the operations under way were to be sent: what makes them late counts.
    due: Instant,
    /// The key that it writes next, if it is one that it has read.
    again: Option<u64>,
}

/// A load thread's state.
struct Driver<'a> {
    target: &'a Target,
    plan: &'a Plan,
    window: Window,
    epoll: OwnedFd,
    clients: Vec<Client>,
    per_client: usize,
    chooser: Chooser,
    /// Between two batches of a client; none if the next is sent when the last is answered.
    interval: Option<Duration>,
    /// Batches that are not due yet, the next one first, and their clients.
    later: BinaryHeap<Reverse<(Instant, usize)>>,
    /// Clients with nothing left to do.
    done: usize,
    errors: Errors,
    chunk: Vec<u8>,
    latency: Histogram<u64>,
}

/// What a load thread found inside its window.
pub(super) struct Heard {
    pub(super) latency: Histogram<u64>,
    /// Processor seconds that the thread itself took.
    pub(super) busy: f64,
    pub(super) errors: Errors,
    /// The fewest successful operations of any client.
    pub(super) client_ops_min: u64,
}

/// Runs every `threads`-th client until the window ends or `stop` is set.
pub(super) fn drive(
    target: &Target,
    plan: &Plan,
    thread: usize,
    threads: usize,
    window: Window,
    stop: &AtomicBool,
) -> Result<Heard, BenchError> {
    let epoll = epoll::create(CreateFlags::CLOEXEC)
        .map_err(io::Error::from)
        .tried("creating an epoll instance")?;
    let per_client = match target.routing {
        Routing::PerClient => 1,
        Routing::Slots(_) => target.endpoints.len(),
    };
    let mut driver = Driver {
        target,
        plan,
        window,
        epoll,
        clients: Vec::new(),
        per_client,
        chooser: Chooser::new(
            plan.workload,
            plan.access,
            plan.keys.count(),
            (thread as u64, threads as u64),
        ),
        interval: plan.rate.map(|rate| {
            Duration::from_secs_f64((plan.clients * plan.depth) as f64 / rate.max(1e-3))
        }),
        later: BinaryHeap::new(),
        done: 0,
        errors: Errors::default(),
        chunk: vec![0; CHUNK_BYTES],
        latency: histogram()?,
    };
    for number in (thread..plan.clients).step_by(threads) {
        driver.connect(number)?;
    }
    let busy = driver.run(stop)?;
    let client_ops_min = driver.clients.iter().map(|client| client.succeeded).min().unwrap_or(0);
    Ok(Heard { latency: driver.latency, busy, errors: driver.errors, client_ops_min })
}

impl Driver<'_> {
    fn connect(&mut self, number: usize) -> Result<(), BenchError> {
        let endpoints = &self.target.endpoints;
        let mut connections = Vec::new();
        for place in 0..self.per_client {
            let endpoint = if self.per_client == 1 { number % endpoints.len() } else { place };
            let address = endpoints[endpoint];
            let id = self.clients.len() * self.per_client + place;
            connections.push(open(
                address,
                wire(self.target.dialect, self.plan, number),
                &self.epoll,
                id as u64,
            )?);
        }
        self.clients.push(Client {
            connections,
            number,
            sequence: 0,
            succeeded: 0,
            waiting: 0,
            due: Instant::now(),
            again: None,
        });
        Ok(())
    }

    /// Drives the clients; processor seconds that it took inside the window.
    fn run(&mut self, stop: &AtomicBool) -> Result<f64, BenchError> {
        let (now, clients) = (Instant::now(), self.clients.len());
        for client in 0..clients {
            // With a rate they begin one after the other, not all at once.
            let share = client as f64 / clients as f64;
            let due = now + self.interval.map_or(Duration::ZERO, |all| all.mul_f64(share));
            self.later.push(Reverse((due, client)));
        }
        let mut events: Vec<Event> = Vec::with_capacity(self.clients.len() * self.per_client + 1);
        let (mut heard, mut before) = (now, None);
        while Instant::now() < self.window.until
            && self.done < clients
            && !stop.load(Ordering::Relaxed)
        {
            if before.is_none() && Instant::now() >= self.window.from {
                before = Some(meter::thread_seconds());
            }
            let patience = self.send_what_is_due()?;
            events.clear();
            let spare = rustix::buffer::spare_capacity(&mut events);
            match epoll::wait(&self.epoll, spare, Some(&patience)) {
                Err(rustix::io::Errno::INTR) => continue,
                other => other.map_err(io::Error::from).tried("waiting for replies")?,
            };
            if !events.is_empty() {
                heard = Instant::now();
            } else if heard.elapsed() > STALL {
                let waiting = self.clients.iter().map(|c| c.waiting).sum();
                let seconds = STALL.as_secs();
                return Err(BenchError::Stalled { seconds, waiting });
            }
            for event in &events {
                self.serve(event.data.u64() as usize)?;
            }
        }
        let after = meter::thread_seconds();
        Ok(after - before.unwrap_or(after))
    }

    /// Something happened on a connection: read what there is, send what is left.
    fn serve(&mut self, id: usize) -> Result<(), BenchError> {
        let (client_place, place) = (id / self.per_client, id % self.per_client);
        let client = &mut self.clients[client_place];
        let connection = &mut client.connections[place];
        let Decoded { answers, errors, .. } = connection.receive(&mut self.chunk)?;
        connection.flush(&self.epoll, id as u64)?;
        if answers == 0 {
            return Ok(());
        }
        let now = Instant::now();
        if answers > client.waiting {
            return Err(BenchError::Answer("more replies than requests".to_owned()));
        }
        client.waiting -= answers;
        let succeeded = (answers - errors.len()) as u64;
        for error in errors {
            match self.plan.on_error {
                OnError::Stop => return Err(BenchError::Answer(error)),
                OnError::Count => self.errors.record(error),
            }
        }
        if succeeded > 0 && now >= self.window.from && now < self.window.until {
            client.succeeded += succeeded;
            let nanos = now.saturating_duration_since(client.due).as_nanos() as u64;
            self.latency
                .record_n(nanos.max(1), succeeded)
                .map_err(|error| BenchError::Usage(error.to_string()))?;
        }
        if client.waiting > 0 {
            return Ok(());
        }
        match self.interval {
            None => self.send_batch(client_place, now),
            Some(interval) => {
                self.later.push(Reverse((client.due + interval, client_place)));
                Ok(())
            }
        }
    }

    /// Sends every batch that is due, late or not; how long until the next one is.
    fn send_what_is_due(&mut self) -> Result<Timespec, BenchError> {
        let mut patience = Duration::from_secs(1);
        while let Some(&Reverse((due, client))) = self.later.peek() {
            let now = Instant::now();
            if due > now {
                patience = patience.min(due - now);
                break;
            }
            self.later.pop();
            self.send_batch(client, due)?;
        }
        let (tv_sec, tv_nsec) = (patience.as_secs() as i64, i64::from(patience.subsec_nanos()));
        Ok(Timespec { tv_sec, tv_nsec })
    }

    /// Sends the next batch of a client to one endpoint, as clients of a cluster do that fill a
    /// pipeline per node: the first for which enough is chosen. What was chosen for others waits.
    fn send_batch(&mut self, client_place: usize, due: Instant) -> Result<(), BenchError> {
        let Some(place) = self.choose_batch(client_place) else {
            self.done += 1;
            return Ok(());
        };
        let client = &mut self.clients[client_place];
        let connection = &mut client.connections[place];
        client.due = due;
        client.waiting = mem::take(&mut connection.chosen);
        connection.output.append(&mut connection.batch);
        connection.wire.end_batch(&mut connection.output);
        connection.flush(&self.epoll, (client_place * self.per_client + place) as u64)
    }

    /// Chooses operations until one connection has a batch; none when nothing is left to do.
    fn choose_batch(&mut self, client_place: usize) -> Option<usize> {
        let client = &mut self.clients[client_place];
        loop {
            let Some((op, index)) = self.chooser.choose(&mut client.again) else {
                return client.connections.iter().position(|c| c.chosen > 0);
            };
            let (clients, sequence) = (self.plan.clients, client.sequence);
            client.sequence += 1;
            let turn = Turn { client: client.number, clients, sequence };
            let (first, second) = self.plan.keys.pick(index, turn);
            let first = key(first);
            let place = match &self.target.routing {
                Routing::PerClient => 0,
                Routing::Slots(leaders) => usize::from(leaders[slot(&first)]),
            };
            let Connection { wire, batch, chosen, .. } = &mut client.connections[place];
            match second {
                None if op == Op::SetTen => {
                    let mut keys = [first; 10];
                    keys[1..].fill_with(|| key(self.chooser.key()));
                    wire.encode(op, &keys.each_ref().map(|key| &key[..]), batch);
                }
                None => wire.encode(op, &[&first], batch),
                Some(second) => wire.encode(op, &[&first, &key(second)], batch),
            }
            *chosen += 1;
            if *chosen == self.plan.depth {
                return Some(place);
            }
        }
    }
}

fn open(
    address: SocketAddr,
    wire: Box<dyn Wire>,
    epoll: &OwnedFd,
    id: u64,
) -> Result<Connection, BenchError> {
    let stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))
        .tried(format!("connecting to {address}"))?;
    stream.set_nodelay(true).tried("setting TCP_NODELAY")?;
    stream.set_nonblocking(true).tried("setting O_NONBLOCK")?;
    epoll::add(epoll, &stream, EventData::new_u64(id), EventFlags::IN)
        .map_err(io::Error::from)
        .tried("adding a connection to epoll")?;
    let mut connection = Connection {
        stream,
        wire,
        input: Vec::new(),
        output: Vec::new(),
        batch: Vec::new(),
        chosen: 0,
        watched: EventFlags::IN,
    };
    connection.wire.greet(&mut connection.output);
    Ok(connection)
}

impl Connection {
    /// Reads and decodes the replies that have arrived.
    fn receive(&mut self, chunk: &mut [u8]) -> Result<Decoded, BenchError> {
        match self.stream.read(chunk) {
            Ok(0) => return Err(BenchError::Answer("the connection was closed".to_owned())),
            Ok(read) => self.input.extend_from_slice(&chunk[..read]),
            Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(Decoded::default()),
            Err(error) => return Err(error).tried("reading a reply"),
        }
        let decoded = self.wire.decode(&self.input, &mut self.output)?;
        self.input.drain(..decoded.consumed);
        Ok(decoded)
    }

    /// Sends as much as the socket takes, and watches for room if something is left.
    fn flush(&mut self, epoll: &OwnedFd, id: u64) -> Result<(), BenchError> {
        while !self.output.is_empty() {
            match self.stream.write(&self.output) {
                Ok(written) => drop(self.output.drain(..written)),
                Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error).tried("sending operations"),
            }
        }
        let wanted =
            if self.output.is_empty() { EventFlags::IN } else { EventFlags::IN | EventFlags::OUT };
        if wanted != self.watched {
            epoll::modify(epoll, &self.stream, EventData::new_u64(id), wanted)
                .map_err(io::Error::from)
                .tried("updating a connection's epoll events")?;
            self.watched = wanted;
        }
        Ok(())
    }
}
