//! Starts a node, and routes the requests of its clients to the ranges.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use engine::{Client, Engine, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec, Session};

use super::range::{Command, Link, Reply};
use super::store::{SESSION_PREFIX, Store};

const TIMEOUT: Duration = Duration::from_secs(600);
/// The nodes that the cluster starts with. Any other node joins it.
const FOUNDERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

pub(crate) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Returns the settings of node `id`. `peers` has the address of each node, from node 1 on.
pub(crate) fn config(id: &str, dir: &str, peers: &[String]) -> Result<EngineConfig> {
    let id = NodeId(id.parse()?);
    let nodes = (1..).zip(peers).map(|(id, addr)| node_spec(id, addr)).collect::<Result<_>>()?;
    Ok(EngineConfig {
        groups: vec![GroupSpec { id: GroupId(1), replicas: FOUNDERS.to_vec() }],
        join: !FOUNDERS.contains(&id),
        // These settings suit small nodes that share a machine.
        shards: 1,
        pin: false,
        segment_bytes: 4 << 20,
        snapshot_log_bytes: 8 << 20,
        ..EngineConfig::new(id, nodes, dir)
    })
}

fn node_spec(id: u64, peer_addr: &str) -> Result<NodeSpec> {
    Ok(NodeSpec { id: NodeId(id), peer_addr: peer_addr.parse()?, client_addr: None })
}

/// Runs a node, with one thread per client.
pub(crate) fn run(config: EngineConfig, client_addr: &str) -> Result {
    let engine =
        Engine::builder(config).disk_state_machine(Store::open).auto_repair(true).start()?;
    for stream in TcpListener::bind(client_addr)?.incoming().flatten() {
        let client = engine.client();
        let session = client.session(SESSION_PREFIX, TIMEOUT);
        let mut connection = Connection { client, session, ranges: BTreeMap::new() };
        thread::spawn(move || connection.serve(&stream));
    }
    Ok(())
}

struct Connection {
    client: Client,
    /// Repeats each write until it has a reply.
    session: Session,
    /// The group of each known range, by its first key.
    ranges: BTreeMap<String, GroupId>,
}

impl Connection {
    fn serve(&mut self, mut stream: &TcpStream) -> Result {
        stream.set_nodelay(true)?;
        for line in BufReader::new(stream).lines() {
            let reply = match self.execute(&line?) {
                Ok(Reply::Done) => "ok\n".to_owned(),
                Ok(Reply::Value(Some(value))) => format!("value {value}\n"),
                Ok(Reply::Value(None)) => "none\n".to_owned(),
                Ok(Reply::Invalid(cause)) => format!("error {cause}\n"),
                Ok(Reply::Moved(_) | Reply::Retry) => "error the range is being split\n".to_owned(),
                Err(error) => format!("error {error}\n"),
            };
            stream.write_all(reply.as_bytes())?;
        }
        Ok(())
    }

    fn execute(&mut self, line: &str) -> Result<Reply> {
        match Vec::from_iter(line.split_whitespace())[..] {
            ["get", key] => self.request(key, None),
            ["put", key, value] => self.request(key, Some(Command::Put(value.to_owned()))),
            ["add", key, delta] => self.request(key, Some(Command::Add(delta.parse()?))),
            ["split", key] => self.split(key),
            ["replace", old, new, peer_addr] => {
                let (old, new) = (NodeId(old.parse()?), node_spec(new.parse()?, peer_addr)?);
                self.client.cluster_admin(TIMEOUT).replace_node(old, &new)?;
                Ok(Reply::Done)
            }
            ["check"] => self.check(),
            _ => Err("expected get, put, add, split, replace or check, with its arguments".into()),
        }
    }

    fn split(&mut self, key: &str) -> Result<Reply> {
        // A counter gives each split its own group. Clients cannot name the empty key.
        let Reply::Value(Some(splits)) = self.request("", Some(Command::Add(1)))? else {
            return Err("failed to choose a group number".into());
        };
        let (splits, nodes) = (splits.parse::<usize>()?, self.client.view().nodes());
        let voters = Vec::from_iter(nodes.iter().cycle().skip(splits).take(3).map(|node| node.id));
        let group = self.client.cluster_admin(TIMEOUT).create_group(1 + splits as u64, &voters)?;
        self.request(key, Some(Command::Split(group.0)))
    }

    /// Compares the replicas of every range.
    fn check(&self) -> Result<Reply> {
        let admin = self.client.cluster_admin(TIMEOUT);
        for group in admin.observe()?.into_keys() {
            let result = admin.compare_replicas(group)?;
            if result.has_diverged() || !result.unchecked.is_empty() {
                return Err(format!("group {group}: {result:?}").into());
            }
        }
        Ok(Reply::Done)
    }

    /// Writes to a key, or reads it.
    fn request(&mut self, key: &str, command: Option<Command>) -> Result<Reply> {
        let started = Instant::now();
        loop {
            let range = self.ranges.range(..=key.to_owned()).next_back();
            let group = range.map_or(GroupId(1), |(_, group)| *group);
            let reply = match &command {
                Some(command) => {
                    self.session.write(group, &postcard::to_stdvec(&(command, key))?)?
                }
                None => self.client.read_on_follower(group, key).wait()?,
            };
            match postcard::from_bytes(&reply)? {
                Reply::Moved(Link(first, group)) => drop(self.ranges.insert(first, GroupId(group))),
                Reply::Retry if started.elapsed() < TIMEOUT => {
                    thread::sleep(Duration::from_millis(50))
                }
                reply => return Ok(reply),
            }
        }
    }
}
