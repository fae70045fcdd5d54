//! The connections of clients: how many there are, and how long they may take.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use hyper_util::service::TowerToHyperService;
use net::ClientTls;
use rustix::process::{Resource, getrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::authority::AuthorityRewriter;
use crate::grpc::Router;

/// How long a client may take to agree on TLS.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client of HTTP/1 may take to say what it wants, also after an answer. Not at the beat
/// at which monitors ask: their next question would meet the end of its connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(45);
/// How often a client that is silent is asked whether it is there, and how long one may take
/// nothing of what it is sent.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// After a connection that could not be accepted: who cannot have one would otherwise ask again
/// and again, with all its might.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Clients that wait to be let in.
const LISTEN_BACKLOG: u32 = 4096;
/// Connections at the same time, however many files there may be.
const CONNECTIONS_MAX: usize = 1 << 16;

/// How many connections there may be: a quarter of the files that the process may open is left to
/// the log, to snapshots and to the other nodes.
fn connection_limit() -> usize {
    let files = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize);
    (files / 4 * 3).clamp(1, CONNECTIONS_MAX)
}

/// Listens, with a queue that holds all clients of a member that has failed: they come at once.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Serves all who come, until it is told to stop; returns when the last of them has gone.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Option<ClientTls>,
    router: Router,
    stop: impl Future<Output = ()>,
) {
    let mut builder = Builder::new(TokioExecutor::new());
    // It also counts until it is known which HTTP is spoken.
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    // A client that vanished would leave its watches behind for ever. Some have thousands.
    let http2 = &mut builder.http2();
    http2.timer(TokioTimer::new()).keep_alive_interval(KEEPALIVE).max_concurrent_streams(None);
    let (served, permits) = (GracefulShutdown::new(), Arc::new(Semaphore::new(connection_limit())));
    let (mut stop, mut was_full) = (pin!(stop), false);
    loop {
        // Who finds no room waits in the system's queue.
        let is_full = permits.available_permits() == 0;
        if !std::mem::replace(&mut was_full, is_full) && is_full {
            tracing::warn!("no more clients are let in before others go: allow more open files");
        }
        let next = async { (Arc::clone(&permits).acquire_owned().await, listener.accept().await) };
        let (permit, accepted) = tokio::select! {
            next = next => next,
            () = &mut stop => break,
        };
        let Ok((stream, _)) = accepted else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        prepare(&stream);
        let tls = tls.as_ref().map(ClientTls::config);
        let watcher = served.watcher();
        let (builder, router) = (builder.clone(), router.clone());
        tokio::spawn(async move {
            let _permit = permit;
            let Some(tls) = tls else {
                return serve_client(&builder, stream, router, watcher).await;
            };
            match timeout(TLS_HANDSHAKE_TIMEOUT, TlsAcceptor::from(tls).accept(stream)).await {
                Ok(Ok(stream)) => serve_client(&builder, stream, router, watcher).await,
                Ok(Err(error)) => tracing::debug!(%error, "no TLS with a client"),
                Err(_) => tracing::debug!("a client took too long to agree on TLS"),
            }
        });
    }
    drop(listener);
    served.shutdown().await;
}

/// What fails here the connection can do without.
fn prepare(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let _ = socket.set_tcp_nodelay(true);
    // HTTP/1 has no question of its own.
    let _ = socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE));
    // What is not taken would be kept for as long as its client likes.
    let _ = socket.set_tcp_user_timeout(Some(KEEPALIVE));
}

async fn serve_client(
    builder: &Builder<TokioExecutor>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    watcher: Watcher,
) {
    let service = TowerToHyperService::new(router);
    let connection =
        builder.serve_connection(TokioIo::new(AuthorityRewriter::new(stream)), service);
    if let Err(error) = watcher.watch(connection).await {
        tracing::debug!(%error, "the connection of a client has failed");
    }
}
