//! Moves a balance between two groups on different nodes, with forwarding and a mailbox.
//!
//! `cargo run -p engine --example move_state`

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use engine::{
    ApplyBatch, Engine, EngineConfig, GroupId, GroupSpec, Mailbox, NodeId, NodeSpec, RestoreError,
    StateMachine,
};

/// `[DEPOSIT, amount]` adds to the balance.
const DEPOSIT: u8 = 1;
/// `[MOVE, group]` sends the whole balance to another group.
const MOVE: u8 = 2;
/// The first byte of the mailbox's own commands.
const MAIL: u8 = 3;

struct Account {
    balance: u64,
    mailbox: Mailbox,
    snapshot: Vec<u8>,
}

impl Account {
    fn new(group: GroupId) -> Self {
        Self { balance: 0, mailbox: Mailbox::new(group, &[MAIL]), snapshot: Vec::new() }
    }
}

impl StateMachine for Account {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, reply)) = batch.next_entry() {
            if let Some(messages) = self.mailbox.receive(command, reply) {
                self.balance += messages.filter_map(|(_from, amount)| number(&amount)).sum::<u64>();
                continue;
            }
            match command[..] {
                [DEPOSIT, amount] => self.balance += u64::from(amount),
                // One entry both debits and queues the message, so no crash can separate them.
                [MOVE, to] => {
                    match self.mailbox.send(GroupId(to.into()), &self.balance.to_le_bytes()) {
                        Ok(()) => self.balance = 0,
                        Err(error) => reply.extend(error.to_string().bytes()),
                    }
                }
                _ => reply.extend(b"unknown command"),
            }
        }
    }

    fn read(&mut self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.balance.to_le_bytes());
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        Some(&self.mailbox)
    }

    fn digest(&self) -> u64 {
        self.balance ^ self.mailbox.digest().rotate_left(32)
    }

    fn begin_snapshot(&mut self) -> bool {
        self.snapshot.clear();
        self.mailbox.encode(&mut self.snapshot);
        self.snapshot.extend(self.balance.to_le_bytes());
        true
    }

    fn snapshot_chunk(&mut self, _bytes: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.append(&mut self.snapshot);
        false
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.balance =
            number(self.mailbox.restore(chunk)?).ok_or(RestoreError("malformed balance"))?;
        Ok(())
    }
}

fn number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_le_bytes)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let ids = [1, 2, 3].map(NodeId);
    let peer_addr = |id: NodeId| SocketAddr::from((Ipv4Addr::LOCALHOST, 17_610 + id.0 as u16));
    let nodes = ids.map(|id| NodeSpec { id, peer_addr: peer_addr(id), client_addr: None });
    // Group 1 is on node 1 and group 2 on node 2. Node 3 has no replica and only forwards.
    let groups = [1, 2].map(|id| GroupSpec { id: GroupId(id), replicas: vec![NodeId(id)] });
    let mut engines = Vec::new();
    for id in ids {
        let config = EngineConfig {
            groups: groups.to_vec(),
            shards: 2,
            pin: false,
            ..EngineConfig::new(id, nodes.to_vec(), dir.path().join(id.to_string()))
        };
        engines.push(
            Engine::builder(config).state_machine(|group| Box::new(Account::new(group))).start()?,
        );
    }

    let client = engines[2].client().forwarding();
    let balance = |group| client.read(GroupId(group), vec![]).wait().map(|reply| number(&reply));
    client.write(GroupId(1), vec![DEPOSIT, 42]).wait()?;
    client.write(GroupId(1), vec![MOVE, 2]).wait()?;
    // The message is durable now. It arrives asynchronously.
    while balance(2)? == Some(0) {
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!((balance(1)?, balance(2)?), (Some(0), Some(42)));
    println!("moved 42 from group 1 on node 1 to group 2 on node 2, through node 3");
    engines.into_iter().for_each(Engine::shutdown);
    Ok(())
}
