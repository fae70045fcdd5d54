//! The logic of a key.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{decode, encode};
use crate::limits::{FORMAT_1_DEPTH_MAX, REQUEST_BYTES_MAX, check_size};
use crate::rows::Rows;
use crate::wire::Fault;

/// The logic of a key: commands change its [`Rows`], and queries read them.
///
/// Every replica runs the same calls, so both methods must be **deterministic**: no clock, random
/// number, I/O, mutable field or order of a `HashMap`. Put such values into the command. The
/// methods run on a thread pool, and a panic fails only its request.
///
/// The four types are encoded with postcard, which stores neither names nor types. Add variants at
/// the end of an enum, and change nothing else. A recursive type may be nested up to
/// [`DEPTH_MAX`](crate::DEPTH_MAX) levels.
pub trait Service: Send + Sync + 'static {
    /// A change of one key.
    type Command: Serialize + DeserializeOwned;
    /// A read of one key.
    type Query: Serialize + DeserializeOwned;
    /// The result of a command or query.
    type Reply: Serialize + DeserializeOwned;
    /// The reason that the service rejects a command or query.
    type Error: Serialize + DeserializeOwned;

    /// The highest version of the commands and queries in this program. At most 254.
    const VERSION: u8 = 0;

    /// Applies a command to the rows of `key`.
    ///
    /// # Errors
    /// An error undoes the whole request, also its commands for other keys.
    fn apply(
        &self,
        key: &[u8],
        command: Self::Command,
        rows: &mut Rows<'_>,
    ) -> Result<Self::Reply, Self::Error>;

    /// Runs a query on the rows of `key`.
    ///
    /// # Errors
    /// An error fails the whole request.
    fn read(
        &self,
        key: &[u8],
        query: Self::Query,
        rows: &Rows<'_>,
    ) -> Result<Self::Reply, Self::Error>;

    /// Returns the [version](Self::VERSION) that introduced a command. It fails with
    /// [`TooNew`](crate::Failure::TooNew) until all nodes have that version.
    fn command_version(command: &Self::Command) -> u8 {
        let _ = command;
        0
    }

    /// Like [`Service::command_version`], for a query.
    fn query_version(query: &Self::Query) -> u8 {
        let _ = query;
        0
    }

    /// Returns whether a command only deletes. Such commands go on when the disks are nearly full.
    fn frees_space(command: &Self::Command) -> bool {
        let _ = command;
        false
    }
}

/// A service on encoded values, so that the rest of the crate is not generic.
pub(crate) trait EncodedService: Send + Sync {
    fn version(&self) -> u8;
    fn run_command(&self, key: &[u8], command: &[u8], rows: &mut Rows<'_>) -> Result<Bytes, Fault>;
    fn run_query(&self, key: &[u8], query: &[u8], rows: &Rows<'_>) -> Result<Bytes, Fault>;
}

impl<S: Service> EncodedService for S {
    fn version(&self) -> u8 {
        S::VERSION
    }

    fn run_command(&self, key: &[u8], command: &[u8], rows: &mut Rows<'_>) -> Result<Bytes, Fault> {
        let command = decode("command", command, FORMAT_1_DEPTH_MAX)?;
        encode_result(self.apply(key, command, rows), rows.depth_max())
    }

    fn run_query(&self, key: &[u8], query: &[u8], rows: &Rows<'_>) -> Result<Bytes, Fault> {
        let query = decode("query", query, FORMAT_1_DEPTH_MAX)?;
        encode_result(self.read(key, query, rows), rows.depth_max())
    }
}

fn encode_result(
    result: Result<impl Serialize, impl Serialize>,
    depth_max: usize,
) -> Result<Bytes, Fault> {
    match result {
        Ok(reply) => Ok(encode("reply", &reply, depth_max)?.into()),
        Err(error) => {
            let error = encode("error", &error, depth_max)?;
            check_size("the service's error", error.len(), REQUEST_BYTES_MAX)
                .map_err(Fault::TooLarge)?;
            Err(Fault::Rejected(error.into()))
        }
    }
}
