//! The thread of a remote client, which gives its dispatcher sockets and the time.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::task::{Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use engine::{Address, NodeTls, Secure, TlsError};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

use super::channel::Channel;
use super::connect::ConnectError;
use super::dispatcher::{Action, Dispatcher, Target};
use crate::client::Presence;
use crate::client::inbox::Inbox;
use crate::request_id::random;

/// The time for each IP address of a name.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const READ_BYTES: usize = 256 << 10;

type Opened = io::Result<(TcpStream, Option<Secure>)>;
type Numbered = (u64, Opened);

/// Opens connections. That blocks, so each gets a thread.
pub(super) struct Dialer {
    seeds: Vec<Address>,
    tls: Option<NodeTls>,
}

impl Dialer {
    pub(super) fn new(seeds: Vec<Address>, tls: Option<NodeTls>) -> Self {
        Self { seeds, tls }
    }

    /// `turn` chooses the first of several IP addresses.
    fn open(&self, target: &Target, turn: u64) -> Opened {
        let mut names = Vec::from_iter(self.seeds.iter().filter_map(Address::name).map(Into::into));
        let mut addresses = match target {
            Target::Seed(index) => self.seeds[*index].resolve(),
            Target::Member(member) => {
                names.extend(member.host.clone());
                vec![member.address]
            }
        };
        let first = (turn as usize).checked_rem(addresses.len()).unwrap_or(0);
        addresses.rotate_left(first);
        let mut connected = Err(io::Error::other("the host name does not resolve"));
        for address in addresses {
            connected =
                connected.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
        }
        let stream = connected?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let ip = stream.peer_addr()?.ip();
        let secure = self.tls.clone().map(|tls| tls.with_default_names(&names).dial(ip));
        Ok((stream, secure.transpose().map_err(io::Error::other)?))
    }
}

/// Ends the thread's wait.
struct Doorbell(OwnedFd);

impl Wake for Doorbell {
    fn wake(self: Arc<Self>) {
        // It fails only if the counter is full, and the thread is then woken anyway.
        let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }
}

struct Socket {
    stream: TcpStream,
    channel: Channel,
    has_received: bool,
}

pub(super) struct Driver {
    dispatcher: Dispatcher,
    dialer: Arc<Dialer>,
    inbox: Inbox,
    clients: Presence,
    doorbell: Arc<Doorbell>,
    /// The results of the threads that open connections.
    opened: (Sender<Numbered>, Receiver<Numbered>),
    sockets: BTreeMap<u64, Socket>,
    /// Gets the result of `connect`.
    connecting: Option<oneshot::Sender<Result<(), ConnectError>>>,
    started: Instant,
    buffer: Vec<u8>,
}

impl Driver {
    /// The thread ends once the clients of `inbox` are dropped, and their calls have ended.
    pub(super) fn start(
        dialer: Dialer,
        (token, service): (String, &'static str),
        (inbox, clients): (Inbox, Presence),
        connecting: oneshot::Sender<Result<(), ConnectError>>,
    ) -> io::Result<()> {
        let nonce = u128::from(random()) << 64 | u128::from(random());
        let driver = Self {
            dispatcher: Dispatcher::new(dialer.seeds.len(), token, service, nonce),
            dialer: Arc::new(dialer),
            inbox,
            clients,
            doorbell: Arc::new(Doorbell(eventfd(
                0,
                EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK,
            )?)),
            opened: mpsc::channel(),
            sockets: BTreeMap::new(),
            connecting: Some(connecting),
            started: Instant::now(),
            buffer: vec![0; READ_BYTES],
        };
        thread::Builder::new().name("ranges-client".into()).spawn(|| driver.run()).map(drop)
    }

    fn run(mut self) {
        let waker = Waker::from(Arc::clone(&self.doorbell));
        while self.clients.strong_count() > 0
            || !self.inbox.is_empty()
            || !self.dispatcher.is_idle()
        {
            self.take_opened();
            for action in self.dispatcher.poll(&self.inbox, self.now_ms()) {
                match action {
                    Action::Open(number, target) => self.open(number, target, &waker),
                    Action::Close(number) => drop(self.sockets.remove(&number)),
                }
            }
            // The poll has chosen the encoding of the first request.
            self.report_connection();
            self.write_all();
            self.inbox.notify(&waker);
            for number in self.wait() {
                self.read(number);
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn open(&mut self, number: u64, target: Target, waker: &Waker) {
        let (dialer, opened, waker) =
            (Arc::clone(&self.dialer), self.opened.0.clone(), waker.clone());
        let open = move || {
            // The client may have been dropped.
            let _ = opened.send((number, dialer.open(&target, random())));
            waker.wake();
        };
        if let Err(error) = thread::Builder::new().name("ranges-dial".into()).spawn(open) {
            self.close(number, &error, false);
        }
    }

    fn take_opened(&mut self) {
        while let Ok((number, opened)) = self.opened.1.try_recv() {
            match opened {
                Ok(_) if self.dispatcher.output(number).is_none() => {}
                Ok((stream, secure)) => {
                    let socket =
                        Socket { stream, channel: Channel::new(secure), has_received: false };
                    self.sockets.insert(number, socket);
                }
                Err(error) => self.close(number, &error, false),
            }
        }
    }

    fn report_connection(&mut self) {
        let Some(connecting) = self.connecting.take() else { return };
        let result = match self.dispatcher.seed_failures() {
            _ if self.dispatcher.is_connected() => Ok(()),
            Some(failures) => {
                let seeds = self.dialer.seeds.iter().zip(&failures);
                let causes =
                    Vec::from_iter(seeds.map(|(seed, it)| format!("{seed}: {}", it.cause)));
                Err(match failures.iter().any(|refusal| refusal.is_permanent) {
                    true => ConnectError::Refused(causes.join("; ")),
                    false => ConnectError::Unreachable(causes.join("; ")),
                })
            }
            None => return self.connecting = Some(connecting),
        };
        // The future may have been dropped.
        let _ = connecting.send(result);
    }

    fn close(&mut self, number: u64, cause: &dyn ToString, is_permanent: bool) {
        self.sockets.remove(&number);
        self.dispatcher.note_closed(number, cause.to_string(), is_permanent, self.now_ms());
    }

    fn write_all(&mut self) {
        let mut failed = Vec::new();
        for (number, socket) in &mut self.sockets {
            let written = self.dispatcher.output(*number).map(|plain| socket.write(plain));
            failed.extend(written.and_then(Result::err).map(|error| (*number, error)));
        }
        for (number, error) in failed {
            // The node may have said why it has closed the connection.
            self.read(number);
            self.close(number, &error, false);
        }
    }

    /// Returns the connections that have input.
    fn wait(&mut self) -> Vec<u64> {
        let mut fds = vec![PollFd::new(&self.doorbell.0, PollFlags::IN)];
        for Socket { stream, channel, .. } in self.sockets.values() {
            let writable = if channel.has_unsent() { PollFlags::OUT } else { PollFlags::empty() };
            fds.push(PollFd::new(stream, PollFlags::IN | writable));
        }
        let wait_ms = self.dispatcher.next_deadline_ms().saturating_sub(self.now_ms());
        let timeout = Timespec::try_from(Duration::from_millis(wait_ms)).unwrap_or_default();
        // After a signal, no descriptor is ready.
        let _ = poll(&mut fds, Some(&timeout));
        if !fds[0].revents().is_empty() {
            let _ = rustix::io::read(&self.doorbell.0, &mut [0; 8]);
        }
        let is_readable = |fd: &PollFd<'_>| !fd.revents().difference(PollFlags::OUT).is_empty();
        self.sockets.keys().zip(&fds[1..]).filter(|it| is_readable(it.1)).map(|it| *it.0).collect()
    }

    fn read(&mut self, number: u64) {
        let now_ms = self.now_ms();
        let Some(socket) = self.sockets.get_mut(&number) else { return };
        let bytes = match socket.stream.read(&mut self.buffer) {
            Ok(0) if socket.has_received => {
                return self.close(number, &"the node has closed it", false);
            }
            Ok(0) => {
                let cause = "closed without a reply; check that this is a node's port for clients";
                return self.close(number, &cause, false);
            }
            Ok(bytes) => &self.buffer[..bytes],
            Err(error) if is_transient(&error) => return,
            Err(error) => return self.close(number, &error, false),
        };
        let is_first = !std::mem::replace(&mut socket.has_received, true);
        match socket.channel.receive(bytes) {
            Ok(input) => self.dispatcher.receive(number, input, now_ms),
            Err(error) => {
                let cause = explain(&error, is_first && !is_tls_record(bytes));
                self.close(number, &cause, true);
            }
        }
    }
}

impl Socket {
    /// Writes until all is sent, or the socket is full.
    fn write(&mut self, plain: &mut Vec<u8>) -> io::Result<()> {
        loop {
            let unsent = self.channel.unsent(plain)?;
            if unsent.is_empty() {
                return Ok(());
            }
            match self.stream.write(unsent) {
                Ok(bytes) => self.channel.note_sent(bytes),
                Err(error) if is_transient(&error) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

/// A record begins with its type, and the major version 3.
fn is_tls_record(bytes: &[u8]) -> bool {
    matches!(bytes, [0x14..=0x17, 3, ..])
}

fn explain(error: &TlsError, is_plaintext: bool) -> String {
    match is_plaintext {
        true => "the node does not use TLS; connect without a CA".to_owned(),
        false => error.to_string(),
    }
}
