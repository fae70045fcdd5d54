//! The rows of one key, as a service sees them.

mod outbox;

use std::any::TypeId;
use std::cell::{Cell, OnceCell, RefCell};
use std::time::Instant;
use std::{fmt, io};

use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::outbox::RangeFacts;
use crate::bounds::{KeyRange, successor};
use crate::changes::Changes;
use crate::codec::{CodecError, Encoding, decode_row, encode, escape, unescape};
use crate::keys::{Space, first_path, parse_path, path};
use crate::limits::{
    KEY_BYTES_MAX, OUTPUT_BYTES_MAX, ROW_OVERHEAD_BYTES, VALUE_BYTES_MAX, check_size,
};
use crate::outbox::Effects;
use crate::spans::{Order, Span};
use crate::storage::{Pair, Pairs};
use crate::sync::catch_panic;
use crate::view::View;
use crate::wire::{Fault, StepError};

/// The rows of one key: values by name, in ascending order of their names. The empty name is valid.
/// A key exists while it has a row.
///
/// No method returns an error. If a value is too large or the database fails, the method unwinds
/// out of the service, whose changes are discarded.
pub struct Rows<'a> {
    view: View<'a>,
    key: &'a [u8],
    /// The path and the value of a row that a scan has read already. It serves one read, so that
    /// an expired query still reaches the database, and fails there.
    prefetched: RefCell<Option<Pair>>,
    prefetched_name_bytes: usize,
    /// By path.
    changes: Changes,
    effects: Option<Box<Effects>>,
    facts: RangeFacts,
    /// Returns the type of the commands of timers and messages.
    command_type: fn() -> TypeId,
    /// Includes the rows of the request's earlier keys.
    written_bytes: usize,
    /// The limit for positional values.
    depth_max: usize,
    /// That of the rows, timers and messages of the current command.
    encoding: Encoding,
    fault: OnceCell<Fault>,
    storage_error: OnceCell<io::Error>,
}

/// What the commands of a request have done to one key.
pub(crate) struct Written {
    /// By path.
    pub(crate) rows: Changes,
    pub(crate) effects: Option<Box<Effects>>,
}

/// Why a call of the service has no result.
#[derive(Debug)]
pub(crate) enum Interruption {
    /// It comes from the service or the request.
    Fault(Fault),
    /// It is local to this node.
    Storage(io::Error),
}

impl Interruption {
    /// Returns the error of the step at `position`, unless the database has failed.
    pub(crate) fn at(self, position: usize) -> io::Result<StepError> {
        match self {
            Self::Fault(fault) => Ok(StepError { position, fault }),
            Self::Storage(error) => Err(error),
        }
    }
}

impl<'a> Rows<'a> {
    /// Returns the bytes of a row. Those of a [stored](Rows::store) value are only good for
    /// copying.
    pub fn get(&self, name: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        self.stored(name.as_ref()).map(unescape)
    }

    /// Returns whether a row exists.
    pub fn contains(&self, name: impl AsRef<[u8]>) -> bool {
        self.stored(name.as_ref()).is_some()
    }

    /// Returns whether the key has no row, and so does not exist.
    pub fn is_empty(&self) -> bool {
        self.scan(..).next().is_none()
    }

    /// Creates or replaces a row.
    pub fn put(&mut self, name: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) {
        let value = self.checked(value.into());
        let stored = if self.encoding == Encoding::Named { escape(value) } else { value };
        self.change(name.as_ref(), Some(stored));
    }

    /// Deletes a row, if it exists.
    pub fn delete(&mut self, name: impl AsRef<[u8]>) {
        self.change(name.as_ref(), None);
    }

    /// Deletes the rows in a range of names. `rows.clear(..)` deletes the key.
    ///
    /// It is atomic with the rest of the request, and neither its time nor its limits depend on the
    /// number of rows.
    pub fn clear(&mut self, names: impl Into<KeyRange>) {
        let (start, end) = self.span_of(&names.into());
        self.count_written(start.len() + end.len());
        self.changes.clear((start, end));
    }

    /// Returns the value that [`Rows::store`] has written, perhaps with an earlier form of `T`.
    /// Bytes that were [put](Rows::put) are read as postcard. The request fails with
    /// [`Malformed`](crate::Failure::Malformed) if the row does not decode as `T`.
    pub fn load<T: DeserializeOwned>(&self, name: impl AsRef<[u8]>) -> Option<T> {
        Some(self.decode(name.as_ref(), &self.stored(name.as_ref())?))
    }

    /// Like [`Rows::put`], for any value of serde. It is stored with the names of its fields and
    /// variants. The request fails with [`TooLarge`](crate::Failure::TooLarge) if the value exceeds
    /// [`DEPTH_MAX`](crate::DEPTH_MAX).
    pub fn store<T: Serialize + ?Sized>(&mut self, name: impl AsRef<[u8]>, value: &T) {
        let stored = self.checked(self.require(encode("row", value, self.encoding), Fault::from));
        self.change(name.as_ref(), Some(stored));
    }

    /// Returns the names and values of the rows in a range of names, lazily and in ascending order.
    /// Use `rev` or `next_back` to start with the last one.
    pub fn scan(
        &self,
        names: impl Into<KeyRange>,
    ) -> impl DoubleEndedIterator<Item = (Vec<u8>, Vec<u8>)> {
        self.scan_stored(&names.into()).map(|(name, stored)| (name, unescape(stored)))
    }

    /// Like [`Rows::scan`], but decodes each value as [`Rows::load`] does.
    pub fn load_each<T: DeserializeOwned>(
        &self,
        names: impl Into<KeyRange>,
    ) -> impl DoubleEndedIterator<Item = (Vec<u8>, T)> {
        self.scan_stored(&names.into()).map(|(name, value)| {
            let value = self.decode(&name, &value);
            (name, value)
        })
    }

    #[inline]
    pub(crate) fn new(
        (view, facts): (View<'a>, RangeFacts),
        key: &'a [u8],
        written_bytes: usize,
        depth_max: usize,
    ) -> Self {
        Self {
            view,
            key,
            prefetched: RefCell::new(None),
            prefetched_name_bytes: 0,
            changes: Changes::None,
            effects: None,
            facts,
            command_type: TypeId::of::<()>,
            written_bytes,
            depth_max,
            encoding: Encoding::Named,
            fault: OnceCell::new(),
            storage_error: OnceCell::new(),
        }
    }

    pub(crate) fn key(&self) -> &'a [u8] {
        self.key
    }

    pub(crate) fn depth_max(&self) -> usize {
        self.depth_max
    }

    /// Each replica runs a logged command, so a positional one must do what it did in 0.1.4.
    #[inline]
    pub(crate) fn begin_command<C: 'static>(&mut self, encoding: Encoding) {
        self.command_type = TypeId::of::<C>;
        self.encoding = if self.facts.is_draft { Encoding::Named } else { encoding };
    }

    /// Only for a query, which changes no row. The row's path ends with its name.
    pub(crate) fn set_prefetched(&mut self, row: Pair, name_bytes: usize) {
        (*self.prefetched.get_mut(), self.prefetched_name_bytes) = (Some(row), name_bytes);
    }

    /// Runs the service.
    #[inline]
    pub(crate) fn run<T>(
        &mut self,
        service: impl FnOnce(&mut Self) -> Result<T, Fault>,
    ) -> Result<T, Interruption> {
        let result = catch_panic(|| service(self));
        if let Some(error) = self.storage_error.take() {
            return Err(Interruption::Storage(error));
        }
        if self.fault.get().is_some()
            && let Some(fault) = self.fault.take()
        {
            return Err(Interruption::Fault(fault));
        }
        result.unwrap_or_else(|message| Err(Fault::Panicked(message))).map_err(Interruption::Fault)
    }

    /// Returns the changes, and the bytes that the request has written so far.
    #[inline]
    pub(crate) fn finish(self) -> (Written, usize) {
        (Written { rows: self.changes, effects: self.effects }, self.written_bytes)
    }

    fn stored(&self, name: &[u8]) -> Option<Vec<u8>> {
        let name_bytes = self.prefetched_name_bytes;
        let is_wanted = |(path, _): &mut Pair| name.len() == name_bytes && path.ends_with(name);
        if let Some((_, value)) = self.prefetched.borrow_mut().take_if(is_wanted) {
            return Some(value);
        }
        let path = self.path_of(name);
        match self.changes.get(&path) {
            Some(value) => value.map(<[u8]>::to_vec),
            None => self.read(|| self.view.get(Space::Rows, path)),
        }
    }

    fn scan_stored(&self, names: &KeyRange) -> RowScan<'_, 'a> {
        RowScan { rows: self, rest: self.span_of(names), front: None, back: None }
    }

    fn decode<T: DeserializeOwned>(&self, name: &[u8], stored: &[u8]) -> T {
        decode_row(stored).unwrap_or_else(|error| self.fail_to_decode(name, error))
    }

    #[cold]
    fn fail_to_decode(&self, name: &[u8], error: CodecError) -> ! {
        let (key, name) = (self.key.escape_ascii(), name.escape_ascii());
        let error = error.at(&format!("key \"{key}\", row \"{name}\""));
        // A request that has lacked stack is repeated.
        if matches!(error, CodecError::Malformed(_)) {
            log_unless_repeated(&error.to_string());
        }
        abort(&self.fault, error.into())
    }

    #[inline]
    fn checked(&self, value: Vec<u8>) -> Vec<u8> {
        self.require(check_size("a value", value.len(), VALUE_BYTES_MAX), Fault::TooLarge);
        value
    }

    fn change(&mut self, name: &[u8], stored: Option<Vec<u8>>) {
        let path = self.path_of(name);
        self.count_written(path.len() + stored.as_ref().map_or(0, Vec::len));
        self.changes.set(path, stored);
    }

    fn count_written(&mut self, bytes: usize) {
        self.written_bytes += ROW_OVERHEAD_BYTES + bytes;
        let fits = check_size("the set of written rows", self.written_bytes, OUTPUT_BYTES_MAX);
        self.require(fits, Fault::TooLarge);
    }

    /// Returns the paths of the rows with these names.
    fn span_of(&self, names: &KeyRange) -> Span {
        // No name is this long, so further bytes change no comparison.
        let bound = |name: &[u8]| path(self.key, &name[..name.len().min(KEY_BYTES_MAX + 1)]);
        let end = names.end().map_or_else(|| first_path(successor(self.key)), |end| bound(end));
        (bound(names.start()).min(end.clone()), end)
    }

    fn path_of(&self, name: &[u8]) -> Vec<u8> {
        self.require(check_size("a row name", name.len(), KEY_BYTES_MAX), Fault::TooLarge);
        path(self.key, name)
    }

    fn require<T, E>(&self, result: Result<T, E>, fault: fn(E) -> Fault) -> T {
        result.unwrap_or_else(|cause| abort(&self.fault, fault(cause)))
    }

    /// A panic of the database must not pass for one of the service, which fails the request.
    fn read<T>(&self, read: impl FnOnce() -> io::Result<T>) -> T {
        let panicked = |message| Err(io::Error::other(format!("the database panicked: {message}")));
        let result = catch_panic(read).unwrap_or_else(panicked);
        result.unwrap_or_else(|error| abort(&self.storage_error, error))
    }
}

/// Reads rows from both ends of a span of paths.
struct RowScan<'r, 'a> {
    rows: &'r Rows<'a>,
    /// The paths that neither end has passed.
    rest: Span,
    front: Option<Pairs<'r>>,
    back: Option<Pairs<'r>>,
}

impl RowScan<'_, '_> {
    fn next_in(&mut self, order: Order) -> Option<Pair> {
        let (rows, rest) = (self.rows, &mut self.rest);
        let pairs = if order == Order::Ascending { &mut self.front } else { &mut self.back };
        let pairs = pairs.get_or_insert_with(|| {
            let read = move |(start, end): Span| {
                rows.view.range_in(order, Space::Rows, &start, Some(&end))
            };
            Box::new(rows.changes.range(order, rest.clone(), read))
        });
        let pair = rows.read(|| pairs.next().transpose());
        let (path, value) = pair.filter(|(path, _)| (&rest.0..&rest.1).contains(&path))?;
        let name = parse_path(&path).1.to_vec();
        match order {
            Order::Ascending => {
                rest.0 = path;
                rest.0.push(0);
            }
            Order::Descending => rest.1 = path,
        }
        Some((name, value))
    }
}

impl Iterator for RowScan<'_, '_> {
    type Item = Pair;

    fn next(&mut self) -> Option<Pair> {
        self.next_in(Order::Ascending)
    }
}

impl DoubleEndedIterator for RowScan<'_, '_> {
    fn next_back(&mut self) -> Option<Pair> {
        self.next_in(Order::Descending)
    }
}

/// Logs an error, but the same one at most once a second on each thread.
fn log_unless_repeated(message: &str) {
    thread_local! {
        static LAST: Cell<Option<(u64, Instant)>> = const { Cell::new(None) };
    }

    let hash = xxh3_64(message.as_bytes());
    if LAST.get().is_none_or(|(last, at)| last != hash || at.elapsed().as_secs() > 0) {
        LAST.set(Some((hash, Instant::now())));
        tracing::error!("{message}");
    }
}

/// Unwinds to [`Rows::run`], without a panic message. A service that went on with wrong rows could
/// loop for ever. The cause is kept in `first_cause`, because the service may catch the unwinding.
fn abort<E>(first_cause: &OnceCell<E>, cause: E) -> ! {
    first_cause.get_or_init(|| cause);
    std::panic::resume_unwind(Box::new(()))
}

impl fmt::Debug for Rows<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows").field("key", &self.key).finish_non_exhaustive()
    }
}
