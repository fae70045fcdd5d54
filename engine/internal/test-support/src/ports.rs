//! Loopback ports for nodes under test, below the range of ephemeral ports.
//!
//! A port is reserved against all other tests, also those of other processes, until the thread that
//! asked for it ends. A test can therefore restart a node on the same port.

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as Name, UnixListener};
use std::sync::atomic::{AtomicU32, Ordering};

use socket2::{Domain, Socket, Type};

/// The first port and the size of the range. `flaredb dev` also uses ports 10,000 higher.
const FIRST: u16 = 10_000;
const COUNT: u32 = 12_000;

/// The number of ports that this process has tried.
static TRIED: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// One abstract Unix socket per reserved port.
    static RESERVATIONS: RefCell<Vec<UnixListener>> = const { RefCell::new(Vec::new()) };
}

/// Reserves a port and those at `offsets` above it.
///
/// # Panics
/// If no such ports are free.
#[must_use]
pub fn port_with(offsets: &[u16]) -> u16 {
    let start = std::process::id().wrapping_mul(61) % COUNT;
    for _ in 0..COUNT {
        let port = FIRST + ((start + TRIED.fetch_add(1, Ordering::Relaxed)) % COUNT) as u16;
        let wanted = [0].iter().chain(offsets);
        if let Some(all) = wanted.map(|offset| reserve(port + offset)).collect::<Option<Vec<_>>>() {
            RESERVATIONS.with_borrow_mut(|reservations| reservations.extend(all));
            return port;
        }
    }
    panic!("no port is free");
}

fn reserve(port: u16) -> Option<UnixListener> {
    let name = Name::from_abstract_name(format!("flaredb-tests-{port}")).ok()?;
    let reservation = UnixListener::bind_addr(&name).ok()?;
    // The probe does not listen, or a child that another thread is starting would keep the port.
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).ok()?;
    probe.set_reuse_address(true).ok()?;
    probe.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).ok()?;
    Some(reservation)
}

/// Reserves a loopback address.
#[must_use]
pub fn address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port_with(&[])))
}

/// Reserves `count` loopback addresses.
#[must_use]
pub fn addresses(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| address()).collect()
}

/// Reserves the client, HTTP and peer ports of `flaredb dev`, and returns the first client port.
#[must_use]
pub fn dev_port() -> u16 {
    port_with(&[1, 2, 1_000, 1_001, 1_002, 10_000, 10_001, 10_002])
}
