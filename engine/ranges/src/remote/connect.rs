//! Creates a remote client.

use std::fmt;
use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use engine::{Address, NodeTls};

use super::driver::{Dialer, Driver};
use super::messages::HELLO_BYTES_MAX;
use crate::client::{Client, is_shard_thread};
use crate::service::Service;

/// The settings of [`connect`].
#[derive(Clone)]
#[must_use]
pub struct ConnectOptions {
    token: String,
    timeout: Duration,
    ca: Option<PathBuf>,
    /// A certificate chain and its key.
    identity: Option<(PathBuf, PathBuf)>,
}

impl ConnectOptions {
    /// Returns the settings for a node without a token and without TLS.
    pub fn new() -> Self {
        Self { token: String::new(), timeout: Duration::from_secs(30), ca: None, identity: None }
    }

    /// Sets the token that the nodes require.
    pub fn token(self, token: impl Into<String>) -> Self {
        Self { token: token.into(), ..self }
    }

    /// Sets the time for which the client repeats a request. Default: 30 seconds.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Uses TLS, and trusts the authorities in this PEM file. A node's certificate must have its
    /// host name or its IP address, or a host name that is given to [`connect`].
    pub fn tls_ca(self, file: impl Into<PathBuf>) -> Self {
        Self { ca: Some(file.into()), ..self }
    }

    /// Presents this certificate chain and key, both PEM files, to nodes that require one.
    pub fn tls_identity(self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { identity: Some((cert.into(), key.into())), ..self }
    }

    fn load_tls(&self) -> Result<Option<NodeTls>, String> {
        if self.identity.is_some() && self.ca.is_none() {
            return Err("`tls_identity` needs `tls_ca`".to_owned());
        }
        let load = |ca| NodeTls::load(ca, self.identity.as_ref(), &[]);
        self.ca.as_deref().map(load).transpose().map_err(|error| error.to_string())
    }
}

impl Default for ConnectOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for ConnectOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("ConnectOptions");
        fields.field("timeout", &self.timeout).field("ca", &self.ca).finish_non_exhaustive()
    }
}

/// The reason that [`connect`] has reached no node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// An address or an option is invalid.
    #[error("cannot connect: {0}")]
    Invalid(String),
    /// The token, the TLS settings, the port or the [service](Service::name) are wrong.
    /// It names the cause for each address.
    #[error("the connection was refused: {0}")]
    Refused(String),
    /// No node accepts clients now. It names the cause for each address.
    #[error("no node is reachable: {0}")]
    Unreachable(String),
}

/// Connects to a cluster. `addresses` has one or more `host:port`, separated by commas. Await the
/// result, or block with [`Connecting::wait`].
///
/// It succeeds once one of them replies, and fails once each has failed, within 10 seconds. The
/// client then finds all nodes and reconnects by itself, on a thread that ends with its last clone.
pub fn connect<S: Service>(addresses: &str, options: ConnectOptions) -> Connecting<S> {
    let (client, inbox) = Client::detached(options.timeout);
    let (sender, receiver) = oneshot::async_channel();
    let start = || {
        let parse = |text: &str| text.parse().map_err(|cause| format!("address {text:?}: {cause}"));
        let seeds: Vec<Address> = addresses.split(',').map(parse).collect::<Result<_, _>>()?;
        if options.token.len() + S::name().len() > HELLO_BYTES_MAX - 16 {
            return Err("the token is longer than 20 KiB".to_owned());
        }
        let dialer = Dialer::new(seeds, options.load_tls()?);
        Driver::start(dialer, (options.token, S::name()), (inbox, client.presence()), sender)
            .map_err(|error| format!("failed to start the client's thread: {error}"))
    };
    let refusal = start().err().map(ConnectError::Invalid);
    Connecting { client, receiver, refusal }
}

/// The future of [`connect`].
#[must_use = "dropping it closes the connections"]
pub struct Connecting<S> {
    client: Client<S>,
    receiver: oneshot::AsyncReceiver<Result<(), ConnectError>>,
    refusal: Option<ConnectError>,
}

impl<S> Connecting<S> {
    /// Blocks until the client is connected.
    ///
    /// # Errors
    /// The cause for each address. On a shard's thread, [`ConnectError::Invalid`] at once.
    pub fn wait(self) -> Result<Client<S>, ConnectError> {
        if is_shard_thread() {
            let cause = "`wait` would block a shard's thread; use `.await`";
            return Err(ConnectError::Invalid(cause.to_owned()));
        }
        futures_lite::future::block_on(self)
    }
}

impl<S> Future for Connecting<S> {
    type Output = Result<Client<S>, ConnectError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(refusal) = self.refusal.take() {
            return Poll::Ready(Err(refusal));
        }
        let stopped = |_| Err(ConnectError::Invalid("the client's thread has ended".to_owned()));
        let result = ready!(Pin::new(&mut self.receiver).poll(context)).unwrap_or_else(stopped);
        Poll::Ready(result.map(|()| self.client.clone()))
    }
}

impl<S> fmt::Debug for Connecting<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connecting").finish_non_exhaustive()
    }
}
