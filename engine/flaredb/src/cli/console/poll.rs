//! Samples the state of all nodes: through one node if it can, and else from each HTTP port.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use engine::NodeTls;
use serde::de::DeserializeOwned;
use server_common::http_client::HttpClient;

use super::ConsoleError;
use crate::cli::dial::{DialOptions, NodeAddress, other_cluster, password_from};
use crate::server::http::cluster::ClusterState;
use crate::server::http::state::{NodeState, PeerState};

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
const NOT_FLAREDB: &str = "not a FlareDB HTTP port; the client port is for `flaredb admin`";
/// The http ports of `flaredb dev`, which has more if it has more nodes.
const DEV_PORTS: [u16; 3] = [8001, 8002, 8003];

/// The state of every node at one time.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) at: Instant,
    pub(super) nodes: Vec<(SocketAddr, Result<NodeState, String>)>,
}

/// The HTTP ports of a cluster, and the credentials for them.
pub(super) struct Poller {
    nodes: Vec<SocketAddr>,
    /// The node that each address should belong to. Empty if several were given.
    ids: Vec<u64>,
    tls: Option<NodeTls>,
    /// The value of that header.
    authorization: Option<String>,
}

impl Poller {
    /// Uses the `given` addresses if there are several, and otherwise asks one node for the others.
    pub(super) fn find(given: &[NodeAddress], dial: &DialOptions) -> Result<Self, ConsoleError> {
        let hostnames = Vec::from_iter(given.iter().flat_map(|node| &node.hostnames).cloned());
        let given = Vec::from_iter(given.iter().map(|node| node.addr));
        let dev = DEV_PORTS.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let candidates = if given.is_empty() { &dev[..] } else { &given[..] };
        let nobody = |why: String| ConsoleError::Nobody { addr: candidates[0], why };
        let tls = dial.dialer().map_err(|error| nobody(error.to_string()))?.tls().cloned();
        let tls = tls.map(|tls| tls.with_default_names(&hostnames));
        let password =
            password_from("FLAREDB_HTTP_PASSWORD").map_err(|error| nobody(error.to_string()))?;
        let authorization =
            password.map(|it| format!("Basic {}", BASE64_STANDARD.encode(format!(":{it}"))));
        let poller = Self { nodes: given.clone(), ids: Vec::new(), tls, authorization };
        if given.len() > 1 {
            return Ok(poller);
        }
        let ask =
            |addr: &SocketAddr| poller.fetch(*addr, "state").map(|state| neighbours(*addr, &state));
        let nodes = ask(&candidates[0]).or_else(|error| {
            let other = candidates[1..].iter().find_map(|addr| ask(addr).ok());
            other.ok_or_else(|| nobody(error.to_string()))
        })?;
        let (ids, nodes) = nodes.into_iter().unzip();
        Ok(Self { nodes, ids, ..poller })
    }

    /// Asks the first node about all, and then the HTTP ports of those that it has left out.
    pub(super) fn sample(&self) -> Sample {
        let cluster = self.ids.first().and_then(|_| self.fetch(self.nodes[0], "cluster").ok());
        let known = cluster.map(|ClusterState { nodes, .. }| nodes).unwrap_or_default();
        let is_known = |place| known.iter().any(|state| self.ids.get(place) == Some(&state.node));
        let others = self.nodes.iter().enumerate().filter(|(place, _)| !is_known(*place));
        let mut nodes: Vec<_> = thread::scope(|scope| {
            let ask = |addr| move || self.fetch(addr, "state").map_err(|error| error.to_string());
            let asked = Vec::from_iter(others.map(|(_, at)| (*at, scope.spawn(ask(*at)))));
            let answer = |asked: thread::ScopedJoinHandle<'_, _>| {
                asked.join().unwrap_or_else(|_| Err("request thread panicked".into()))
            };
            asked.into_iter().map(|(addr, asked)| (addr, answer(asked))).collect()
        });
        nodes.splice(..0, known.into_iter().map(|state| (self.nodes[0], Ok(state))));
        reject_other_clusters(&mut nodes);
        Sample { at: Instant::now(), nodes }
    }

    fn fetch<T: DeserializeOwned>(&self, addr: SocketAddr, route: &str) -> io::Result<T> {
        let secure = self.tls.as_ref().map(|tls| tls.dial(addr.ip())).transpose();
        let client = HttpClient::connect(addr, secure.map_err(io::Error::other)?, TIMEOUT, TIMEOUT);
        let mut client = client?.explain_tls(|error, _| {
            io::Error::other(format!("{error}; check [http_tls], --cacert, --cert and --sni"))
        });
        let status = client.send("GET", &format!("/v1/{route}"), self.authorization.as_deref(), "");
        let status = status.map_err(|error| match error.kind() {
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => io::Error::other(NOT_FLAREDB),
            _ => error,
        })?;
        serde_json::from_slice(&client.into_body()?).map_err(|_| {
            io::Error::other(match status.as_u16() {
                401 => "set FLAREDB_HTTP_PASSWORD to its `http_password`",
                403 => "it requires TLS; pass its CA with --cacert",
                _ => NOT_FLAREDB,
            })
        })
    }
}

/// Turns the states with another cluster UUID than the first one into errors.
fn reject_other_clusters(nodes: &mut [(SocketAddr, Result<NodeState, String>)]) {
    let uuid = |state: &Result<NodeState, String>| state.as_ref().ok()?.cluster_uuid.clone();
    let Some(ours) = nodes.iter().find_map(|(_, state)| uuid(state)) else { return };
    for (_, state) in nodes {
        if let Some(theirs) = uuid(state).filter(|theirs| *theirs != ours) {
            *state = Err(other_cluster(&theirs, &ours).to_string());
        }
    }
}

/// Where the nodes have their http ports if those are as far apart as the ports for clients: on
/// machines of their own all have the same as a rule, and on one machine one follows the other.
fn neighbours(one: SocketAddr, state: &NodeState) -> Vec<(u64, SocketAddr)> {
    let client_port = |node: &PeerState| {
        let addr = node.client_addr.as_ref()?.parse::<SocketAddr>().ok()?;
        Some(i32::from(addr.port()))
    };
    let own = state.nodes.iter().find(|node| node.id == state.node).and_then(client_port);
    let other = |node: &PeerState| {
        let apart = client_port(node).zip(own).map_or(0, |(port, own)| port - own);
        let port = u16::try_from(i32::from(one.port()) + apart).ok()?;
        Some((node.id, SocketAddr::new(node.peer_addr.parse::<SocketAddr>().ok()?.ip(), port)))
    };
    let others = state.nodes.iter().filter(|node| node.id != state.node).filter_map(other);
    std::iter::once((state.node, one)).chain(others).collect()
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
            let state = NodeState::with_defaults(serde_json::json!({
                "version": "", "node": 2, "uptime_seconds": 0, "fsync_micros": null, "ok": true,
                "nodes": nodes.iter().enumerate().map(node).collect::<Vec<_>>(),
                "groups": [], "cores": [], "stages": {}
            }));
            let all = neighbours(one.parse().unwrap(), &state);
            all.iter().map(|(_, addr)| addr.to_string()).collect::<Vec<_>>()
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
