//! The service of the `lateness` workload: counters that commands, timers and messages raise.

use std::time::Duration;

use ranges::{Rows, Service};
use serde::{Deserialize, Serialize};

pub(super) struct Tallies;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Command {
    Add,
    /// Adds after this time.
    AddLater(Duration),
    /// Has each of these keys add.
    Send(Vec<String>),
    /// Stores 5,000 bytes.
    Pad,
}

impl Service for Tallies {
    type Command = Command;
    type Query = ();
    type Reply = u64;
    type Error = ();

    fn apply(&self, key: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<u64, ()> {
        let count = self.read(key, (), rows)?;
        match command {
            Command::Add => rows.store("", &(count + 1)),
            Command::AddLater(delay) => {
                let name = delay.as_nanos().to_string();
                rows.schedule(name, rows.now() + delay, &Command::Add);
            }
            Command::Send(keys) => keys.iter().for_each(|key| rows.send(key, &Command::Add)),
            Command::Pad => (0..10).for_each(|row| rows.put([row], vec![0; 500])),
        }
        Ok(count)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<u64, ()> {
        Ok(rows.load("").unwrap_or(0))
    }
}
