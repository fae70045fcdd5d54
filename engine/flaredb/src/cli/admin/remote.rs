//! Blocking admin client: discovers the nodes and sends requests to their client ports.

mod relocation;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use engine::{AdminStep, GroupId, NodeId, NodeRecord};

use super::plan::Seen;
use crate::cli::dial::{DialError, Dialed, Dialer};
use crate::resp::reply::Reply;

/// Backoff before an unreachable node is contacted again.
const BACKOFF: Duration = Duration::from_secs(1);

/// Why a request to a node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// The TLS options are invalid. No request was sent.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The node is unreachable or its reply was lost. The request may have been applied.
    #[error("node {addr} is unreachable: {error}")]
    Unreachable {
        /// The node's client address.
        addr: SocketAddr,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The node requires a password. The request was not applied.
    #[error("authentication required: set FLAREDB_PASSWORD to the cluster's password")]
    Password,
    /// The request was rejected. It was not applied, unless the message starts with `UNCERTAIN`.
    #[error("{0}")]
    Refused(String),
}

/// A connection to one node, opened on first use and reopened after a failure.
#[derive(Debug)]
pub(crate) struct Remote {
    addr: SocketAddr,
    dialer: Dialer,
    dialed: Option<Dialed>,
    /// End of the backoff after a failed request.
    retry_at: Option<Instant>,
}

impl Remote {
    /// Creates a client for the node at this client address, without connecting.
    #[must_use]
    pub(crate) fn new(addr: SocketAddr, dialer: Dialer) -> Self {
        Self { addr, dialer, dialed: None, retry_at: None }
    }

    /// Sends `FLARE.ADMIN` with these arguments and returns the reply as text.
    ///
    /// # Errors
    /// See [`AskError`].
    pub(crate) fn ask(&mut self, words: &[&str]) -> Result<String, AskError> {
        let words: Vec<&[u8]> = std::iter::once(&b"FLARE.ADMIN"[..])
            .chain(words.iter().map(|w| w.as_bytes()))
            .collect();
        let reply = self.command(&words)?;
        Ok(lossy(reply.as_bytes().unwrap_or_default()))
    }

    /// Sends a command and returns its reply.
    ///
    /// # Errors
    /// Fails on an error reply or a connection failure, and for one second after the latter.
    pub(crate) fn command(&mut self, words: &[&[u8]]) -> Result<Reply, AskError> {
        if self.is_backing_off() {
            let error = io::Error::other("backing off after a failed request");
            return Err(AskError::Unreachable { addr: self.addr, error });
        }
        let reply = self.exchange(words).map_err(|error| {
            self.retry_at = Some(Instant::now() + BACKOFF);
            AskError::Unreachable { addr: self.addr, error }
        })?;
        match reply {
            Reply::Error(text) if text.starts_with(b"NOAUTH") => Err(AskError::Password),
            Reply::Error(text) => Err(AskError::Refused(lossy(&text))),
            reply => Ok(reply),
        }
    }

    fn is_backing_off(&self) -> bool {
        self.retry_at.is_some_and(|retry_at| Instant::now() < retry_at)
    }

    fn exchange(&mut self, words: &[&[u8]]) -> io::Result<Reply> {
        // Taken out: one that failed is not used again.
        let mut dialed = match self.dialed.take() {
            Some(dialed) => dialed,
            None => self.dialer.dial(self.addr)?,
        };
        let reply = dialed.ask(words)?;
        self.dialed = Some(dialed);
        Ok(reply)
    }
}

/// Converts the reply to a `FLARE.ADMIN` subcommand to the result of the step that it runs.
pub(crate) fn decode<T>(step: &AdminStep<T>, reply: String) -> Result<T, AskError> {
    step.decode(Ok(reply.into())).map_err(|error| AskError::Refused(error.to_string()))
}

fn not_flaredb(at: SocketAddr) -> AskError {
    AskError::Refused(format!("{at} is not a FlareDB node"))
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A node's identity, as reported by `FLARE.ADMIN ME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Me {
    /// The node ID.
    pub node: NodeId,
    /// The cluster ID, in hexadecimal.
    pub cluster: String,
    /// The core count.
    pub cores: u64,
    /// The initial number of groups.
    pub groups: u64,
    /// Zero if it reports none.
    pub command_version: u8,
    /// The node's configured peer address.
    pub peer: Option<SocketAddr>,
}

/// Connections to all nodes of a cluster, discovered from one of them.
#[derive(Debug)]
pub(crate) struct Cluster {
    remotes: BTreeMap<NodeId, Remote>,
    records: BTreeMap<NodeId, NodeRecord>,
    dialer: Dialer,
    /// The node that the cluster was discovered from. Its address is known to be current.
    first: Remote,
    /// How long each node has been given to publish a new address.
    waited: BTreeMap<NodeId, Duration>,
}

impl Cluster {
    /// Discovers the cluster from the node at client address `at`.
    ///
    /// # Errors
    /// Fails if that node is unreachable or rejects the request.
    pub(crate) fn find(at: SocketAddr, dialer: Dialer) -> Result<Self, AskError> {
        let dialer =
            dialer.for_cluster_at(at).map_err(|error| AskError::Unreachable { addr: at, error })?;
        let mut first = Remote::new(at, dialer.clone());
        let records = decode(&AdminStep::nodes(), first.ask(&["NODES"])?);
        let (remotes, waited) = Default::default();
        let mut cluster = Self { remotes, records: BTreeMap::new(), dialer, first, waited };
        for record in records.map_err(|_| not_flaredb(at))? {
            cluster.merge_record(record);
        }
        // Others may know of more.
        cluster.refresh();
        Ok(cluster)
    }

    /// Returns a copy that connects to the nodes by itself, on first use.
    pub(crate) fn with_own_connections(&self) -> Self {
        let remotes =
            self.remotes.iter().map(|(id, it)| (*id, Remote::new(it.addr, self.dialer())));
        Self {
            remotes: remotes.collect(),
            records: self.records.clone(),
            dialer: self.dialer(),
            first: Remote::new(self.first.addr, self.dialer()),
            waited: self.waited.clone(),
        }
    }

    /// Returns a dialer that refuses the nodes of other clusters.
    pub(crate) fn dialer(&self) -> Dialer {
        self.dialer.clone()
    }

    /// Merges the node records of all known nodes. Failures are printed to standard error.
    pub(crate) fn refresh(&mut self) {
        for node in self.remotes.keys().copied().collect::<Vec<_>>() {
            match self.ask(node, &["NODES"]).and_then(|text| decode(&AdminStep::nodes(), text)) {
                Ok(records) => records.into_iter().for_each(|record| self.merge_record(record)),
                // Later output says only that the node is unreachable.
                Err(error) => eprintln!("flaredb: {error}"),
            }
        }
    }

    fn merge_record(&mut self, record: NodeRecord) {
        let id = record.spec.id;
        if self.records.get(&id).is_some_and(|known| known.version >= record.version) {
            return;
        }
        match record.spec.client_addr.filter(|_| !record.removed) {
            Some(addr) => {
                if self.remotes.get(&id).is_none_or(|remote| remote.addr != addr) {
                    self.remotes.insert(id, Remote::new(addr, self.dialer.clone()));
                }
            }
            None => drop(self.remotes.remove(&id)),
        }
        self.records.insert(id, record);
    }

    /// Returns all node records, including those of removed nodes.
    #[must_use]
    pub(crate) fn records(&self) -> &BTreeMap<NodeId, NodeRecord> {
        &self.records
    }

    /// Returns the nodes that have a client address and have not been removed.
    #[must_use]
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.remotes.keys().copied().collect()
    }

    /// Calls [`Remote::ask`] on `node`.
    ///
    /// # Errors
    /// Fails if the node is unknown or the request fails.
    pub(crate) fn ask(&mut self, node: NodeId, words: &[&str]) -> Result<String, AskError> {
        self.locate(node)?.ask(words)
    }

    /// Calls [`Remote::command`] on `node`.
    ///
    /// # Errors
    /// Fails if the node is unknown or the request fails.
    pub(crate) fn command(&mut self, node: NodeId, words: &[&[u8]]) -> Result<Reply, AskError> {
        self.locate(node)?.command(words)
    }

    fn remote(&mut self, node: NodeId) -> Result<&mut Remote, AskError> {
        let unknown = || AskError::Refused(format!("node {node} is not a member of the cluster"));
        self.remotes.get_mut(&node).ok_or_else(unknown)
    }

    /// Returns the identity of the node at a client address. It need not be a member.
    ///
    /// # Errors
    /// Fails if the request fails or the server is not a FlareDB node.
    pub(crate) fn who(&self, at: SocketAddr) -> Result<Me, AskError> {
        let text = Remote::new(at, self.dialer.clone()).ask(&["ME"])?;
        parse_me(&text).ok_or_else(|| not_flaredb(at))
    }

    /// Returns the core count of a member.
    pub(crate) fn shards_of(&mut self, node: NodeId) -> Result<usize, AskError> {
        let me = parse_me(&self.ask(node, &["ME"])?);
        let malformed = || AskError::Refused(format!("node {node} does not report its core count"));
        me.map(|me| me.cores as usize).ok_or_else(malformed)
    }

    /// Returns the `replicas` setting of a member, if it reports one.
    pub(super) fn configured_replicas(&mut self, node: NodeId) -> Option<usize> {
        words(&self.ask(node, &["ME"]).ok()?).get("replicas")?.parse().ok()
    }

    /// Sends a node record to all nodes and returns how many stored it. The rest receive it when
    /// they reconnect to one of those.
    ///
    /// # Errors
    /// Returns the first error if no node stored the record.
    pub(crate) fn declare(&mut self, record: &NodeRecord) -> Result<usize, AskError> {
        let NodeRecord { spec, version, removed } = record;
        let [id, version] = [spec.id.to_string(), version.to_string()];
        let peer = spec.peer_addr.to_string();
        let client = spec.client_addr.map_or_else(|| "-".to_owned(), |addr| addr.to_string());
        let mut words = vec!["NODE", &id, &version, &peer, &client];
        words.extend(removed.then_some("REMOVED"));
        self.merge_record(record.clone());
        let (mut taken, mut failed) = (0, None);
        for node in self.nodes().into_iter().filter(|node| !removed || *node != spec.id) {
            match self.ask(node, &words) {
                Ok(_) => taken += 1,
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        match failed {
            Some(error) if taken == 0 => Err(error),
            _ => Ok(taken),
        }
    }

    /// Polls every node and returns the state of all groups. Unreachable nodes are skipped.
    pub(crate) fn look(&mut self) -> BTreeMap<GroupId, Seen> {
        let mut answers = Vec::new();
        for node in self.nodes() {
            // The reply joins those of all shards, so it decodes as the report of one.
            let reply = self.ask(node, &["GROUPS"]);
            if let Ok(shards) = reply.and_then(|text| decode(&AdminStep::groups(), text)) {
                answers.push((node, shards));
            }
        }
        Seen::collect(answers)
    }
}

/// Words of the form `name=value`.
fn words(line: &str) -> BTreeMap<&str, &str> {
    line.split_whitespace().filter_map(|word| word.split_once('=')).collect()
}

fn parse_me(text: &str) -> Option<Me> {
    let words = words(text.lines().next()?);
    Some(Me {
        node: NodeId(words.get("node")?.parse().ok()?),
        cluster: (*words.get("cluster")?).to_owned(),
        cores: words.get("cores")?.parse().ok()?,
        groups: words.get("groups")?.parse().ok().filter(|groups| *groups > 0)?,
        command_version: words.get("commands").and_then(|it| it.parse().ok()).unwrap_or(0),
        peer: words.get("peer").and_then(|addr| addr.parse().ok()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_identity_is_parsed() {
        let me = parse_me("node=2 cluster=0a cores=4 groups=6 peer=[::1]:8 commands=16\n").unwrap();
        let (cluster, peer) = ("0a".into(), "[::1]:8".parse().ok());
        assert_eq!(
            me,
            Me { node: NodeId(2), cluster, cores: 4, groups: 6, command_version: 16, peer }
        );
    }
}
