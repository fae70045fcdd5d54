//! The logic of a key.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{Encoding, convert, decode, encode, encode_into};
use crate::limits::{DEPTH_MAX, FORMAT_1_DEPTH_MAX, REQUEST_BYTES_MAX, check_size};
use crate::rows::Rows;
use crate::sync::catch_panic;
use crate::wire::{Failed, Fault};

/// The logic of a key: commands change its [`Rows`], and queries read them.
///
/// The leader of the key's range runs a command, and replicates its changes. So the methods may use
/// clocks, random numbers and hash maps, and may change between releases of the program. They may
/// run more than once for a request, of which one run counts, so they **must have no outside
/// effects**. They run on a thread pool. A panic or an endless loop fails only its request.
///
/// The four types are encoded with the names of their fields and variants, so they may change as
/// types in JSON may. A recursive type may be nested up to [`DEPTH_MAX`](crate::DEPTH_MAX) levels.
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

    /// Returns the name by which nodes refuse the clients and the backups of other services. The
    /// default is the name of the type, without its module and its parameters. If you rename the
    /// type, return the old name.
    #[must_use]
    fn name() -> &'static str {
        let path = std::any::type_name::<Self>().split('<').next().unwrap_or_default();
        path.rsplit("::").next().unwrap_or_default()
    }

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
    /// [`TooNew`](crate::Failure::TooNew) until all nodes have that version. Without one, it fails
    /// only where a node lacks its variant.
    fn command_version(command: &Self::Command) -> u8 {
        let _ = command;
        0
    }

    /// Like [`Service::command_version`], for a query.
    fn query_version(query: &Self::Query) -> u8 {
        let _ = query;
        0
    }

    /// Returns whether a query is *quick*: it calls only [`Rows::get`] and [`Rows::load`], a few
    /// times, and neither waits, loops for long nor panics.
    ///
    /// A quick query on one key runs on the shard's thread if its rows are in memory. That saves
    /// two changes of thread. **Nothing else of that core runs meanwhile, not even Raft.**
    fn is_quick(query: &Self::Query) -> bool {
        let _ = query;
        false
    }

    /// Returns whether [`Client::scan_all`](crate::Client::scan_all) omits a key whose query
    /// returns this error, instead of failing. So a query can filter keys where they are stored.
    fn skips_key(error: &Self::Error) -> bool {
        let _ = error;
        false
    }

    /// Returns whether a command only deletes. Such commands go on when the disks are nearly full.
    fn frees_space(command: &Self::Command) -> bool {
        let _ = command;
        false
    }
}

/// A service on encoded values, so that the rest of the crate is not generic. The methods append
/// the reply to their last argument, and may leave a part of it there if they fail.
pub(crate) trait EncodedService: Send + Sync {
    fn version(&self) -> u8;

    fn skips_key(&self, error: &[u8]) -> bool;

    fn frees_space(&self, command: &[u8]) -> bool;

    /// Returns a command in another encoding, unless it does not decode.
    fn convert_command(&self, command: &[u8], encoding: Encoding) -> Option<Vec<u8>>;

    /// Converts a failed command with its error. Returns whether it could.
    fn convert_failed(&self, failed: &mut Failed, encoding: Encoding) -> bool;

    fn run_command(
        &self,
        key: &[u8],
        command: &[u8],
        rows: &mut Rows<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Fault>;

    /// Returns whether it has run the query. With `only_if_quick`, it does not run another one.
    fn run_query(
        &self,
        key: &[u8],
        query: &[u8],
        only_if_quick: bool,
        rows: &Rows<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<bool, Fault>;
}

impl<S: Service> EncodedService for S {
    fn version(&self) -> u8 {
        S::VERSION
    }

    fn skips_key(&self, error: &[u8]) -> bool {
        let skips = || decode("error", error, DEPTH_MAX).is_ok_and(|error| S::skips_key(&error));
        catch_panic(skips).unwrap_or(false)
    }

    fn frees_space(&self, command: &[u8]) -> bool {
        let frees = || decode("command", command, DEPTH_MAX).is_ok_and(|it| S::frees_space(&it));
        catch_panic(frees).unwrap_or(false)
    }

    fn convert_command(&self, command: &[u8], encoding: Encoding) -> Option<Vec<u8>> {
        catch_panic(|| convert::<S::Command>(command, encoding)).ok()?
    }

    fn convert_failed(&self, failed: &mut Failed, encoding: Encoding) -> bool {
        convert_failed::<S>(failed, encoding)
    }

    fn run_command(
        &self,
        key: &[u8],
        command: &[u8],
        rows: &mut Rows<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        let encoding = Encoding::of(command, rows.depth_max());
        let command = decode("command", command, FORMAT_1_DEPTH_MAX)?;
        rows.begin_command::<S::Command>(encoding);
        encode_result(self.apply(key, command, rows), encoding, reply)
    }

    fn run_query(
        &self,
        key: &[u8],
        query: &[u8],
        only_if_quick: bool,
        rows: &Rows<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<bool, Fault> {
        let encoding = Encoding::of(query, rows.depth_max());
        let query = decode("query", query, FORMAT_1_DEPTH_MAX)?;
        if only_if_quick && !S::is_quick(&query) {
            return Ok(false);
        }
        encode_result(self.read(key, query, rows), encoding, reply).map(|()| true)
    }
}

/// See [`EncodedService::convert_failed`].
pub(crate) fn convert_failed<S: Service>(failed: &mut Failed, encoding: Encoding) -> bool {
    let converted = catch_panic(|| {
        let fault = match &failed.fault {
            Fault::Rejected(error) => Fault::Rejected(convert::<S::Error>(error, encoding)?.into()),
            fault => fault.clone(),
        };
        Some((convert::<S::Command>(&failed.command, encoding)?.into(), fault))
    });
    converted.ok().flatten().map(|it| (failed.command, failed.fault) = it).is_some()
}

/// A reply has the encoding of its command or query, which its caller can read.
#[inline]
fn encode_result(
    result: Result<impl Serialize, impl Serialize>,
    encoding: Encoding,
    out: &mut Vec<u8>,
) -> Result<(), Fault> {
    match result {
        Ok(reply) => Ok(encode_into("reply", &reply, encoding, out)?),
        Err(error) => {
            let error = encode("error", &error, encoding)?;
            check_size("the service's error", error.len(), REQUEST_BYTES_MAX)
                .map_err(Fault::TooLarge)?;
            Err(Fault::Rejected(error.into()))
        }
    }
}
