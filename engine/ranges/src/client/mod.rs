//! Typed requests from any thread.

mod backlog;
mod failures;
pub(crate) mod inbox;
mod pending;
mod role;
mod scan;
mod snapshot;
mod task;
mod transaction;
mod watch;

use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine::{Engine, NodeView, TaskError};
use serde::Serialize;

use self::backlog::ReplyBacklog;
pub use self::failures::FailedCommand;
use self::inbox::{Inbox, Queue, Reply};
use self::pending::{Decoder, all_replies, one_reply, page};
pub use self::pending::{Page, Pending, Waitable};
pub use self::role::Role;
pub use self::scan::{BlockingScan, Scan, ScanError};
pub use self::snapshot::Snapshot;
pub(crate) use self::snapshot::check_life;
pub(crate) use self::task::is_shard_thread;
use self::task::{RouterTask, own_shard};
pub use self::transaction::Transaction;
pub use self::watch::Watch;
use crate::bounds::{KeyRange, copy};
use crate::codec::{Encoding, decode, encode, encode_into};
use crate::counters::COUNTERS;
use crate::error::Failure;
use crate::limits::{DEPTH_MAX, KEY_BYTES_MAX, REQUEST_BYTES_MAX, STEPS_MAX, check_size};
use crate::registry::Registry;
use crate::request_id::RequestId;
use crate::router::{self, Operation, OwnedSingle, Source};
use crate::service::Service;
use crate::spans::Order;
use crate::sync::catch_panic;
use crate::wire::{Class, Step, StepKind};

/// An operation and the size of its request.
pub(crate) type Encoded = Result<(Operation, usize), Failure>;
/// It has no strong reference once all clones of a client are dropped.
pub(crate) type Presence = Weak<dyn Send + Sync>;

/// The encoded input of most requests fits into this.
const INPUT_CAPACITY: usize = 176;

/// The routers of a node.
struct Routers {
    /// One for each shard.
    queues: Vec<Arc<Queue>>,
    registry: Arc<Registry>,
    /// `None` for a remote client.
    view: Option<Arc<NodeView>>,
}

impl Routers {
    /// Returns an encoding that all nodes can read.
    #[inline]
    fn encoding(&self) -> Encoding {
        let has_old_peers = match &self.view {
            Some(view) => view.has_old_peers(),
            None => self.queues[0].has_old_peers(),
        };
        if has_old_peers { Encoding::POSITIONAL } else { Encoding::Named }
    }

    /// A shard uses its own router. Any other thread uses that of the shard which has the range, so
    /// that its request reaches the range without another change of thread.
    #[inline]
    fn choose(&self, operation: &Encoded) -> &Arc<Queue> {
        let shards = self.queues.len();
        let of_range = || match operation {
            Ok((operation, _)) if shards > 1 => {
                engine::shard_of(self.registry.likely_owner(operation.key()), shards)
            }
            _ => 0,
        };
        &self.queues[own_shard().filter(|shard| *shard < shards).unwrap_or_else(of_range)]
    }
}

/// Sends requests to any key of the cluster, from any thread or shard. Cheap to clone.
///
/// A request is linearizable, and is applied at most once. The client repeats it through failovers,
/// splits and merges until its timeout. One that returns a [`Pending`] starts with the call, and
/// the others with their first poll. Requests that are in flight together take effect in any order.
pub struct Client<S> {
    routers: Arc<Routers>,
    timeout: Duration,
    role: Role,
    backlog: Option<Arc<ReplyBacklog>>,
    service: PhantomData<fn() -> S>,
}

impl<S: Service> Client<S> {
    /// Applies a command to a key.
    pub fn write(&self, key: impl AsRef<[u8]>, command: S::Command) -> Pending<S::Reply, S::Error> {
        let operation = self.encode_single(key.as_ref(), true, &command, Self::class_of_command);
        self.submit(operation, one_reply)
    }

    /// Runs a query on a key.
    pub fn read(&self, key: impl AsRef<[u8]>, query: S::Query) -> Pending<S::Reply, S::Error> {
        self.submit(
            self.encode_single(key.as_ref(), false, &query, Self::class_of_query),
            one_reply,
        )
    }

    /// Applies commands to keys of any ranges atomically: if one fails, none is applied. The
    /// replies have the order of the commands. Those for one key run in that order too.
    pub fn write_many<K: AsRef<[u8]>>(
        &self,
        commands: impl IntoIterator<Item = (K, S::Command)>,
    ) -> Pending<Vec<S::Reply>, S::Error> {
        self.submit(self.commands(None, commands), all_replies)
    }

    /// Runs queries on keys of any ranges at one instant. The replies have their order.
    pub fn read_many<K: AsRef<[u8]>>(
        &self,
        queries: impl IntoIterator<Item = (K, S::Query)>,
    ) -> Pending<Vec<S::Reply>, S::Error> {
        self.submit(self.queries(queries), all_replies)
    }

    /// Like [`Client::write`], for a caller that may repeat the request on any node. Of all calls
    /// with this ID and key, one is applied or rejected, and the others get its result. A call with
    /// another command fails with [`Failure::InvalidId`].
    pub fn write_with_id(
        &self,
        id: RequestId,
        key: impl AsRef<[u8]>,
        command: S::Command,
    ) -> Pending<S::Reply, S::Error> {
        self.submit(self.commands(Some(id), [(key, command)]), one_reply)
    }

    /// Like [`Client::write_many`], under an ID as for [`Client::write_with_id`]. A repetition must
    /// have the same keys and commands.
    pub fn write_many_with_id<K: AsRef<[u8]>>(
        &self,
        id: RequestId,
        commands: impl IntoIterator<Item = (K, S::Command)>,
    ) -> Pending<Vec<S::Reply>, S::Error> {
        self.submit(self.commands(Some(id), commands), all_replies)
    }

    /// Runs a query on the first keys of `range` that have rows: `limit` of them, or about 4 MiB.
    ///
    /// It sees every write that was acknowledged before the call, but may see a part of a
    /// concurrent transaction. [`Client::transact`] and [`Client::snapshot`] scan at one instant.
    pub fn scan(
        &self,
        range: impl Into<KeyRange>,
        query: S::Query,
        limit: usize,
    ) -> Pending<Page<S::Reply>, S::Error> {
        let operation = self.encode_scan(range.into(), &query, limit).map(|scan| {
            let bytes = scan.query.len();
            (Operation::Scan(Box::new(scan)), bytes)
        });
        self.submit(operation, page)
    }

    /// Runs a query on each key of `range` that has rows, in ascending order or in
    /// [reverse](Scan::reverse). It fetches pages as they are needed, each within the timeout.
    ///
    /// It has the guarantees of [`Client::scan`], from its first item on. The service can
    /// [skip keys](Service::skips_key), and an error names its key.
    pub fn scan_all(&self, range: impl Into<KeyRange>, query: S::Query) -> Scan<S> {
        Scan::new(self.clone(), Source::Current, range.into(), &query)
    }

    /// Deletes all keys of `range` with their rows and timers, without calling the service. Its
    /// time depends on the number of ranges, and hardly on their size. It goes on when the disks
    /// are full. The node logs the call, and a remote client needs an operator's token.
    ///
    /// It deletes the keys in ascending order, each of them atomically, but not all at one instant.
    /// After an error that [may have been applied](Failure::may_have_been_applied), repeat it.
    pub fn delete_keys(&self, range: impl Into<KeyRange>) -> Pending<(), S::Error> {
        let range = range.into();
        self.submit_destructive(check_bounds(&range).map(|()| (Operation::Clear(range.into()), 0)))
    }

    /// Returns a client whose requests end after `timeout`.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a client with the rights of a client's token: [`Client::delete_keys`] and
    /// [`Client::discard`] fail with [`Failure::Forbidden`].
    #[must_use]
    pub fn restricted(&self) -> Self {
        Self { role: Role::Client, ..self.clone() }
    }

    /// Starts a router on each shard of `engine`.
    pub(crate) fn start(
        engine: &Engine,
        registry: &Arc<Registry>,
        timeout: Duration,
        retention: Duration,
    ) -> Result<Self, TaskError> {
        let mut queues = Vec::new();
        for shard in 0..engine.view().shards().len() {
            let inbox = Inbox::default();
            queues.push(inbox.queue());
            let registry = Arc::clone(registry);
            engine.spawn_on(shard, move |shard| {
                RouterTask::new(&shard, inbox, registry, retention)
            })?;
        }
        let (registry, view) = (Arc::clone(registry), Some(engine.view()));
        let routers = Arc::new(Routers { queues, registry, view });
        Ok(Self { routers, timeout, role: Role::Operator, backlog: None, service: PhantomData })
    }

    /// Returns a client whose operations wait in the inbox.
    #[doc(hidden)]
    #[must_use]
    pub fn detached(timeout: Duration) -> (Self, Inbox) {
        let inbox = Inbox::default();
        let routers =
            Arc::new(Routers { queues: vec![inbox.queue()], registry: Arc::default(), view: None });
        (
            Self { routers, timeout, role: Role::Operator, backlog: None, service: PhantomData },
            inbox,
        )
    }

    /// Returns the name, the help text and the value of each counter.
    pub(crate) fn counters(&self) -> Vec<(&'static str, &'static str, u64)> {
        let total =
            |index| self.routers.queues.iter().map(|queue| queue.counters().get(index)).sum();
        (0..).zip(COUNTERS).map(|(index, (name, help))| (name, help, total(index))).collect()
    }

    fn submit<T>(&self, operation: Encoded, decode: Decoder<T>) -> Pending<T, S::Error> {
        let is_write = operation.as_ref().is_ok_and(|(operation, _)| operation.is_write());
        Pending::new(self.push(operation, self.timeout), decode, is_write)
    }

    fn submit_destructive(&self, operation: Encoded) -> Pending<(), S::Error> {
        let authorize = |it: (Operation, _)| self.role.authorize(&it.0, &"local").map(|()| it);
        self.submit(operation.and_then(authorize), |_| Ok(()))
    }

    /// Passes an operation to one of the routers.
    #[inline]
    pub(crate) fn push(
        &self,
        operation: Encoded,
        timeout: Duration,
    ) -> oneshot::AsyncReceiver<Reply> {
        self.routers.choose(&operation).push(operation, timeout, self.backlog.as_ref())
    }

    pub(crate) fn presence(&self) -> Presence {
        Arc::downgrade(&self.routers) as Weak<Routers>
    }

    /// Returns the class of a command or a query that another process has encoded.
    pub(crate) fn classify(kind: StepKind, input: &[u8]) -> Result<Class, Failure> {
        let encoding = Encoding::of(input, DEPTH_MAX);
        let classify = || match kind.is_command() {
            true => {
                decode("command", input, DEPTH_MAX).map(|it| Self::class_of_command(&it, encoding))
            }
            false => {
                decode("query", input, DEPTH_MAX).map(|it| Self::class_of_query(&it, encoding))
            }
        };
        Self::supported(catch_panic(classify).map_err(Failure::Panicked)??)
    }

    fn commands<K: AsRef<[u8]>>(
        &self,
        id: Option<RequestId>,
        commands: impl IntoIterator<Item = (K, S::Command)>,
    ) -> Encoded {
        self.encode_steps(StepKind::Command, id, commands, Self::class_of_command)
    }

    fn class_of_command(command: &S::Command, encoding: Encoding) -> Class {
        Class::of_input(
            encoding == Encoding::Named,
            S::command_version(command),
            S::frees_space(command),
        )
    }

    fn queries<K: AsRef<[u8]>>(&self, queries: impl IntoIterator<Item = (K, S::Query)>) -> Encoded {
        self.encode_steps(StepKind::Query, None, queries, Self::class_of_query)
    }

    fn class_of_query(query: &S::Query, encoding: Encoding) -> Class {
        Class::of_input(encoding == Encoding::Named, S::query_version(query), true)
    }

    #[inline]
    fn encode_single<I: Serialize>(
        &self,
        key: &[u8],
        is_command: bool,
        input: &I,
        class_of: impl Fn(&I, Encoding) -> Class,
    ) -> Encoded {
        let encoding = self.routers.encoding();
        let class = Self::supported(class_of(input, encoding))?;
        check_size("a key", key.len(), KEY_BYTES_MAX).map_err(Failure::TooLarge)?;
        let mut encoded = Vec::with_capacity(key.len() + INPUT_CAPACITY);
        encoded.extend_from_slice(key);
        encode_into("request", input, encoding, &mut encoded)?;
        let bytes = encoded.len();
        check_size("the request", bytes, REQUEST_BYTES_MAX).map_err(Failure::TooLarge)?;
        Ok((
            Operation::Single(OwnedSingle::new(encoded, key.len() as u32, is_command), class),
            bytes,
        ))
    }

    fn encode_steps<K: AsRef<[u8]>, I: Serialize>(
        &self,
        kind: StepKind,
        id: Option<RequestId>,
        inputs: impl IntoIterator<Item = (K, I)>,
        class_of: fn(&I, Encoding) -> Class,
    ) -> Encoded {
        let encoding = self.routers.encoding();
        let (mut steps, mut class, mut bytes) = (Vec::with_capacity(1), Class::INTERNAL, 0);
        for (position, (key, input)) in inputs.into_iter().enumerate() {
            if position == STEPS_MAX {
                return Err(Failure::TooLarge(format!("the request has over {STEPS_MAX} keys")));
            }
            class = class.joined(Self::supported(class_of(&input, encoding))?);
            let key = key.as_ref();
            check_size("a key", key.len(), KEY_BYTES_MAX).map_err(Failure::TooLarge)?;
            let input = encode("request", &input, encoding)?;
            bytes += key.len() + input.len();
            check_size("the request", bytes, REQUEST_BYTES_MAX).map_err(Failure::TooLarge)?;
            steps.push(Step { position, key: copy(key), kind, input: input.into() });
        }
        bytes += size_of_val(&steps[..]);
        Ok((Operation::Steps { steps, id, class }, bytes))
    }

    fn encode_scan(
        &self,
        range: KeyRange,
        query: &S::Query,
        limit: usize,
    ) -> Result<router::Scan, Failure> {
        let encoding = self.routers.encoding();
        let class = Self::supported(Self::class_of_query(query, encoding))?;
        if limit == 0 {
            return Err(Failure::Malformed("the limit of a scan must be at least 1".to_owned()));
        }
        check_bounds(&range)?;
        let query = encode("query", query, encoding)?;
        check_size("the query", query.len(), REQUEST_BYTES_MAX).map_err(Failure::TooLarge)?;
        let (query, order) = (query.into(), Order::Ascending);
        Ok(router::Scan {
            range,
            query,
            limit,
            class,
            is_streamed: false,
            order,
            source: Source::Current,
        })
    }

    fn supported(class: Class) -> Result<Class, Failure> {
        if class.version > S::VERSION {
            let (needed, own) = (class.version, S::VERSION);
            return Err(Failure::TooNew(format!(
                "the request has version {needed}, but `Service::VERSION` is {own}; raise it"
            )));
        }
        Ok(class)
    }
}

pub(crate) fn check_bounds(range: &KeyRange) -> Result<(), Failure> {
    // A page can end just above the longest key.
    let longest = range.start().len().max(range.end().map_or(0, |end| end.len()));
    check_size("a bound of the keys", longest, KEY_BYTES_MAX + 1).map_err(Failure::TooLarge)
}

impl<S> Clone for Client<S> {
    fn clone(&self) -> Self {
        Self { routers: Arc::clone(&self.routers), backlog: self.backlog.clone(), ..*self }
    }
}

impl<S> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}
