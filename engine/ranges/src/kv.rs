//! A key-value service with scans, compare-and-set, expiry and [watches](Client::watch).
//!
//! ```
//! use ranges::kv::{Command, Get, KeyValue, Mismatch};
//! use ranges::{Client, Error, KeyRange};
//!
//! async fn rename(client: &Client<KeyValue>) -> Result<(), Error<Mismatch>> {
//!     client.transact(async |tx| {
//!         let value = tx.read("fruit/old", Get).await?;
//!         tx.write("fruit/old", Command::Delete);
//!         tx.write("fruit/new", Command::CompareAndSet { expected: None, new: value });
//!         Ok(())
//!     }).await?;
//!     println!("{:?}", client.scan(KeyRange::prefix("fruit/"), Get, 100).await?.items);
//!     Ok(())
//! }
//! ```

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::client::{Client, Pending};
use crate::rows::Rows;
use crate::service::Service;

/// The name of a key's only row.
const VALUE: &str = "";
/// The name of the timer that deletes it.
const EXPIRY: &str = "";

/// The service. A query replies with the value, and a command with `None`. A key has one row, whose
/// name is empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyValue;

/// A change of one key. Each one that succeeds ends an earlier expiry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Sets the value.
    Put(Bytes),
    /// Deletes the key, if it exists.
    Delete,
    /// Sets or deletes the value, or fails with [`Mismatch`].
    CompareAndSet {
        /// The required value, or `None` if the key must not exist.
        expected: Option<Bytes>,
        /// The new value, or `None` to delete the key.
        new: Option<Bytes>,
    },
    /// Sets the value, and has a timer delete it. Needs version 1 of the service.
    PutExpiring {
        /// The new value.
        value: Bytes,
        /// The time until its deletion.
        ttl: Duration,
    },
}

/// The query for the value of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Get;

/// A compare-and-set has found another value than it expected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mismatch {
    /// The value that it has found.
    pub current: Option<Bytes>,
}

impl Service for KeyValue {
    type Command = Command;
    type Query = Get;
    type Reply = Option<Bytes>;
    type Error = Mismatch;

    const VERSION: u8 = 1;

    fn apply(
        &self,
        _: &[u8],
        command: Command,
        rows: &mut Rows<'_>,
    ) -> Result<Option<Bytes>, Mismatch> {
        // An error undoes this too.
        rows.cancel(EXPIRY);
        let new = match command {
            Command::Put(value) => Some(value),
            Command::PutExpiring { value, ttl } => {
                if let Some(at) = rows.now().checked_add(ttl) {
                    rows.schedule(EXPIRY, at, &Command::Delete);
                }
                Some(value)
            }
            Command::Delete => None,
            Command::CompareAndSet { expected, new } => {
                let current = rows.get(VALUE).map(Bytes::from);
                if current != expected {
                    return Err(Mismatch { current });
                }
                new
            }
        };
        match new {
            Some(value) => rows.put(VALUE, value),
            None => rows.delete(VALUE),
        }
        Ok(None)
    }

    fn read(&self, _: &[u8], _: Get, rows: &Rows<'_>) -> Result<Option<Bytes>, Mismatch> {
        Ok(rows.get(VALUE).map(Bytes::from))
    }

    fn command_version(command: &Command) -> u8 {
        matches!(command, Command::PutExpiring { .. }).into()
    }

    fn is_quick(_: &Get) -> bool {
        true
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Delete | Command::CompareAndSet { new: None, .. })
    }
}

impl Client<KeyValue> {
    /// Returns the value of a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Pending<Option<Bytes>, Mismatch> {
        self.read(key, Get)
    }

    /// Sets the value of a key.
    pub fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Pending<Option<Bytes>, Mismatch> {
        self.write(key, Command::Put(value.into()))
    }

    /// Sets the value of a key, and has it deleted after `ttl` unless it is written again.
    pub fn put_expiring(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Pending<Option<Bytes>, Mismatch> {
        self.write(key, Command::PutExpiring { value: value.into(), ttl })
    }

    /// Deletes a key, if it exists.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Pending<Option<Bytes>, Mismatch> {
        self.write(key, Command::Delete)
    }

    /// Runs [`Command::CompareAndSet`] on one key.
    pub fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<Bytes>,
        new: Option<Bytes>,
    ) -> Pending<Option<Bytes>, Mismatch> {
        self.write(key, Command::CompareAndSet { expected, new })
    }
}
