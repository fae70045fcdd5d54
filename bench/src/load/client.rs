//! One load generator thread, which multiplexes its clients' connections with epoll.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{ErrorKind, Read, Write};
use std::mem;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};

use super::keys::{OpId, key};
use super::slots::slot;
use super::socket::connect;
use super::wire::{Decoded, Op, Wire, wire};
use super::workload::Chooser;
use super::{Errors, OnError, Plan, Routing, STALL_TIMEOUT, Target, Window, histogram};
use crate::error::{BenchError, Context};
use crate::meter;

const CHUNK_BYTES: usize = 64 << 10;

/// A connection of a client to one endpoint.
struct Connection {
    stream: TcpStream,
    wire: Box<dyn Wire>,
    input: Vec<u8>,
    output: Vec<u8>,
    /// The next batch so far, and the number of operations in it.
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
    /// The scheduled time of the batch in flight, from which its latency counts.
    due: Instant,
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
    /// The time between two batches of a client, or `None` in a closed loop.
    interval: Option<Duration>,
    /// The due time and client of each future batch, earliest first.
    scheduled: BinaryHeap<Reverse<(Instant, usize)>>,
    /// The number of clients that have finished their workload.
    done: usize,
    errors: Errors,
    chunk: Vec<u8>,
    latency: Histogram<u64>,
}

/// The results of a load thread inside its window.
pub(super) struct ThreadResult {
    pub(super) latency: Histogram<u64>,
    /// CPU seconds of the thread.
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
) -> Result<ThreadResult, BenchError> {
    let epoll = epoll::create(CreateFlags::CLOEXEC).context("creating an epoll instance")?;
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
            plan.shape.workload,
            plan.access,
            plan.keys.count(),
            (thread as u64, threads as u64),
        ),
        interval: plan.shape.rate.map(|rate| {
            Duration::from_secs_f64((plan.shape.clients * plan.shape.depth) as f64 / rate.max(1e-3))
        }),
        scheduled: BinaryHeap::new(),
        done: 0,
        errors: Errors::default(),
        chunk: vec![0; CHUNK_BYTES],
        latency: histogram()?,
    };
    for number in (thread..plan.shape.clients).step_by(threads) {
        driver.connect(number)?;
    }
    let busy = driver.run(stop)?;
    let client_ops_min = driver.clients.iter().map(|client| client.succeeded).min().unwrap_or(0);
    Ok(ThreadResult { latency: driver.latency, busy, errors: driver.errors, client_ops_min })
}

impl Driver<'_> {
    fn connect(&mut self, number: usize) -> Result<(), BenchError> {
        let endpoints = &self.target.endpoints;
        let mut connections = Vec::new();
        for node in 0..self.per_client {
            let endpoint = if self.per_client == 1 { number % endpoints.len() } else { node };
            let address = endpoints[endpoint];
            let id = self.clients.len() * self.per_client + node;
            connections.push(open(
                address,
                wire(self.target.protocol, self.plan, number),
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
        });
        Ok(())
    }

    /// Drives the clients, and returns the thread's CPU seconds inside the window.
    fn run(&mut self, stop: &AtomicBool) -> Result<f64, BenchError> {
        let (now, clients) = (Instant::now(), self.clients.len());
        for client in 0..clients {
            // At a fixed rate, the clients' starts are staggered.
            let share = client as f64 / clients as f64;
            let due = now + self.interval.map_or(Duration::ZERO, |all| all.mul_f64(share));
            self.scheduled.push(Reverse((due, client)));
        }
        let mut events: Vec<Event> = Vec::with_capacity(self.clients.len() * self.per_client + 1);
        let (mut last_event, mut before, mut after) = (now, None, None);
        while (Instant::now() < self.window.until || self.must_drain())
            && self.done < clients
            && !stop.load(Ordering::Relaxed)
        {
            if before.is_none() && Instant::now() >= self.window.from {
                before = Some(meter::thread_seconds());
            }
            if after.is_none() && self.is_draining() {
                after = Some(meter::thread_seconds());
            }
            let timeout = self.send_due_batches()?;
            events.clear();
            let spare = rustix::buffer::spare_capacity(&mut events);
            match epoll::wait(&self.epoll, spare, Some(&timeout)) {
                Err(rustix::io::Errno::INTR) => continue,
                other => other.context("waiting for replies")?,
            };
            if !events.is_empty() {
                last_event = Instant::now();
            } else if last_event.elapsed() > STALL_TIMEOUT {
                let waiting = self.clients.iter().map(|c| c.waiting).sum();
                let seconds = STALL_TIMEOUT.as_secs();
                return Err(BenchError::Stalled { seconds, waiting });
            }
            for event in &events {
                self.serve(event.data.u64() as usize)?;
            }
        }
        let after = after.unwrap_or_else(meter::thread_seconds);
        Ok(after - before.unwrap_or(after))
    }

    /// Returns whether the window has ended, and the clients only wait for their last replies.
    fn is_draining(&self) -> bool {
        self.must_drain() && Instant::now() >= self.window.until
    }

    fn must_drain(&self) -> bool {
        self.plan.bank.is_some()
    }

    /// Handles an epoll event: reads replies and sends pending output.
    fn serve(&mut self, id: usize) -> Result<(), BenchError> {
        let (client_index, node) = (id / self.per_client, id % self.per_client);
        let client = &mut self.clients[client_index];
        let connection = &mut client.connections[node];
        let Decoded { completed, errors, .. } = connection.receive(&mut self.chunk)?;
        connection.flush(&self.epoll, id as u64)?;
        if completed == 0 {
            return Ok(());
        }
        let now = Instant::now();
        if completed > client.waiting {
            return Err(BenchError::Reply("more replies than requests".to_owned()));
        }
        client.waiting -= completed;
        let succeeded = (completed - errors.len()) as u64;
        for error in errors {
            match self.plan.on_error {
                OnError::Stop => return Err(BenchError::Reply(error)),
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
            None => self.send_batch(client_index, now),
            Some(interval) => {
                self.scheduled.push(Reverse((client.due + interval, client_index)));
                Ok(())
            }
        }
    }

    /// Sends every batch that is due, and returns the time until the next one.
    fn send_due_batches(&mut self) -> Result<Timespec, BenchError> {
        let mut timeout = Duration::from_secs(1);
        while let Some(&Reverse((due, client))) = self.scheduled.peek() {
            let now = Instant::now();
            if due > now {
                timeout = timeout.min(due - now);
                break;
            }
            self.scheduled.pop();
            self.send_batch(client, due)?;
        }
        let (tv_sec, tv_nsec) = (timeout.as_secs() as i64, i64::from(timeout.subsec_nanos()));
        Ok(Timespec { tv_sec, tv_nsec })
    }

    /// Sends the next batch of a client. Like a cluster client, it fills one pipeline per node and
    /// sends the first that is full. The others keep their operations.
    fn send_batch(&mut self, client_index: usize, due: Instant) -> Result<(), BenchError> {
        let Some(node) = self.choose_batch(client_index) else {
            self.done += 1;
            return Ok(());
        };
        let client = &mut self.clients[client_index];
        let connection = &mut client.connections[node];
        client.due = due;
        client.waiting = mem::take(&mut connection.chosen);
        connection.output.append(&mut connection.batch);
        connection.wire.end_batch(&mut connection.output);
        connection.flush(&self.epoll, (client_index * self.per_client + node) as u64)
    }

    /// Adds operations until a connection has a full batch, and returns that connection's index.
    /// Returns `None` once the workload is exhausted, or the load is draining.
    fn choose_batch(&mut self, client_index: usize) -> Option<usize> {
        if self.is_draining() {
            return None;
        }
        let client = &mut self.clients[client_index];
        loop {
            let Some((op, index)) = self.chooser.choose() else {
                return client.connections.iter().position(|c| c.chosen > 0);
            };
            let (clients, sequence) = (self.plan.shape.clients, client.sequence);
            client.sequence += 1;
            let op_id = OpId { client: client.number, clients, sequence };
            let (first, second) = self.plan.keys.pick(index, op_id);
            let first = key(first);
            let node = match &self.target.routing {
                Routing::PerClient => 0,
                Routing::Slots(leaders) => usize::from(leaders[slot(&first)]),
            };
            let Connection { wire, batch, chosen, .. } = &mut client.connections[node];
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
            if *chosen == self.plan.shape.depth {
                return Some(node);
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
    let stream = connect(address, Duration::from_secs(5))?;
    stream.set_nonblocking(true).context("setting O_NONBLOCK")?;
    epoll::add(epoll, &stream, EventData::new_u64(id), EventFlags::IN)
        .context("adding a connection to epoll")?;
    let mut connection = Connection {
        stream,
        wire,
        input: Vec::new(),
        output: Vec::new(),
        batch: Vec::new(),
        chosen: 0,
        watched: EventFlags::IN,
    };
    connection.wire.handshake(&mut connection.output);
    Ok(connection)
}

impl Connection {
    /// Reads and decodes the replies that have arrived.
    fn receive(&mut self, chunk: &mut [u8]) -> Result<Decoded, BenchError> {
        match self.stream.read(chunk) {
            Ok(0) => return Err(BenchError::Reply("the connection was closed".to_owned())),
            Ok(read) => self.input.extend_from_slice(&chunk[..read]),
            Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(Decoded::default()),
            Err(error) => return Err(error).context("reading a reply"),
        }
        let decoded = self.wire.decode(&self.input, &mut self.output)?;
        self.input.drain(..decoded.consumed);
        Ok(decoded)
    }

    /// Writes until the socket would block, and polls for writability if output remains.
    fn flush(&mut self, epoll: &OwnedFd, id: u64) -> Result<(), BenchError> {
        while !self.output.is_empty() {
            match self.stream.write(&self.output) {
                Ok(written) => drop(self.output.drain(..written)),
                Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error).context("sending operations"),
            }
        }
        let wanted =
            if self.output.is_empty() { EventFlags::IN } else { EventFlags::IN | EventFlags::OUT };
        if wanted != self.watched {
            epoll::modify(epoll, &self.stream, EventData::new_u64(id), wanted)
                .context("updating a connection's epoll events")?;
            self.watched = wanted;
        }
        Ok(())
    }
}
