//! The loopback addresses of a cluster, with an optional delay between its nodes.

mod link;
mod queue;
mod relay;

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use self::relay::Relay;
use crate::error::{BenchError, Context};
use crate::process::{free_ports, is_listening, local};

pub(crate) use link::Link;

/// The addresses of one node. A server uses those that it needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Addresses {
    /// Other nodes connect here. It is the relay, if there is one.
    pub(crate) peer: SocketAddr,
    /// The node accepts those connections here.
    pub(crate) listen_peer: SocketAddr,
    pub(crate) client: SocketAddr,
    pub(crate) standalone: SocketAddr,
    pub(crate) http: SocketAddr,
}

/// The addresses of all nodes. Dropping it closes the delayed connections.
#[derive(Debug, Default)]
pub(crate) struct Network {
    nodes: Vec<Addresses>,
    relay: Option<Relay>,
}

impl Network {
    /// Chooses free ports. Without a `link`, the nodes connect directly.
    pub(crate) fn new(nodes: usize, link: Option<Link>) -> Result<Self, BenchError> {
        let addresses = |ports: &[u16]| Addresses {
            peer: local(if link.is_none() { ports[1] } else { ports[0] }),
            listen_peer: local(ports[1]),
            client: local(ports[2]),
            standalone: local(ports[3]),
            http: local(ports[4]),
        };
        let nodes: Vec<_> = free_ports(5 * nodes)?.chunks(5).map(addresses).collect();
        let routes = nodes.iter().map(|node| (node.peer, node.listen_peer));
        let relay = link.map(|link| Relay::start(routes, link));
        Ok(Self { relay: relay.transpose().context("starting the relay")?, nodes })
    }

    /// Chooses free ports for `flaredb dev`, which derives them from the first client port. The
    /// harness does not use its standalone ports.
    pub(crate) fn for_dev(nodes: usize) -> Result<Self, BenchError> {
        let addresses = |port: u16| {
            let (client, http, peer) = (local(port), local(port + 1_000), local(port + 10_000));
            Addresses { peer, listen_peer: peer, client, standalone: local(0), http }
        };
        for first in (8_701..13_000).step_by(100) {
            let nodes = Vec::from_iter((first..).take(nodes).map(addresses));
            if !nodes.iter().any(|node| is_listening(node.client) || is_listening(node.peer)) {
                return Ok(Self { nodes, relay: None });
            }
        }
        Err(BenchError::Usage("no free ports for flaredb".to_owned()))
    }

    /// Changes the delay. Closes all relayed connections, so that the nodes keep no
    /// estimates of the old path.
    pub(crate) fn set_link(&mut self, link: Link) -> Result<(), BenchError> {
        let direct = || BenchError::Usage("cannot change a network without a relay".to_owned());
        self.relay.as_mut().ok_or_else(direct)?.set_link(link).context("restarting the relay")
    }

    pub(crate) fn nodes(&self) -> &[Addresses] {
        &self.nodes
    }

    /// Returns the `[[nodes]]` tables of the first `count` nodes, for FlareDB or ChainFire.
    pub(crate) fn members_toml(&self, count: usize) -> String {
        let table = |(id, Addresses { peer, client, .. }): (usize, &Addresses)| {
            format!("\n[[nodes]]\nid = {id}\npeer = \"{peer}\"\nclient = \"{client}\"\n")
        };
        (1..).zip(&self.nodes).take(count).map(table).collect()
    }

    /// Returns the median round-trip time of an idle network that is configured with `rtt`.
    pub(crate) fn measure_rtt(rtt: Duration) -> Result<Duration, BenchError> {
        let network = Self::new(1, Link::new(rtt).if_limited())?;
        let measure = || -> io::Result<Duration> {
            let (near, far) = network.connect()?;
            let mut times = [Duration::ZERO; 15];
            for time in &mut times {
                let start = Instant::now();
                for (mut from, mut to) in [(&near, &far), (&far, &near)] {
                    from.write_all(&[0])?;
                    to.read_exact(&mut [0])?;
                }
                *time = start.elapsed();
            }
            times.sort_unstable();
            Ok(times[times.len() / 2])
        };
        measure().context("measuring the relay")
    }

    /// Listens as the first node, and returns both ends of a peer connection to it.
    fn connect(&self) -> io::Result<(TcpStream, TcpStream)> {
        let listener = TcpListener::bind(self.nodes[0].listen_peer)?;
        Ok((TcpStream::connect(self.nodes[0].peer)?, listener.accept()?.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::incompressible;

    #[test]
    fn the_relay_delivers_all_bytes_in_order_before_it_closes() {
        let network = Network::new(1, Some(Link::new(Duration::from_millis(2)))).unwrap();
        let (mut near, mut far) = network.connect().unwrap();
        far.write_all(b"x").unwrap();
        near.read_exact(&mut [0]).unwrap();
        // More than the socket buffers hold.
        let sent = incompressible(100_003).repeat(100);
        near.write_all(&sent).unwrap();
        drop(near);
        let mut received = Vec::new();
        far.read_to_end(&mut received).unwrap();
        assert!(received == sent);
    }

    #[test]
    fn a_new_link_closes_connections_and_delivers_more_than_its_queue_holds() {
        let mut network = Network::new(1, Some(Link::default())).unwrap();
        let Addresses { peer, listen_peer, .. } = network.nodes()[0];
        let listener = TcpListener::bind(listen_peer).unwrap();
        let connect = || (TcpStream::connect(peer).unwrap(), listener.accept().unwrap().0);
        let (mut old, _far) = connect();
        network.set_link(Link::new(Duration::from_millis(2))).unwrap();
        assert!(old.read_exact(&mut [0]).is_err());

        let (mut near, mut far) = connect();
        let sent = incompressible(100_003).repeat(400);
        let sender = std::thread::spawn(move || near.write_all(&sent).map(|()| sent));
        let mut received = Vec::new();
        far.read_to_end(&mut received).unwrap();
        assert!(received == sender.join().unwrap().unwrap());
    }
}
