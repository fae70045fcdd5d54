//! Decides who may use a route.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use ranges::remote::bare::{Denial, Origin, Role, Trust, admit};
use server_common::browsers::{is_from_another_site, is_trusted_host};
use server_common::http::access::presented_password;

use super::error::HttpError;

/// Applies the rules of the port for Rust clients, and those for browsers.
#[derive(Clone)]
pub(crate) struct Access {
    tokens: Arc<[(String, Role)]>,
    trust: Trust,
}

impl Access {
    pub(crate) fn new(tokens: Vec<(String, Role)>, trust: Trust) -> Self {
        Self { tokens: tokens.into(), trust }
    }

    fn check(&self, headers: &HeaderMap, from: IpAddr, needed: Role) -> Result<(), HttpError> {
        // A browser would send the credentials that it has cached for the status page.
        if is_from_another_site(headers) {
            return Err(HttpError::forbidden("pages of other sites may not use this server"));
        }
        let (token, origin) = (presented_password(headers), self.trust.origin(from));
        let unauthorized = |fault| {
            let message = format!("the token is {fault}; send `Authorization: Bearer TOKEN`");
            HttpError::new(StatusCode::UNAUTHORIZED, "unauthorized", message)
        };
        // This makes a browser ask for the token.
        let lacks_token = token.is_none() && needed == Role::Operator && !self.tokens.is_empty();
        let token = token.unwrap_or_default();
        let has_proof =
            self.trust.has_client_ca || admit(&self.tokens, &token, Origin::Unknown).is_ok();
        match admit(&self.tokens, &token, origin) {
            _ if lacks_token => Err(unauthorized("missing")),
            Ok(_) if !has_proof && !is_trusted_host(headers) => Err(HttpError::forbidden(
                "without a token, name the host by its IP address or as localhost",
            )),
            Ok(role) if role >= needed => Ok(()),
            Ok(_) => Err(HttpError::forbidden("this call needs an operator's token")),
            Err(Denial::MissingToken) => Err(unauthorized("missing")),
            Err(Denial::WrongToken) => Err(unauthorized("wrong")),
            Err(denial @ Denial::NotLocal) => Err(HttpError::forbidden(&denial.to_string())),
        }
    }
}

pub(super) async fn guard(
    State((access, needed)): State<(Access, Role)>,
    ConnectInfo(from): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    let Err(error) = access.check(request.headers(), from.ip(), needed) else {
        return next.run(request).await;
    };
    let mut response = error.into_response();
    if response.status() == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Basic realm=\"ranges\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}
