//! Conflicts between the listen addresses in a configuration.

use std::net::{IpAddr, SocketAddr};

/// Returns whether two listeners of one host would need the same port. Port 0 picks a free port.
#[must_use]
pub fn conflict(a: SocketAddr, b: SocketAddr) -> bool {
    // The IPv6 wildcard also accepts IPv4.
    let covers = |ip: IpAddr, other: IpAddr| {
        ip == other || ip.is_unspecified() && (ip.is_ipv6() || other.is_ipv4())
    };
    a.port() != 0 && a.port() == b.port() && (covers(a.ip(), b.ip()) || covers(b.ip(), a.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_conflict_with_the_addresses_that_they_cover() {
        for (a, b, expected) in [
            ("10.0.0.1:1", "10.0.0.1:1", true),
            ("10.0.0.1:1", "0.0.0.0:1", true),
            ("10.0.0.1:1", "[::]:1", true),
            ("[::1]:1", "0.0.0.0:1", false),
            ("10.0.0.1:1", "10.0.0.2:1", false),
            ("10.0.0.1:1", "10.0.0.1:2", false),
            ("10.0.0.1:0", "10.0.0.1:0", false),
        ] {
            let (a, b) = (a.parse().unwrap(), b.parse().unwrap());
            assert_eq!((conflict(a, b), conflict(b, a)), (expected, expected), "{a} {b}");
        }
    }
}
