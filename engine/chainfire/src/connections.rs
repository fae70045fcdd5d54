//! Accepts client connections and enforces their limits and timeouts.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use hyper_util::service::TowerToHyperService;
use net::{ClientTls, TlsError};
use server_common::connections::{Activity, ConnectionLimit};
use server_common::files;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::oid::ObjectIdentifier;

use crate::authority::AuthorityRewriter;
use crate::grpc::{Origin, Router};

/// Time allowed for a client's TLS handshake.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// HTTP/1 header and idle timeout. It avoids common scrape intervals, so that a monitor's next
/// request does not race with the close.
const HEADER_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a new connection is safe from eviction, for its handshake and first request.
const IDLE_GRACE: Duration = Duration::from_millis(500);
/// Keepalive interval, and how long sent data may remain unacknowledged.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// Delay after a failed accept, to avoid a busy loop.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum concurrent connections, regardless of the open file limit.
const CONNECTIONS_MAX: usize = 1 << 16;

/// Returns the connection limit. A quarter of the open file limit is reserved for the WAL,
/// snapshots and peers.
fn connection_limit() -> usize {
    files::client_limit(files::limit(), 0).min(CONNECTIONS_MAX)
}

/// Accepts clients until `stop` resolves, then waits for their connections to close.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Option<ClientTls>,
    router: Router,
    stop: impl Future<Output = ()>,
) {
    let mut builder = Builder::new(TokioExecutor::new());
    // The timeout also covers HTTP version detection.
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    // Pings free the watches of vanished clients. A client may have thousands of streams.
    let http2 = &mut builder.http2();
    http2.timer(TokioTimer::new()).keep_alive_interval(KEEPALIVE).max_concurrent_streams(None);
    let (served, limit) =
        (GracefulShutdown::new(), ConnectionLimit::new(connection_limit(), IDLE_GRACE));
    let (mut stop, mut was_full) = (pin!(stop), false);
    loop {
        let is_full = limit.is_full();
        if !std::mem::replace(&mut was_full, is_full) && is_full {
            tracing::warn!(
                "client connection limit reached; raise the open file limit (ulimit -n)"
            );
        }
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut stop => break,
        };
        let accepted = accepted.and_then(|(stream, client)| {
            Ok((Origin { client, server: stream.local_addr()?, may_be_web_page: false }, stream))
        });
        let Ok((origin, stream)) = accepted else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        // If none can be evicted, the connection is closed so that the client tries another member.
        let Some(connection) = limit.admit().await else { continue };
        prepare(&stream);
        let tls = tls.as_ref().map(ClientTls::config);
        let watcher = served.watcher();
        let (builder, router, activity) =
            (builder.clone(), router.for_client(origin), connection.activity());
        tokio::spawn(connection.run(async move {
            let Some(tls) = tls else {
                return serve_client(&builder, stream, router, activity, watcher).await;
            };
            match timeout(TLS_HANDSHAKE_TIMEOUT, TlsAcceptor::from(tls).accept(stream)).await {
                Ok(Ok(stream)) => {
                    let chain = stream.get_ref().1.peer_certificates();
                    let name = chain.and_then(|chain| common_name(chain.first()?));
                    serve_client(&builder, stream, router.for_user(name), activity, watcher).await;
                }
                Ok(Err(error)) => {
                    tracing::debug!(%error, "client TLS handshake failed");
                    TlsError::log_refusal("client", origin.client.ip(), &error);
                }
                Err(_) => tracing::debug!("client TLS handshake timed out"),
            }
        }));
    }
    drop(listener);
    served.shutdown().await;
}

/// Returns the common name of a certificate that the handshake has verified.
fn common_name(certificate: &[u8]) -> Option<String> {
    const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
    let certificate = Certificate::from_der(certificate).ok()?;
    let attributes = certificate.tbs_certificate().subject().iter();
    let name = attributes.filter(|attribute| attribute.oid == COMMON_NAME).last()?;
    String::from_utf8(name.value.value().to_vec()).ok().filter(|name| !name.is_empty())
}

/// Sets socket options. Failures are not fatal.
fn prepare(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let _ = socket.set_tcp_nodelay(true);
    // HTTP/1 has no ping.
    let _ = socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE));
    // Otherwise a client that stops reading could pin its output indefinitely.
    let _ = socket.set_tcp_user_timeout(Some(KEEPALIVE));
}

async fn serve_client(
    builder: &Builder<TokioExecutor>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    activity: Arc<Activity>,
    watcher: Watcher,
) {
    let router = TowerToHyperService::new(router);
    // Only a connection that has sent no request is evicted: a quiet one may hold watches.
    let service = service_fn(move |request| {
        activity.set_busy();
        router.call(request)
    });
    let connection =
        builder.serve_connection(TokioIo::new(AuthorityRewriter::new(stream)), service);
    if let Err(error) = watcher.watch(connection).await {
        tracing::debug!(%error, "client connection failed");
    }
}
