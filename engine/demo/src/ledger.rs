//! The state machine, in which a lost write cannot go unnoticed.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use engine::{ApplyBatch, StateMachine};

/// The number of writes of each client, and its latest value.
///
/// A client numbers its writes, and only the next number is accepted. So a retry has no effect, and
/// after a lost write the count stays behind for good. A query is a client's ID, and its reply is
/// that count.
#[derive(Default)]
pub(crate) struct Ledger(BTreeMap<u64, (u64, Vec<u8>)>);

/// Encodes a client's write. The first one has the number 1.
pub(crate) fn command(client: u64, number: u64, value: &[u8]) -> Vec<u8> {
    [&client.to_be_bytes(), &number.to_be_bytes(), value].concat()
}

fn split_u64(bytes: &[u8]) -> Option<(u64, &[u8])> {
    bytes.split_first_chunk().map(|(number, rest)| (u64::from_be_bytes(*number), rest))
}

impl Ledger {
    fn write(&mut self, command: &[u8]) {
        let Some((client, rest)) = split_u64(command) else { return };
        let Some((number, value)) = split_u64(rest) else { return };
        let (count, latest) = self.0.entry(client).or_default();
        if number == *count + 1 {
            *count = number;
            value.clone_into(latest);
        }
    }
}

impl StateMachine for Ledger {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_id, command, _reply)) = batch.next_entry() {
            self.write(command);
        }
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        let found = split_u64(query).and_then(|(client, _)| self.0.get(&client));
        reply.extend(found.map_or(0, |(count, _)| *count).to_be_bytes());
    }

    fn digest(&self) -> u64 {
        // This hasher may differ between Rust versions, but all nodes run the same binary.
        let mut hasher = DefaultHasher::new();
        self.0.hash(&mut hasher);
        hasher.finish()
    }
}

#[test]
fn a_retry_counts_once_and_a_lost_write_stops_the_count() {
    let (mut ledger, mut count) = (Ledger::default(), Vec::new());
    for number in [1, 2, 2, 3, 5, 6] {
        ledger.write(&command(7, number, b"value"));
    }
    ledger.read(&7u64.to_be_bytes(), &mut count);
    assert_eq!(count, 3u64.to_be_bytes());
}
