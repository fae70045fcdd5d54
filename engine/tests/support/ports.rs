//! Ports for nodes under test, below those that systems give to outgoing connections. A port that
//! was free a moment ago may be taken when the node starts: here it belongs to this process until
//! it ends, as far as tests are concerned.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as Name, UnixListener};
use std::sync::{Mutex, PoisonError};

/// Where the search begins, and how many ports there are: `flaredb dev` has peers 10,000 above.
const FIRST: u16 = 10_000;
const COUNT: u16 = 12_000;

/// What shows other processes which ports are taken.
static CLAIMS: Mutex<Vec<UnixListener>> = Mutex::new(Vec::new());

/// A port such that it and those at these distances above it are free.
pub(crate) fn port_with(distances: &[u16]) -> u16 {
    let start = (std::process::id().wrapping_mul(61) % u32::from(COUNT)) as u16;
    let mut claims = CLAIMS.lock().unwrap_or_else(PoisonError::into_inner);
    for port in (start..COUNT).chain(0..start).map(|place| FIRST + place) {
        let wanted = [0].iter().chain(distances);
        if let Some(all) = wanted.map(|more| claim(port + more)).collect::<Option<Vec<_>>>() {
            claims.extend(all);
            return port;
        }
    }
    panic!("no port is free");
}

fn claim(port: u16) -> Option<UnixListener> {
    let name = Name::from_abstract_name(format!("flaredb-tests-{port}")).ok()?;
    let claim = UnixListener::bind_addr(&name).ok()?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
    Some(claim)
}

/// A free address of this machine.
pub(crate) fn address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port_with(&[])))
}

/// So many of them.
pub(crate) fn addresses(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| address()).collect()
}

/// The port of the first of three nodes of `flaredb dev`, which takes others for its peers and for
/// programs that look at it.
pub(crate) fn dev_port() -> u16 {
    port_with(&[1, 2, 1_000, 1_001, 1_002, 10_000, 10_001, 10_002])
}
