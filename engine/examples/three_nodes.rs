//! A counter replicated on three nodes, with a client that follows redirects to the leader, and a
//! consistent snapshot of all groups.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use engine::{
    ApplyBatch, Client, Cut, CutReader, Engine, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec,
    Outcome, RequestError, StateMachine,
};

/// Sums the bytes of all commands.
#[derive(Default)]
struct Counter(u64);

impl StateMachine for Counter {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, reply)) = batch.next_entry() {
            self.0 += command.iter().map(|byte| u64::from(*byte)).sum::<u64>();
            reply.extend_from_slice(&self.0.to_be_bytes());
        }
    }
    fn read(&mut self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0.to_be_bytes());
    }
    fn digest(&self) -> u64 {
        self.0
    }
}

/// Adds a number on the group's leader. Retries only after errors that guarantee that the write was
/// not applied.
fn add(clients: &[Client], group: GroupId, number: u8) -> Outcome {
    let mut node = NodeId(1);
    loop {
        match clients[node.0 as usize - 1].write(group, vec![number]).wait() {
            Err(RequestError::NotLeader { leader }) => node = leader,
            // An election takes about a second.
            Err(RequestError::NoLeader) => {}
            outcome => return outcome,
        }
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let ids = [1, 2, 3].map(NodeId);
    // In production, each node runs on its own machine with the same node and group lists.
    let peer_addr = |id: NodeId| SocketAddr::from((Ipv4Addr::LOCALHOST, 17_600 + id.0 as u16));
    let nodes = ids.map(|id| NodeSpec { id, peer_addr: peer_addr(id), client_addr: None });
    let groups = [1, 2, 3].map(|id| GroupSpec { id: GroupId(id), replicas: ids.to_vec() });
    let mut engines = Vec::new();
    for id in ids {
        let data = dir.path().join(id.to_string());
        let config = EngineConfig {
            groups: groups.to_vec(),
            pin: false,
            ..EngineConfig::new(id, nodes.to_vec(), data)
        };
        let builder = Engine::builder(config).state_machine(|_group| Box::<Counter>::default());
        engines.push(builder.start()?);
    }
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    for group in groups {
        add(&clients, group.id, 40)?;
        let reply = add(&clients, group.id, 2)?;
        assert_eq!(reply.as_ref(), 42u64.to_be_bytes());
        println!("group {}: 42, durable on at least two nodes", group.id);
    }
    let mut client = clients[0].clone();
    let cut = Cut::take(&mut client, Duration::from_secs(10))?;
    add(&clients, GroupId(1), 1)?;
    let mut reader = CutReader::new(&cut, &mut client);
    for at in cut.groups() {
        assert_eq!(reader.read(at, Counter::default)?.0, 42);
        println!("group {}: 42 at entry {}, without the later write", at.group, at.last);
    }
    engines.into_iter().for_each(Engine::shutdown);
    Ok(())
}
