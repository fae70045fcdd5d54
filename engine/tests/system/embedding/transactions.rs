//! Transactions across on-disk state machines.

use std::fs;

use bytes::{Buf, Bytes};
use engine::{
    ApplyBatch, Decision, DiskStateMachine, Index, MachineResult, Mailbox, Part, Participant,
    SnapshotChunks, Transactions,
};

use super::*;

/// Each transaction increments the counters of all groups, and returns their old values.
struct Counter(u8, Mailbox);

impl Participant for Counter {
    fn mailbox(&mut self) -> &mut Mailbox {
        &mut self.1
    }

    fn prepare(&mut self, _: &[&[u8]], _: &[u8]) -> Result<Bytes, Bytes> {
        Ok(vec![self.0].into())
    }

    fn decide(&mut self, _: &[u8], votes: &[Option<&[u8]>]) -> Decision {
        let old = Bytes::from_iter(votes.iter().flatten().map(|vote| vote[0]));
        Decision::commit(old.iter().map(|old| vec![old + 1].into()).collect()).with_reply(old)
    }

    fn commit(&mut self, work: &[u8]) -> Bytes {
        self.0 = work[0];
        Bytes::new()
    }
}

/// Keeps its state in one file.
struct Machine {
    counter: Counter,
    transactions: Transactions,
    applied: Index,
    file: PathBuf,
}

impl Machine {
    fn open(group: GroupId, dir: &Path) -> MachineResult<Self> {
        let (counter, file) = (Counter(0, Mailbox::new(group, b"M")), dir.join("state"));
        let transactions = Transactions::new(group, b"");
        let mut machine = Self { counter, transactions, applied: Index(0), file };
        if machine.file.exists() {
            machine.restore(&fs::read(&machine.file)?)?;
        }
        Ok(machine)
    }

    fn state(&self) -> Vec<u8> {
        let mut state = [&self.applied.0.to_le_bytes()[..], &[self.counter.0]].concat();
        self.counter.1.encode(&mut state);
        self.transactions.encode(&mut state);
        state
    }
}

impl DiskStateMachine for Machine {
    fn applied_index(&self) -> Index {
        self.applied
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        let Self { counter, transactions, applied, .. } = self;
        let part = |group| Part::new(GroupId(group), vec!["count".into()], Bytes::new());
        while let Some((id, command, reply)) = batch.next_entry() {
            *applied = id.index;
            match counter.1.receive(command, reply) {
                Some(mail) => {
                    mail.for_each(|(from, it)| _ = transactions.receive(counter, from, &it))
                }
                None if command == "timer" => transactions.on_timer(counter),
                None => transactions.begin(counter, id, Bytes::new(), (1..=4).map(part).collect()),
            }
        }
        transactions.end_batch(batch);
        Ok(())
    }

    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        reply.push(self.counter.0);
        Ok(())
    }

    fn sync(&mut self) -> MachineResult {
        Ok(fs::write(&self.file, self.state())?)
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        Ok(Box::new(std::iter::once(Ok(self.state()))))
    }

    fn restore(&mut self, mut chunk: &[u8]) -> MachineResult {
        (self.applied, self.counter.0) = (Index(chunk.get_u64_le()), chunk.get_u8());
        Ok(self.transactions.restore(self.counter.1.restore(chunk)?).map(drop)?)
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        Some(&self.counter.1)
    }

    fn timer_command(&self) -> Option<Bytes> {
        self.transactions.needs_timer().then(|| "timer".into())
    }
}

#[test]
fn contending_transactions_are_serializable_across_a_restart() {
    let mut cluster =
        Cluster::new(|_, it| it.disk_state_machine(Machine::open).balance_leaders(false));
    let mut replies = Vec::new();
    for _ in 0..2 {
        let begin = |n: u64| cluster.client(1 + n % 3).write(GroupId(1 + n % 4), "increment");
        replies.extend(Vec::from_iter((0..12).map(begin)).into_iter().map(|it| it.wait().unwrap()));
        cluster.restart_all();
        cluster.wait_until_healthy();
    }
    replies.sort();
    assert_eq!(replies, Vec::from_iter((0..24).map(|old| vec![old; 4])));
}
