//! The logic of one key.

use std::time::Duration;

use ranges::{Rows, Service};
use serde::{Deserialize, Serialize};

/// The name of the only row under each key, and that of its timer.
const VALUE: &str = "value";

pub(crate) struct Store;

/// Each replies with the new value.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Command {
    Put(String),
    Append(String),
    /// Is rejected unless the key has the value `old`.
    Swap {
        old: Option<String>,
        new: String,
    },
    Delete,
    /// Deletes the key after this many milliseconds. Since version 1.
    Expire(u32),
}

impl Service for Store {
    type Command = Command;
    type Query = ();
    type Reply = Option<String>;
    type Error = String;

    const VERSION: u8 = 1;

    fn apply(
        &self,
        _: &[u8],
        command: Command,
        rows: &mut Rows<'_>,
    ) -> Result<Self::Reply, String> {
        let value = match (command, rows.load::<String>(VALUE)) {
            (Command::Put(value), _) => value,
            (Command::Append(suffix), current) => current.unwrap_or_default() + &suffix,
            (Command::Swap { old, new }, current) if old == current => new,
            (Command::Swap { .. }, _) => return Err("the key has another value".to_owned()),
            (Command::Delete, _) => {
                rows.delete(VALUE);
                rows.cancel(VALUE);
                return Ok(None);
            }
            (Command::Expire(ms), current) => {
                let at = rows.now() + Duration::from_millis(ms.into());
                rows.schedule(VALUE, at, &Command::Delete);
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
        matches!(command, Command::Expire(_)).into()
    }

    fn is_quick((): &()) -> bool {
        true
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Delete)
    }
}
