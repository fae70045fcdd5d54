//! Accepts the connections of the HTTP port. Idle ones can neither take the WAL's descriptors nor
//! lock out probes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use axum::serve::Listener;
use engine::{ClientTls, Secure, TlsError};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::connections::{Activity, ConnectionLimit};
use crate::threads::Thread;

/// How long an idle connection is safe from eviction. A probe may wait this long for admission.
const IDLE_GRACE: Duration = Duration::from_millis(100);
/// Delay before a connection is tried again while all others have a request in flight.
const ADMIT_BACKOFF: Duration = Duration::from_millis(10);

/// Maximum concurrent requests that block, for example on health reports. Others queue.
const BLOCKING_THREADS_MAX: usize = 8;

/// What a port serves. Each request has its caller's address as a [`ConnectInfo`].
#[derive(Clone, Debug)]
pub struct Routes {
    /// The routes without TLS.
    pub plaintext: Router,
    /// The routes with TLS.
    pub secure: Option<(ClientTls, Router)>,
    /// The time for a TLS handshake, for the head of each request, and for which a client may take
    /// no output. `None` for no limit.
    pub head_timeout: Option<Duration>,
}

/// As an extension of a streamed response, keeps its connection from being evicted. The response
/// must have `Connection: close`.
#[derive(Clone, Copy, Debug)]
pub struct KeepOpen;

/// Returns the maximum number of HTTP connections of a port for operators: a sixteenth of the open
/// file limit.
#[must_use]
pub fn connections_max() -> usize {
    (crate::files::limit() / 16).clamp(4, 4096)
}

/// A port with its own thread. Dropping it closes the port.
#[derive(Debug)]
pub struct HttpPort {
    address: SocketAddr,
    _thread: Thread<oneshot::Sender<()>>,
}

impl HttpPort {
    /// Serves on a socket that listens already.
    ///
    /// # Errors
    /// The system refuses a thread or what an event loop needs. Nothing is served.
    pub fn start(
        listener: std::net::TcpListener,
        routes: Routes,
        connections_max: usize,
    ) -> io::Result<Self> {
        let address = listener.local_addr()?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .enable_all()
            .build()?;
        let (stop, stopped) = oneshot::channel::<()>();
        let serving = async move {
            let listener = TcpListener::from_std(listener)?;
            // The owner stops the server by dropping the sender.
            tokio::select! {
                () = serve(listener, routes, connections_max) => {}
                _ = stopped => {}
            }
            io::Result::Ok(())
        };
        let run = move || {
            if let Err(error) = runtime.block_on(serving) {
                tracing::error!(%error, "HTTP server failed; the node continues without it");
            }
        };
        Ok(Self { address, _thread: Thread::spawn("http", stop, run)? })
    }

    /// Returns the address that it is bound to.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

async fn serve(mut listener: TcpListener, routes: Routes, connections_max: usize) {
    let limit = ConnectionLimit::new(connections_max, IDLE_GRACE);
    loop {
        let (stream, from) = Listener::accept(&mut listener).await;
        let connection = loop {
            match limit.admit().await {
                Some(connection) => break connection,
                None => tokio::time::sleep(ADMIT_BACKOFF).await,
            }
        };
        let served = serve_client(stream, from, routes.clone(), connection.activity());
        tokio::spawn(connection.run(served));
    }
}

async fn serve_client(
    stream: TcpStream,
    from: SocketAddr,
    routes: Routes,
    activity: Arc<Activity>,
) {
    let Routes { plaintext, secure, head_timeout } = routes;
    // Without it, the later parts of a streamed response wait for an acknowledgement.
    let _ = stream.set_nodelay(true);
    let _ = socket2::SockRef::from(&stream).set_tcp_user_timeout(head_timeout);
    let Some((tls, all)) = secure else {
        return serve_requests(stream, from, plaintext, head_timeout, activity).await;
    };
    let (mut first, limit) = ([0], head_timeout.unwrap_or(Duration::MAX));
    if timeout(limit, stream.peek(&mut first)).await.is_err() {
        return;
    }
    if first != [Secure::FIRST_BYTE] {
        return serve_requests(stream, from, plaintext, head_timeout, activity).await;
    }
    let handshake = timeout(limit, TlsAcceptor::from(tls.config()).accept(stream)).await;
    match handshake.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(stream) => serve_requests(stream, from, all, head_timeout, activity).await,
        Err(error) => {
            tracing::debug!(%error, "TLS handshake on the HTTP port failed");
            TlsError::log_refusal("HTTP", from.ip(), &error);
        }
    }
}

async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    from: SocketAddr,
    routes: Router,
    head_timeout: Option<Duration>,
    activity: Arc<Activity>,
) {
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(|mut request: hyper::Request<_>| {
        request.extensions_mut().insert(ConnectInfo(from));
        activity.set_busy();
        let response = routes.call(request);
        async {
            let response = response.await;
            if !response.as_ref().is_ok_and(|it| it.extensions().get::<KeepOpen>().is_some()) {
                activity.set_idle();
            }
            response
        }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(head_timeout);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "HTTP connection failed");
    }
}
