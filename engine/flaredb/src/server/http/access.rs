//! The optional password and TLS of the HTTP port. The probes need neither.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use engine::ClientTls;
use server_common::http::access::presented_password;

use crate::acl::{DEFAULT, PasswordHash, Users};
use crate::command;

/// The access requirements for all requests except probes.
#[derive(Clone)]
pub(crate) struct Access {
    password: Option<PasswordHash>,
    tls: Option<ClientTls>,
    /// Whoever reaches this port can also connect to a client port as a local client.
    readers_are_clients: bool,
}

impl Access {
    pub(crate) fn new(
        password: Option<&str>,
        tls: Option<ClientTls>,
        readers_are_clients: bool,
    ) -> Self {
        let password = password.map(|text| PasswordHash::of(text.as_bytes()));
        Self { password, tls, readers_are_clients }
    }

    pub(super) fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_ref()
    }

    /// Returns a warning if the port's certificate expires soon.
    pub(super) fn certificate_warning(&self) -> Option<String> {
        engine::expiry_warning("HTTP", self.tls.as_ref()?.expires_at()?)
    }

    /// Whether a page of another site could read the responses after DNS rebinding.
    pub(super) fn is_open(&self) -> bool {
        self.password.is_none() && self.tls.is_none()
    }

    /// Whether responses may name keys: their readers have a password, or could list all keys.
    pub(super) fn shows_keys(&self, users: &Users) -> bool {
        self.password.is_some() || self.readers_are_clients && lists_keys_without_login(users)
    }

    fn admits(&self, headers: &HeaderMap) -> bool {
        self.password.is_none_or(|expected| {
            presented_password(headers).is_some_and(|given| PasswordHash::of(&given) == expected)
        })
    }
}

/// Whether a local client that sends no credentials may run `KEYS`, and read every key.
fn lists_keys_without_login(users: &Users) -> bool {
    let user = users.authenticate(DEFAULT, None, true).filter(|_| users.is_confirmed());
    user.zip(command::find(b"keys")).is_some_and(|(user, keys)| {
        user.permissions().selectors().iter().any(|selector| {
            selector.reads_all_keys()
                && selector.allows_command(keys.name, b"*", keys.categories(None))
        })
    })
}

/// Refuses a request that lacks the password.
pub(super) async fn guard(State(access): State<Access>, request: Request, next: Next) -> Response {
    if access.admits(request.headers()) {
        return next.run(request).await;
    }
    let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"FlareDB\", charset=\"UTF-8\"")];
    let text = "authentication required: send the node's http_password\n";
    (StatusCode::UNAUTHORIZED, challenge, text).into_response()
}
