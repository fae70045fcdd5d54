//! A durable, linearizable counter on a single node with four groups.

use engine::{ApplyBatch, Engine, EngineConfig, GroupId, StateMachine};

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

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let engine = Engine::builder(EngineConfig::single(dir.path(), 4))
        .state_machine(|_group| Box::<Counter>::default())
        .start()?;
    let client = engine.client();
    client.write(GroupId(1), vec![40u8]).wait()?;
    client.write(GroupId(1), vec![2u8]).wait()?;
    let reply = client.read(GroupId(1), vec![]).wait()?;
    assert_eq!(reply.as_ref(), 42u64.to_be_bytes());
    println!("counter: {}", u64::from_be_bytes(reply.as_ref().try_into()?));
    engine.shutdown();
    Ok(())
}
