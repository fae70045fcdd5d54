//! The logic of one key.

use std::time::Duration;

use ranges::{Rows, Service};
use serde::{Deserialize, Serialize};

/// The name of the only row under each key.
const VALUE: &str = "value";
/// The name of its timer. None exists until all nodes have version 2, so cancelling it does not
/// change what a command does beside older replicas.
const EXPIRY: &str = "expiry";
/// The timer of [`Command::ExpireV1`], which a new value must leave alone for that reason.
const EXPIRY_V1: &str = "value";

pub(crate) struct Store;

/// Each replies with the new value.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Command {
    /// Ends the key's expiry.
    Put(String),
    /// Keeps it.
    Append(String),
    /// Is rejected unless the key has the value `old`. Ends its expiry.
    Swap {
        old: Option<String>,
        new: String,
    },
    Delete,
    /// The expiry of version 1, which outlasts a new value. Logs may still have it.
    ExpireV1(u32),
    /// Deletes the key after this many milliseconds, if it exists. Since version 2.
    Expire(u32),
}

impl Service for Store {
    type Command = Command;
    type Query = ();
    type Reply = Option<String>;
    type Error = String;

    const VERSION: u8 = 2;

    fn apply(
        &self,
        _: &[u8],
        command: Command,
        rows: &mut Rows<'_>,
    ) -> Result<Self::Reply, String> {
        if matches!(command, Command::Put(_) | Command::Swap { .. } | Command::Delete) {
            // An error undoes this too.
            rows.cancel(EXPIRY);
        }
        let value = match (command, rows.load::<String>(VALUE)) {
            (Command::Put(value), _) => value,
            (Command::Append(suffix), current) => current.unwrap_or_default() + &suffix,
            (Command::Swap { old, new }, current) if old == current => new,
            (Command::Swap { .. }, _) => return Err("the key has another value".to_owned()),
            (Command::Delete, _) => {
                rows.delete(VALUE);
                rows.cancel(EXPIRY_V1);
                return Ok(None);
            }
            (Command::ExpireV1(ms), current) => {
                delete_after(rows, EXPIRY_V1, ms);
                return Ok(current);
            }
            (Command::Expire(ms), current) => {
                rows.cancel(EXPIRY_V1);
                if current.is_some() {
                    delete_after(rows, EXPIRY, ms);
                }
                return Ok(current);
            }
        };
        rows.store(VALUE, &value);
        Ok(Some(value))
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<Self::Reply, String> {
        Ok(rows.load(VALUE))
    }

    fn command_version(command: &Command) -> u8 {
        match command {
            Command::Expire(_) => 2,
            Command::ExpireV1(_) => 1,
            _ => 0,
        }
    }

    fn is_quick((): &()) -> bool {
        true
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Delete)
    }
}

fn delete_after(rows: &mut Rows<'_>, timer: &str, ms: u32) {
    rows.schedule(timer, rows.now() + Duration::from_millis(ms.into()), &Command::Delete);
}
