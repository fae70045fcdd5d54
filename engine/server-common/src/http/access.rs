//! The headers that decide whether a request is served.

use std::net::Ipv4Addr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};
use base64::prelude::{BASE64_STANDARD, Engine as _};

/// Returns a bearer token, or the password of basic authentication with any user name.
#[must_use]
pub fn presented_password(headers: &HeaderMap) -> Option<Vec<u8>> {
    let value = std::str::from_utf8(headers.get(header::AUTHORIZATION)?.as_bytes()).ok()?;
    let (scheme, credentials) = value.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(credentials.into());
    }
    let pair = BASE64_STANDARD.decode(credentials.trim()).ok()?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    scheme.eq_ignore_ascii_case("basic").then(|| pair[colon + 1..].to_vec())
}

/// Whether the Host header rules out DNS rebinding.
///
/// The owner of a public domain can point it at this node. A browser would then treat the node as
/// the same origin and let that site's pages read its responses.
#[must_use]
pub fn is_trusted_host(headers: &HeaderMap) -> bool {
    // Browsers always send a Host header.
    let Some(host) = headers.get(header::HOST) else { return true };
    let authority = Authority::try_from(host.as_bytes());
    // A host without a dot is an IPv6 address, localhost or a name on the local network.
    let is_ours = |host: &str| !host.contains('.') || host.parse::<Ipv4Addr>().is_ok();
    authority.is_ok_and(|authority| is_ours(authority.host()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_strangers_can_own_are_told_apart() {
        let asks = |host: &str| {
            let headers = [(header::HOST, host.parse().unwrap())].into_iter().collect();
            is_trusted_host(&headers)
        };
        for host in ["10.0.0.1:9700", "10.0.0.1", "[::1]:9700", "localhost:9700", "node-1"] {
            assert!(asks(host), "{host}");
        }
        for host in ["example.org:9700", "localhost.example.org", "10.0.0.1.example.org", ""] {
            assert!(!asks(host), "{host}");
        }
        assert!(is_trusted_host(&HeaderMap::new()));
    }
}
