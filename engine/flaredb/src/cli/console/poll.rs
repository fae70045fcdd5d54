//! Discovers the nodes' HTTP addresses and samples `/v1/state` from all of them concurrently.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use super::ConsoleError;
use crate::server::http::state::{NodeState, PeerState};

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The longest answer that is taken, in bytes.
const RESPONSE_BYTES_MAX: u64 = 256 << 20;
/// The http ports of `flaredb dev`, which has more if it has more nodes.
const DEV_PORTS: [u16; 3] = [8001, 8002, 8003];

/// The state of every node at one time.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) at: Instant,
    pub(super) nodes: Vec<(SocketAddr, Result<NodeState, String>)>,
}

impl Sample {
    /// Asks all of them.
    pub(super) fn at(nodes: &[SocketAddr]) -> Self {
        let answers = thread::scope(|scope| {
            let asked: Vec<_> = nodes
                .iter()
                .map(|addr| {
                    (*addr, scope.spawn(|| fetch_state(*addr).map_err(|error| error.to_string())))
                })
                .collect();
            let answer = |asked: thread::ScopedJoinHandle<'_, _>| {
                asked.join().unwrap_or_else(|_| Err("request thread panicked".into()))
            };
            asked.into_iter().map(|(addr, asked)| (addr, answer(asked))).collect()
        });
        Self { at: Instant::now(), nodes: answers }
    }
}

fn fetch_state(addr: SocketAddr) -> io::Result<NodeState> {
    let mut stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    write!(stream, "GET /v1/state HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n\r\n")?;
    let mut answer = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut answer)?;
    let head = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    let body = head.and_then(|end| answer.get(end + 4..)).unwrap_or_default();
    let other = "not a FlareDB HTTP port; the client port is for `flaredb admin`";
    serde_json::from_slice(body).map_err(|_| io::Error::other(other))
}

/// The http ports of all nodes: those given, or from one those of the others.
///
/// # Errors
/// None that could tell of the others answers.
pub(super) fn find(given: &[SocketAddr]) -> Result<Vec<SocketAddr>, ConsoleError> {
    let dev = DEV_PORTS.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let (first, others) = match given {
        [] => (dev[0], &dev[1..]),
        [one] => (*one, &[][..]),
        _ => return Ok(given.to_vec()),
    };
    let nobody = match fetch_state(first) {
        Ok(state) => return Ok(neighbours(first, &state)),
        Err(error) => ConsoleError::Nobody { addr: first, why: error.to_string() },
    };
    let found = others.iter().find_map(|addr| Some(neighbours(*addr, &fetch_state(*addr).ok()?)));
    found.ok_or(nobody)
}

/// Where the nodes have their http ports if those are as far apart as the ports for clients: on
/// machines of their own all have the same as a rule, and on one machine one follows the other.
fn neighbours(one: SocketAddr, state: &NodeState) -> Vec<SocketAddr> {
    let client_port = |node: &PeerState| {
        let addr = node.client_addr.as_ref()?.parse::<SocketAddr>().ok()?;
        Some(i32::from(addr.port()))
    };
    let own = state.nodes.iter().find(|node| node.id == state.node).and_then(client_port);
    let other = |node: &PeerState| {
        let apart = client_port(node).zip(own).map_or(0, |(port, own)| port - own);
        let port = u16::try_from(i32::from(one.port()) + apart).ok()?;
        Some(SocketAddr::new(node.peer_addr.parse::<SocketAddr>().ok()?.ip(), port))
    };
    let others = state.nodes.iter().filter(|node| node.id != state.node).filter_map(other);
    std::iter::once(one).chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_found_on_one_machine_and_on_many() {
        let found = |one: &str, nodes: [(&str, &str); 3]| {
            let node = |(place, (peer, client)): (usize, &(&str, &str))| {
                serde_json::json!({
                    "id": place + 1, "peer_addr": peer, "client_addr": client, "connected": true
                })
            };
            let state = serde_json::from_value(serde_json::json!({
                "version": "", "node": 2, "uptime_seconds": 0, "fsync_micros": null, "ok": true,
                "nodes": nodes.iter().enumerate().map(node).collect::<Vec<_>>(),
                "groups": [], "cores": [], "stages": {}
            }));
            let all = neighbours(one.parse().unwrap(), &state.unwrap());
            all.iter().map(SocketAddr::to_string).collect::<Vec<_>>()
        };
        let here = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
        assert_eq!(
            found("127.0.0.1:8002", here.map(|addr| (addr, addr))),
            ["127.0.0.1:8002", "127.0.0.1:8001", "127.0.0.1:8003"]
        );
        let apart = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"];
        assert_eq!(
            found("10.0.0.2:9700", apart.map(|addr| (addr, addr))),
            ["10.0.0.2:9700", "10.0.0.1:9700", "10.0.0.3:9700"]
        );
    }
}
