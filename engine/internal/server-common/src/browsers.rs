//! Recognises the requests of web pages, which a browser sends from the user's own machine.

use std::net::Ipv4Addr;

use http::uri::Authority;
use http::{HeaderMap, HeaderValue, header};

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

/// Whether a page of another site has sent the request. Browsers name the origin of every request
/// that can change anything.
#[must_use]
pub fn is_from_another_site(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).map(|value: &HeaderValue| value.to_str().unwrap_or("?"));
    let own = text(header::HOST);
    text(header::ORIGIN).is_some_and(|origin| origin.split_once("://").map(|it| it.1) != own)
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
