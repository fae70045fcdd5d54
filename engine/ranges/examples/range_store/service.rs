//! The logic of one key.

use std::time::Duration;

use bytes::Bytes;
use ranges::{Rows, Service};
use serde::{Deserialize, Serialize};

/// The name of the only row under each key.
const VALUE: &str = "value";
/// The name of its timer. None exists until all nodes have version 2, so cancelling it does not
/// change what a command does beside older replicas.
const EXPIRY: &str = "ttl";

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
    /// The expiry of version 1, which outlasts a new value. Logs may still have it.
    ExpireV1(u32),
    /// Deletes an existing key after this many milliseconds, unless it gets a new value first.
    /// Since version 2.
    Expire(u32),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Get;

impl Service for Store {
    type Command = Command;
    type Query = Get;
    type Reply = Option<Bytes>;
    type Error = String;

    const VERSION: u8 = 2;

    fn apply(
        &self,
        key: &[u8],
        command: Command,
        rows: &mut Rows<'_>,
    ) -> Result<Self::Reply, String> {
        match command {
            Command::Put(value) => {
                rows.put(VALUE, value);
                rows.cancel(EXPIRY);
            }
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
                rows.cancel(EXPIRY);
            }
            Command::Delete => {
                rows.delete(VALUE);
                rows.cancel_all();
            }
            Command::ExpireV1(ms) => delete_after(rows, "expiry", ms),
            Command::Expire(ms) => {
                rows.cancel_all();
                if rows.contains(VALUE) {
                    delete_after(rows, EXPIRY, ms);
                }
            }
        }
        Ok(None)
    }

    fn read(&self, _: &[u8], _: Get, rows: &Rows<'_>) -> Result<Self::Reply, String> {
        Ok(rows.get(VALUE).map(Bytes::from))
    }

    fn command_version(command: &Command) -> u8 {
        match command {
            Command::Expire(_) => 2,
            Command::ExpireV1(_) => 1,
            _ => 0,
        }
    }

    fn is_quick(_: &Get) -> bool {
        true
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Delete)
    }
}

fn delete_after(rows: &mut Rows<'_>, timer: &str, ms: u32) {
    rows.schedule(timer, rows.now() + Duration::from_millis(ms.into()), &Command::Delete);
}
