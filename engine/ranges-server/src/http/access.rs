//! Decides who may use a route.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use ring::digest::{SHA256, digest};
use server_common::http::access::{is_trusted_host, presented_password};

use super::error::HttpError;
use crate::settings::Tokens;

/// An operator may do all that a client may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Client,
    Operator,
}

/// The hash of each token with its role. Comparing hashes does not tell how much of one was right.
#[derive(Clone)]
pub(crate) struct Access(Arc<[(Vec<u8>, Role)]>);

impl Access {
    pub(crate) fn new(Tokens { clients, operators }: &Tokens) -> Self {
        let clients = clients.iter().map(|token| (token, Role::Client));
        let all = clients.chain(operators.iter().map(|token| (token, Role::Operator)));
        Self(all.map(|(token, role)| (hash(token.as_bytes()), role)).collect())
    }

    fn check(&self, headers: &HeaderMap, needed: Role) -> Result<(), HttpError> {
        // A browser would send the credentials that it has cached for the status page.
        if is_from_another_site(headers) {
            return Err(HttpError::forbidden("pages of other sites may not use this server"));
        }
        if self.0.is_empty() {
            let rule = "without tokens, name the host by its IP address or as localhost";
            return is_trusted_host(headers)
                .then_some(())
                .ok_or_else(|| HttpError::forbidden(rule));
        }
        let given = presented_password(headers).map(|token| hash(&token));
        match self.0.iter().find(|(hash, _)| Some(hash) == given.as_ref()) {
            Some((_, role)) if *role >= needed => Ok(()),
            Some(_) => Err(HttpError::forbidden("this call needs an operator's token")),
            None => {
                let fault = if given.is_some() { "wrong" } else { "missing" };
                let message = format!("the token is {fault}; send `Authorization: Bearer TOKEN`");
                Err(HttpError::new(StatusCode::UNAUTHORIZED, "unauthorized", message))
            }
        }
    }
}

fn hash(token: &[u8]) -> Vec<u8> {
    digest(&SHA256, token).as_ref().to_vec()
}

/// Browsers name the origin of every request that can change anything.
fn is_from_another_site(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).map(|value: &HeaderValue| value.to_str().unwrap_or("?"));
    let own = text(header::HOST);
    text(header::ORIGIN).is_some_and(|origin| origin.split_once("://").map(|it| it.1) != own)
}

pub(super) async fn guard(
    State((access, needed)): State<(Access, Role)>,
    request: Request,
    next: Next,
) -> Response {
    let Err(error) = access.check(request.headers(), needed) else {
        return next.run(request).await;
    };
    let mut response = error.into_response();
    if response.status() == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Basic realm=\"ranges\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}
