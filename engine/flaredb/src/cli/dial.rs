//! Blocking connections from the CLI to a node's client port, with optional TLS and password.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use clap::Args;
use engine::{BlockingStream, NodeTls, TlsError};
use server_common::address::{Address, parse_server};
use server_common::password;

use crate::resp::reply::{Reply, put_command};

/// How long a node may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(800);
/// How long a node may take to answer. A change is answered when it is committed.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest answer, in bytes.
const REPLY_BYTES_MAX: usize = 256 << 20;
/// The first byte of the alert with which a TLS server rejects plaintext.
const TLS_ALERT: u8 = 0x15;
/// The first bytes of an HTTP server's response.
const HTTP_RESPONSE: &[u8] = b"HTTP/";

/// The command that selects all databases.
pub(super) const STORED_KEYS: &[u8] = b"FLARE.STOREDKEYS";

/// TLS options for connecting to nodes, named as in `redis-cli`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DialOptions {
    /// Connect with TLS and verify nodes against these CA certificates (PEM)
    #[arg(long, value_name = "FILE", global = true)]
    #[arg(help_heading = "TLS options")]
    cacert: Option<PathBuf>,
    /// Client certificate (PEM), for nodes that require one; needs --key and --cacert
    #[arg(long, value_name = "FILE", global = true)]
    #[arg(help_heading = "TLS options")]
    cert: Option<PathBuf>,
    /// Private key (PEM) for --cert
    #[arg(long, value_name = "FILE", global = true)]
    #[arg(help_heading = "TLS options")]
    key: Option<PathBuf>,
    /// Comma-separated names to accept in node certificates [default: the node's IP address and
    /// the host names of the nodes]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', global = true)]
    #[arg(help_heading = "TLS options")]
    sni: Vec<String>,
}

/// The address of a node on the command line.
#[derive(Clone, Debug)]
pub(super) struct NodeAddress {
    pub(super) addr: SocketAddr,
    /// The host names that its certificate may have instead of the IP address.
    pub(super) hostnames: Vec<String>,
}

impl NodeAddress {
    /// Parses and resolves `HOST:PORT`.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let hostnames = Vec::from_iter(text.parse::<Address>()?.name().map(str::to_owned));
        Ok(Self { addr: parse_server(text)?, hostnames })
    }
}

/// Why the TLS options or credentials are unusable. No connection was attempted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    /// An option was given without another that it requires.
    #[error("--cert and --key must be given together, and --cert and --sni require --cacert")]
    Options,
    /// A certificate, key or password file cannot be read.
    #[error("cannot read {path}: {error}")]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// A certificate, key or server name is invalid.
    #[error("invalid TLS configuration: {0}")]
    Tls(#[from] TlsError),
}

/// Opens connections with a fixed TLS configuration and password. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    /// `None` stands for the default user.
    user: Option<String>,
    password: Option<String>,
    tls: Option<NodeTls>,
    /// The names that certificates may have if there is no `--sni`.
    hostnames: Vec<String>,
    /// Set if connections address all databases. It is their number.
    databases: Option<u64>,
    /// Nodes with another cluster UUID are refused.
    cluster_uuid: Option<String>,
}

/// Returns the password in an environment variable, or else in the file that `<variable>_FILE`
/// names. The variable wins, so that one command in a node's environment can use another user.
pub(super) fn password_from(variable: &str) -> Result<Option<String>, DialError> {
    let file_variable = format!("{variable}_FILE");
    let (source, text) = match (std::env::var(variable), std::env::var_os(&file_variable)) {
        (Ok(text), _) => (variable, text),
        (_, Some(path)) => {
            let read = password::read(path.as_ref());
            let failed = |why| DialError::File { path: path.into(), error: io::Error::other(why) };
            (file_variable.as_str(), read.map_err(failed)?)
        }
        (_, None) => return Ok(None),
    };
    if let Some(warning) = password::invisible_warning(source, &text) {
        eprintln!("flaredb: warning: {warning}");
    }
    Ok(Some(text))
}

impl DialOptions {
    /// Builds a dialer from these options and the variables `FLAREDB_USER` and `FLAREDB_PASSWORD`
    /// or `FLAREDB_PASSWORD_FILE`.
    ///
    /// # Errors
    /// See [`DialError`].
    pub(crate) fn dialer(&self) -> Result<Dialer, DialError> {
        self.dialer_with(std::env::var("FLAREDB_USER").ok(), password_from("FLAREDB_PASSWORD")?)
    }

    pub(crate) fn new([cacert, cert, key]: [Option<PathBuf>; 3], sni: Vec<String>) -> Self {
        Self { cacert, cert, key, sni }
    }

    /// Like [`Self::dialer`], with these credentials.
    pub(crate) fn dialer_with(
        &self,
        user: Option<String>,
        password: Option<String>,
    ) -> Result<Dialer, DialError> {
        let load = |ca, own| {
            NodeTls::load(ca, own, &self.sni).map_err(|error| match error {
                TlsError::File { path, error } => DialError::File { path, error },
                other => other.into(),
            })
        };
        let own = self.cert.clone().zip(self.key.clone());
        let tls = match (&self.cacert, &self.cert, &self.key) {
            (None, None, None) if self.sni.is_empty() => None,
            (Some(ca), cert, key) if cert.is_some() == key.is_some() => {
                Some(load(ca, own.as_ref())?)
            }
            _ => return Err(DialError::Options),
        };
        // A user with `nopass` accepts any password.
        let password = password.or_else(|| user.is_some().then(String::new));
        Ok(Dialer {
            user,
            password,
            tls,
            hostnames: Vec::new(),
            databases: None,
            cluster_uuid: None,
        })
    }
}

impl Dialer {
    pub(super) fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    pub(super) fn tls(&self) -> Option<&NodeTls> {
        self.tls.as_ref()
    }

    /// Also accepts certificates for these names, unless `--sni` was given.
    pub(super) fn with_hostnames(mut self, hostnames: &[String]) -> Self {
        self.hostnames.extend_from_slice(hostnames);
        self.tls = self.tls.take().map(|tls| tls.with_default_names(&self.hostnames));
        self
    }

    pub(super) fn hostnames(&self) -> &[String] {
        &self.hostnames
    }

    /// Makes connections use the stored form of keys. `count` is the reply to [`STORED_KEYS`].
    pub(super) fn with_databases(self, count: u64) -> Self {
        Self { databases: Some(count), ..self }
    }

    /// Returns the number of databases, if connections use the stored form of keys.
    pub(super) fn databases(&self) -> Option<u64> {
        self.databases
    }

    /// Makes later connections refuse nodes of another cluster than that of the node at `addr`,
    /// unless the dialer already has a cluster. Addresses in the node table may have been reused.
    /// Also accepts certificates for the host names of the members that this node reports.
    pub(super) fn for_cluster_at(self, addr: SocketAddr) -> io::Result<Self> {
        if self.cluster_uuid.is_some() {
            return Ok(self);
        }
        let identity = self.log_in(addr)?.identity()?;
        let hosts = field(&identity, "hosts=").unwrap_or_default();
        let hostnames = Vec::from_iter(hosts.split_terminator(',').map(str::to_owned));
        let cluster_uuid = field(&identity, "uuid=").map(str::to_owned);
        Ok(Self { cluster_uuid, ..self.with_hostnames(&hostnames) })
    }

    /// Connects to a node's client port, and authenticates if a password is set.
    ///
    /// # Errors
    /// Fails if the node is unreachable, uses another protocol, rejects the password or belongs to
    /// another cluster.
    pub(crate) fn dial(&self, addr: SocketAddr) -> io::Result<Dialed> {
        let mut dialed = self.log_in(addr)?;
        if let Some(ours) = &self.cluster_uuid {
            let identity = dialed.identity()?;
            if let Some(theirs) = field(&identity, "uuid=").filter(|it| *it != ours.as_str()) {
                return Err(other_cluster(theirs, ours));
            }
        }
        if self.databases.is_some()
            && let Reply::Error(text) = dialed.ask(&[STORED_KEYS])?
        {
            return Err(refused(&text));
        }
        Ok(dialed)
    }

    fn log_in(&self, addr: SocketAddr) -> io::Result<Dialed> {
        let socket = TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT)?;
        socket.set_nodelay(true)?;
        let secure = self.tls.as_ref().map(|tls| tls.dial(addr.ip())).transpose();
        let stream = BlockingStream::new(socket, secure.map_err(io::Error::other)?, REPLY_TIMEOUT)?;
        let is_new_plaintext = self.tls.is_none();
        let mut dialed = Dialed { stream, input: BytesMut::new(), is_new_plaintext };
        let Some(password) = &self.password else { return Ok(dialed) };
        if self.tls.is_none() {
            // This fails on a TLS port, before the password would be sent in plaintext.
            match dialed.ask(&[b"PING"])? {
                // The default user may lack a password, and the permission to ping.
                Reply::Error(text)
                    if text.starts_with(b"NOAUTH") || text.starts_with(b"NOPERM") => {}
                Reply::Error(text) => return Err(refused(&text)),
                _ => {}
            }
        }
        match &self.user {
            Some(user) => dialed.tell(&[b"AUTH", user.as_bytes(), password.as_bytes()])?,
            None => dialed.tell(&[b"AUTH", password.as_bytes()])?,
        }
        Ok(dialed)
    }
}

/// Returns the value that follows `prefix` in the result of [`Dialed::identity`].
fn field<'a>(identity: &'a str, prefix: &str) -> Option<&'a str> {
    identity.split_whitespace().find_map(|word| word.strip_prefix(prefix))
}

/// Reports a read timeout as such, rather than as `EAGAIN`.
fn explain_timeout(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => {
            let text = format!("no reply within {} s", REPLY_TIMEOUT.as_secs());
            io::Error::new(io::ErrorKind::TimedOut, text)
        }
        _ => error,
    }
}

fn explain_tls(error: TlsError, received: &[u8]) -> io::Error {
    match received.first() {
        Some(b'-') => io::Error::other("the node has no TLS on this port; omit --cacert"),
        _ => io::Error::other(format!("{error}; check --cacert, --cert and --sni")),
    }
}

/// Fails if the first bytes of a plaintext connection are TLS or HTTP.
fn check_protocol(received: &[u8]) -> io::Result<()> {
    if received.first() == Some(&TLS_ALERT) {
        Err(io::Error::other("the node requires TLS; pass its CA certificate with --cacert"))
    } else if received.starts_with(HTTP_RESPONSE) {
        Err(io::Error::other("this is an HTTP port, used by `flaredb status`; use the client port"))
    } else {
        Ok(())
    }
}

/// Returns the error for a node whose cluster UUID is `theirs` instead of `ours`.
pub(super) fn other_cluster(theirs: &str, ours: &str) -> io::Error {
    io::Error::other(format!(
        "a node of another cluster has this address: its cluster UUID is {theirs}, not {ours}"
    ))
}

fn refused(text: &[u8]) -> io::Error {
    io::Error::other(String::from_utf8_lossy(text).into_owned())
}

/// A connection to the client port of a node.
#[derive(Debug)]
pub(crate) struct Dialed {
    stream: BlockingStream,
    /// Bytes that have been received but not yet parsed.
    input: BytesMut,
    /// Whether it has no TLS and has received nothing yet.
    is_new_plaintext: bool,
}

impl Dialed {
    /// Returns the reply to `FLARE.ADMIN ME`, which is empty if the node does not tell this user.
    fn identity(&mut self) -> io::Result<String> {
        match self.ask(&[b"FLARE.ADMIN", b"ME"])? {
            Reply::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
            _ => Ok(String::new()),
        }
    }

    /// Sends a command and waits for its reply, which may be an error reply.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out. The command may have been applied.
    pub(crate) fn ask(&mut self, words: &[&[u8]]) -> io::Result<Reply> {
        let mut output = Vec::new();
        put_command(&mut output, words);
        self.send(&output)?;
        self.hear()
    }

    /// Waits for the next reply to commands written with [`Self::send`].
    ///
    /// # Errors
    /// Fails if the connection breaks or times out, or the reply is malformed.
    pub(crate) fn hear(&mut self) -> io::Result<Reply> {
        loop {
            if let Some((reply, length)) = Reply::parse(&self.input).map_err(io::Error::other)? {
                self.input.advance(length);
                return Ok(reply);
            }
            self.receive()?;
        }
    }

    /// Waits for more bytes, and returns all that have not been consumed.
    pub(crate) fn receive(&mut self) -> io::Result<&mut BytesMut> {
        if self.input.len() > REPLY_BYTES_MAX {
            return Err(io::Error::other(format!("a reply exceeds {} MiB", REPLY_BYTES_MAX >> 20)));
        }
        let received = self.stream.receive(&mut self.input, explain_tls);
        // Tells the node why TLS failed, or sends what has waited for the handshake.
        let sent = self.stream.send(&[]);
        if !received.map_err(explain_timeout)? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        sent?;
        if std::mem::take(&mut self.is_new_plaintext) {
            check_protocol(&self.input)?;
        }
        Ok(&mut self.input)
    }

    /// Sets how long [`Self::receive`] waits before it fails with [`io::ErrorKind::TimedOut`].
    pub(crate) fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream.set_read_timeout(timeout)
    }

    /// Sends a command and discards a successful reply.
    ///
    /// # Errors
    /// Fails on an error reply or a connection failure.
    pub(crate) fn tell(&mut self, words: &[&[u8]]) -> io::Result<()> {
        match self.ask(words)? {
            Reply::Error(text) => Err(refused(&text)),
            _ => Ok(()),
        }
    }

    /// Writes RESP-encoded commands without waiting for replies.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.send(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    /// Dials a node that sends these replies. Returns whether it received the password, and the
    /// result of dialing.
    fn dial(answers: &'static [&[u8]]) -> (bool, String) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let addr = listener.local_addr().unwrap();
        let node = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let (mut heard, mut chunk) = (Vec::new(), [0; 4096]);
            for answer in answers {
                let length = stream.read(&mut chunk).unwrap();
                heard.extend_from_slice(&chunk[..length]);
                stream.write_all(answer).unwrap();
            }
            stream.read_to_end(&mut heard).unwrap();
            heard.windows(6).any(|part| part == b"secret")
        });
        let dialer = Dialer {
            hostnames: Vec::new(),
            user: None,
            password: Some("secret".into()),
            tls: None,
            databases: None,
            cluster_uuid: None,
        };
        let dialed = dialer.dial(addr).map_or_else(|error| error.to_string(), |_| "well".into());
        (node.join().unwrap(), dialed)
    }

    #[test]
    fn the_password_is_told_to_who_asks_for_it_and_speaks_plainly() {
        assert_eq!(dial(&[b"-NOAUTH Log in\r\n", b"+OK\r\n"]), (true, "well".into()));
        assert_eq!(dial(&[b"-NOPERM No PING\r\n", b"+OK\r\n"]), (true, "well".into()));
        assert_eq!(dial(&[b"-DENIED Go away\r\n"]), (false, "DENIED Go away".into()));
        let (told, error) = dial(&[&[TLS_ALERT, 3, 3, 0, 2, 2, 10]]);
        assert!(!told && error.contains("requires TLS") && error.contains("--cacert"), "{error}");
        let (told, error) = dial(&[b"HTTP/1.1 400 Bad Request\r\n\r\n"]);
        assert!(!told && error.contains("use the client port"), "{error}");
    }
}
