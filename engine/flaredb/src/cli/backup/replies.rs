//! Classifies the error replies that the tools get from a cluster.

use std::net::SocketAddr;

use server_common::address::parse_server;

use crate::resp::reply::Reply;

/// Prefixes of error replies after which a key is retried.
const RETRYABLE: [&[u8]; 6] =
    [b"MOVED ", b"CLUSTERDOWN ", b"TRYAGAIN ", b"LOADING ", b"OVERLOADED ", b"UNCERTAIN "];

/// Returns whether a denial is only about the atomic replacement of a key. After any other, writing
/// in place would delete the old value and then be denied too.
pub(super) fn may_write_in_place(error: &str) -> bool {
    let is_optional =
        |name| ["multi", "exec", "rename", "flare.once", "flare.session"].contains(&name);
    error.starts_with("NOPERM") && error.split(['\'', '|']).nth(1).is_none_or(is_optional)
}

/// Returns whether the same request may succeed after this error reply.
pub(crate) fn is_retryable(error: &[u8]) -> bool {
    RETRYABLE.iter().any(|prefix| error.starts_with(prefix))
}

/// Returns the text of an error reply, or of the first error in the reply to EXEC.
pub(super) fn first_error(reply: Reply) -> Option<Vec<u8>> {
    match reply {
        Reply::Error(text) => Some(text),
        Reply::Array(replies) => replies.into_iter().find_map(first_error),
        _ => None,
    }
}

/// Returns the address in `MOVED 3999 10.0.0.1:7000`. IPv6 addresses have no brackets there.
/// Blocks to resolve a host name.
pub(crate) fn leader_in(refusal: &str) -> Option<SocketAddr> {
    let (_, addr) = refusal.strip_prefix("MOVED ")?.split_once(' ')?;
    let (host, port) = addr.rsplit_once(':')?;
    match host.parse() {
        Ok(ip) => Some(SocketAddr::new(ip, port.parse().ok()?)),
        Err(_) => parse_server(addr).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_are_understood_on_either_kind_of_network() {
        for addr in ["10.0.0.1:7000", "[::1]:7000"] {
            let plain = addr.replace(['[', ']'], "");
            assert_eq!(leader_in(&format!("MOVED 3999 {plain}")), addr.parse().ok());
        }
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        assert_eq!(leader_in(&format!("MOVED 3999 localhost:{}", addr.port())), Some(addr));
        assert_eq!(leader_in("CLUSTERDOWN The cluster is down"), None);
    }
}
