//! Mail and timer commands of state machines whose methods panic once.

use std::sync::atomic::{AtomicI32, Ordering::SeqCst};

use bytes::Bytes;
use engine::{
    ApplyBatch, DiskStateMachine, Index, MachineResult, Mailbox, SnapshotChunks, StateMachine,
};

use super::*;

/// The entries of a timer or deadline.
const OWN_COMMAND: Bytes = Bytes::from_static(b"count");

/// Counts messages and its own commands. A write names a method and a number: it gives that method
/// work, and makes its call with that number panic.
struct Machine {
    mailbox: Mailbox,
    method: Vec<u8>,
    calls_left: AtomicI32,
    count: u8,
    applied: Index,
}

impl Machine {
    fn new(group: GroupId) -> Self {
        let (mailbox, calls_left) = (Mailbox::new(group, b"M"), AtomicI32::new(0));
        Self { mailbox, method: Vec::new(), calls_left, count: 0, applied: Index(0) }
    }

    /// Returns whether the last write has named `method`.
    fn call(&self, method: &str) -> bool {
        let is_named = self.method == method.as_bytes();
        assert!(!is_named || self.calls_left.fetch_sub(1, SeqCst) != 1, "a planted fault");
        is_named
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((id, command, reply)) = batch.next_entry() {
            self.applied = id.index;
            if let Some(messages) = self.mailbox.receive(command, reply) {
                self.count += messages.count() as u8;
            } else if *command == OWN_COMMAND {
                self.count += u8::from(!std::mem::take(&mut self.method).is_empty());
            } else {
                self.method = command[1..].to_vec();
                self.calls_left.store(command[0].into(), SeqCst);
                if self.method == b"mailbox" {
                    self.mailbox.send(NEIGHBOUR, b"").unwrap();
                }
            }
        }
    }

    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.push(self.count);
    }

    fn digest(&self) -> u64 {
        0
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        self.call("mailbox");
        Some(&self.mailbox)
    }

    fn timer_command(&self) -> Option<Bytes> {
        self.call("timer_command").then_some(OWN_COMMAND)
    }

    fn next_deadline(&self) -> Option<u64> {
        self.call("next_deadline").then_some(0)
    }

    fn deadline_command(&self, _: u64) -> Option<Bytes> {
        Some(OWN_COMMAND)
    }
}

struct OnDisk(Machine);

impl DiskStateMachine for OnDisk {
    fn applied_index(&self) -> Index {
        self.0.applied
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        self.0.apply(batch);
        Ok(())
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        self.0.read(query, reply);
        Ok(())
    }

    fn sync(&mut self) -> MachineResult {
        Ok(())
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        Err("no snapshots".into())
    }

    fn restore(&mut self, _: &[u8]) -> MachineResult {
        Err("no snapshots".into())
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        self.0.mailbox()
    }
}

fn start(configure: fn(EngineBuilder) -> EngineBuilder) -> Cluster {
    Cluster::with_size(1, 4, move |config| {
        let tick = Duration::from_millis(2);
        configure(Engine::builder(EngineConfig { tick, election_timeout_ticks: 40, ..config }))
    })
}

/// Makes each of the first `calls` of a method panic in turn, and expects its work to be done.
fn check(cluster: &Cluster, method: &str, calls: u8, counter: GroupId) {
    let client = cluster.client(1);
    let count = || wait_for("a read", || client.read(counter, "").wait())[0];
    for call in 1..=calls {
        let before = count();
        client.write(GROUP, [&[call], method.as_bytes()].concat()).wait().unwrap();
        wait_for(&format!("the work after call {call} of {method}"), || count() == before + 1);
    }
}

#[test]
fn mail_timers_and_deadlines_survive_a_panic_of_their_method() {
    let cluster = start(|it| it.state_machine(|group| Box::new(Machine::new(group))));
    check(&cluster, "mailbox", 4, NEIGHBOUR);
    check(&cluster, "timer_command", 2, GROUP);
    check(&cluster, "next_deadline", 2, GROUP);
}

#[test]
fn mail_survives_a_panic_of_the_mailbox_of_an_on_disk_state_machine() {
    let cluster = start(|it| it.disk_state_machine(|id, _: &Path| Ok(OnDisk(Machine::new(id)))));
    check(&cluster, "mailbox", 2, NEIGHBOUR);
}
