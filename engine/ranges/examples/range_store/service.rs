//! The logic of one key.

use std::time::Duration;

use bytes::Bytes;
use ranges::{Rows, Service};
use serde::{Deserialize, Serialize};

/// The name of the only row under each key.
const VALUE: &str = "value";

pub(crate) struct Store;

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Put(Bytes),
    /// Replies with the new value.
    Append(Bytes),
    Swap {
        old: Bytes,
        new: Bytes,
    },
    Delete,
    /// Deletes the key after this many milliseconds. Since version 1.
    Expire(u32),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Get;

impl Service for Store {
    type Command = Command;
    type Query = Get;
    type Reply = Option<Bytes>;
    type Error = String;

    const VERSION: u8 = 1;

    fn apply(
        &self,
        key: &[u8],
        command: Command,
        rows: &mut Rows<'_>,
    ) -> Result<Self::Reply, String> {
        match command {
            Command::Put(value) => rows.put(VALUE, value),
            Command::Append(suffix) => {
                let mut value = rows.get(VALUE).unwrap_or_default();
                value.extend_from_slice(&suffix);
                rows.put(VALUE, value.clone());
                return Ok(Some(value.into()));
            }
            Command::Swap { old, new } => {
                if rows.get(VALUE).is_none_or(|value| value != old) {
                    // An error undoes the request on all its keys.
                    return Err(format!("{} does not have the expected value", key.escape_ascii()));
                }
                rows.put(VALUE, new);
            }
            Command::Delete => {
                rows.delete(VALUE);
                rows.cancel_all();
            }
            Command::Expire(ms) => {
                let at = rows.now() + Duration::from_millis(ms.into());
                rows.schedule("expiry", at, &Command::Delete);
            }
        }
        Ok(None)
    }

    fn read(&self, _: &[u8], _: Get, rows: &Rows<'_>) -> Result<Self::Reply, String> {
        Ok(rows.get(VALUE).map(Bytes::from))
    }

    fn command_version(command: &Command) -> u8 {
        matches!(command, Command::Expire(_)).into()
    }

    fn is_quick(_: &Get) -> bool {
        true
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Delete)
    }
}
