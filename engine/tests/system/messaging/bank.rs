//! A bank with one account per group. It does not deduplicate, so its journal shows every command
//! or message that the engine repeats.

use std::collections::BTreeMap;

use engine::{ApplyBatch, GroupId, Mailbox, NodeId, Op, RestoreError, StateMachine};

use super::{decode, encode, pattern};

const MAIL: u8 = 0;
const TRANSFER: u8 = 1;
/// Replies with the length of the journal, as a transfer does.
pub(crate) const POSITION: u8 = 2;
/// Replies with a [`Statement`].
pub(crate) const STATEMENT: u8 = 3;
/// Replies with the rest of the request.
pub(crate) const ECHO: u8 = 4;
/// Like [`ECHO`], but `restamp` replaces the rest with its node and time.
pub(crate) const STAMP: u8 = 5;
/// Replies with a pattern of the requested length.
const FILL: u8 = 6;

const OPENING_BALANCE: u64 = 1 << 40;
/// The first word of a journal record. The other group and the transfer ID follow.
const DEBIT: u64 = 0;
const CREDIT: u64 = 1;
const RECORD_BYTES: usize = 24;

/// A command that moves money to the group `to`, in a message of at least 8 bytes.
pub(crate) fn transfer(id: u64, to: u64, message_bytes: usize) -> Vec<u8> {
    [vec![TRANSFER], encode([id, to, message_bytes as u64])].concat()
}

/// A command or query with a reply of this size.
pub(crate) fn fill(reply_bytes: usize) -> Vec<u8> {
    [vec![FILL], encode([reply_bytes as u64])].concat()
}

fn amount(id: u64, message: &[u8]) -> u64 {
    id % 97 + message.len() as u64
}

pub(crate) struct Account {
    node: NodeId,
    balance: u64,
    journal: Vec<u8>,
    mailbox: Mailbox,
    snapshot: Vec<u8>,
}

impl Account {
    pub(crate) fn new(node: NodeId, group: GroupId) -> Self {
        let mailbox = Mailbox::new(group, &[MAIL]);
        Self { node, balance: OPENING_BALANCE, journal: Vec::new(), mailbox, snapshot: Vec::new() }
    }
}

impl StateMachine for Account {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, reply)) = batch.next_entry() {
            if let Some(messages) = self.mailbox.receive(command, reply) {
                for (from, message) in messages {
                    let [id] = decode(&message);
                    assert!(message[8..] == pattern(message.len() - 8), "message {id} is corrupt");
                    self.balance += amount(id, &message);
                    self.journal.extend(encode([CREDIT, from.0, id]));
                }
            } else if command[0] == TRANSFER {
                let [id, to, bytes] = decode(&command[1..]);
                let message = [encode([id]), pattern(bytes as usize - 8)].concat();
                self.mailbox.send(GroupId(to), &message).unwrap();
                self.balance -= amount(id, &message);
                self.journal.extend(encode([DEBIT, to, id]));
                self.read(&[POSITION], reply);
            } else {
                self.read(command, reply);
            }
        }
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        match query[0] {
            POSITION => reply.extend(encode([(self.journal.len() / RECORD_BYTES) as u64])),
            STATEMENT => {
                reply.extend(encode([self.balance, self.mailbox.pending_bytes() as u64]));
                reply.extend(encode([self.digest()]));
                reply.extend(&self.journal);
            }
            ECHO | STAMP => reply.extend(&query[1..]),
            FILL => reply.extend(pattern(decode::<1>(&query[1..])[0] as usize)),
            other => panic!("unknown request {other}"),
        }
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        Some(&self.mailbox)
    }

    fn restamp(&self, op: Op, unix_ms: u64) -> Op {
        let stamped = || [vec![STAMP], encode([self.node.0, unix_ms])].concat().into();
        match op {
            Op::Write(command) if command[0] == STAMP => Op::Write(stamped()),
            Op::Read(query) if query[0] == STAMP => Op::Read(stamped()),
            Op::Write(command) if command[0] == MAIL => panic!("restamp got a mailbox packet"),
            op => op,
        }
    }

    fn digest(&self) -> u64 {
        self.balance ^ u64::from(crc32c::crc32c(&self.journal)) ^ (self.mailbox.digest() << 32)
    }

    fn begin_snapshot(&mut self) -> bool {
        self.snapshot = encode([self.balance]);
        self.mailbox.encode(&mut self.snapshot);
        self.snapshot.extend(&self.journal);
        true
    }

    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.append(&mut self.snapshot);
        false
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        [self.balance] = decode(chunk);
        self.journal = self.mailbox.restore(&chunk[8..])?.to_vec();
        Ok(())
    }
}

/// The state of one account.
pub(crate) struct Statement {
    balance: u64,
    pub(crate) outbox_bytes: u64,
    pub(crate) digest: u64,
    journal: Vec<[u64; 3]>,
}

impl Statement {
    pub(crate) fn parse(reply: &[u8]) -> Self {
        let mut records = reply.chunks(RECORD_BYTES).map(decode);
        let [balance, outbox_bytes, digest] = records.next().unwrap();
        Self { balance, outbox_bytes, digest, journal: records.collect() }
    }

    /// The number of debits and credits.
    pub(crate) fn len(&self) -> usize {
        self.journal.len()
    }

    /// The IDs of all outgoing transfers, in order.
    pub(crate) fn debits(&self) -> Vec<u64> {
        self.ids(&[DEBIT])
    }

    /// The IDs of all incoming transfers.
    pub(crate) fn credits(&self) -> Vec<u64> {
        self.ids(&[CREDIT])
    }

    /// The journal position of each outgoing transfer, by ID.
    pub(crate) fn debit_positions(&self) -> BTreeMap<u64, u64> {
        let debits = (1..).zip(&self.journal).filter(|(_, record)| record[0] == DEBIT);
        debits.map(|(position, record)| (record[2], position)).collect()
    }

    fn ids(&self, prefix: &[u64]) -> Vec<u64> {
        self.journal.iter().filter(|record| record.starts_with(prefix)).map(|r| r[2]).collect()
    }
}

/// Checks that the accounts of groups 1, 2 and so on have credited each debit once and in order.
pub(crate) fn audit(accounts: &[Statement]) {
    for (from, sender) in (1..).zip(accounts) {
        assert_eq!(sender.outbox_bytes, 0, "outbox of group {from}");
        for (to, receiver) in (1..).zip(accounts) {
            let (sent, received) = (sender.ids(&[DEBIT, to]), receiver.ids(&[CREDIT, from]));
            let same = sent.iter().zip(&received).take_while(|(a, b)| a == b).count();
            assert_eq!(sent.get(same), received.get(same), "message {same} from {from} to {to}");
        }
    }
    let total: u64 = accounts.iter().map(|account| account.balance).sum();
    assert_eq!(total, OPENING_BALANCE * accounts.len() as u64);
}
