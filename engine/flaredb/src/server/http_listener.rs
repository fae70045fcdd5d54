//! Accepts the connections of the HTTP port. Idle ones can neither take the WAL's descriptors nor
//! lock out probes.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::serve::Listener;
use engine::{ClientTls, Secure};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use server_common::connections::{Activity, ConnectionLimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// How long an idle connection is safe from eviction. A probe may wait this long for admission.
const IDLE_GRACE: Duration = Duration::from_millis(100);
/// Delay before a connection is tried again while all others have a request in flight.
const ADMIT_BACKOFF: Duration = Duration::from_millis(10);

/// The routes that the port serves without TLS, and with it.
#[derive(Clone)]
pub(super) struct Routes {
    pub(super) plaintext: Router,
    pub(super) secure: Option<(ClientTls, Router)>,
}

/// Returns the maximum number of HTTP connections: a sixteenth of the open file limit.
pub(crate) fn connections_max() -> usize {
    (server_common::files::limit() / 16).clamp(4, 4096)
}

/// Serves `routes` until the future is dropped.
pub(super) async fn serve(mut listener: TcpListener, routes: Routes) {
    let limit = ConnectionLimit::new(connections_max(), IDLE_GRACE);
    loop {
        let (stream, _) = Listener::accept(&mut listener).await;
        let connection = loop {
            match limit.admit().await {
                Some(connection) => break connection,
                None => tokio::time::sleep(ADMIT_BACKOFF).await,
            }
        };
        let served = serve_client(stream, routes.clone(), connection.activity());
        tokio::spawn(connection.run(served));
    }
}

async fn serve_client(stream: TcpStream, routes: Routes, activity: Arc<Activity>) {
    let mut first = [0];
    match routes.secure {
        Some((tls, all))
            if stream.peek(&mut first).await.is_ok() && first == [Secure::FIRST_BYTE] =>
        {
            match TlsAcceptor::from(tls.config()).accept(stream).await {
                Ok(stream) => serve_requests(stream, all, activity).await,
                Err(error) => tracing::debug!(%error, "TLS handshake on the HTTP port failed"),
            }
        }
        _ => serve_requests(stream, routes.plaintext, activity).await,
    }
}

async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    routes: Router,
    activity: Arc<Activity>,
) {
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(|request| {
        activity.set_busy();
        let response = routes.call(request);
        async {
            let response = response.await;
            activity.set_idle();
            response
        }
    });
    if let Err(error) = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await
    {
        tracing::debug!(%error, "HTTP connection failed");
    }
}
