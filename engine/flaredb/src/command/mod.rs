//! Command handlers. Each validates its arguments, then writes a reply or returns a request for one
//! or more Raft groups.

mod absent;
mod acl;
mod admin;
pub(crate) mod after_commit;
pub(crate) mod audit;
mod autopilot;
mod clients;
mod cluster;
mod collections;
pub(crate) mod config;
mod connection;
mod databases;
mod docs;
mod dumps;
mod error;
mod fields;
mod handoffs;
mod hashes;
mod hints;
mod hot_keys;
mod info;
mod introspection;
mod keys;
mod latency;
mod login;
mod lookup;
mod objects;
mod once;
pub(crate) mod permissions;
pub(crate) mod pubsub;
mod queued;
pub(crate) mod scripts;
mod sentinel;
mod server;
pub(crate) mod session;
pub(crate) mod sizes;
mod spec;
mod strings;
mod transactions;
mod unblock;

use bytes::Bytes;
use engine::{GroupId, NodeView, Op};

use crate::acl::Change;
use crate::command::session::Session;
use crate::database::Database;
use crate::kv::databases::flush_page;
use crate::kv::query::Only;
use crate::kv::{Query, Write, names_of, names_of_marked, restored};
use crate::resp::number::parse_i64;
use crate::resp::{Args, Writer};
use crate::state::Server;
use crate::state::scans::ScanPage;

pub(crate) use error::{CommandError, ENTRY_TOO_LARGE};
pub(crate) use fields::FIELD_DEADLINE_MAX;
pub(crate) use lookup::{SPECS, find};
pub(crate) use once::Once;
pub(crate) use spec::{Category, Role, Spec};

/// Keys that a group looks at before others on its core have their turn.
const SCAN_PAGE_KEYS: u64 = 2000;

/// A command being executed.
pub(crate) struct Call<'c> {
    pub(crate) args: Args<'c>,
    pub(crate) spec: &'static Spec,
    /// The time in milliseconds since 1970; it never goes back.
    pub(crate) now: u64,
    /// The current Unix time in microseconds.
    pub(crate) micros: u64,
    pub(crate) view: &'c NodeView,
    pub(crate) session: &'c mut Session,
    /// Where a local reply goes. A command that refuses has written nothing.
    pub(crate) out: &'c mut Vec<u8>,
}

/// The connection's next step after a command handler has run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Nothing: the reply has been written.
    Replied,
    /// Close the connection: the reply has been written.
    Close,
    /// Ask the group of the command's keys.
    Keyed(Op),
    /// Ask the group of the command's keys, and tell the client something else than it answers.
    Transform(Op, Transform),
    /// Ask the group of this slot, unless the keys are in several.
    Slot(u16, Op),
    /// Ask the group of the command's keys for their versions, and watch them.
    Watch(Vec<Vec<u8>>, Op),
    /// Read one page of a SCAN.
    Page(Box<ScanPage>, Op),
    /// Ask several groups, and make one reply of theirs.
    FanOut(Target, Merge, Op),
    /// Gather keys page by page.
    KeyScan(KeyScan),
    /// Change the users of the cluster.
    ChangeUsers(Box<Change>),
}

/// The groups that a command without a slot addresses.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The owners of the slots that this node serves. The request follows slots that move.
    LocalSlots,
    /// The groups that this node serves.
    LocalGroups,
    /// The local shards of these groups, for an admin step.
    Shards(Vec<GroupId>),
    /// One group, wherever its leader is.
    Leader(GroupId),
}

/// A conversion applied to a group's reply before it is sent to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transform {
    /// Keeps only the names from a page of fields, so that the query itself is one that members of
    /// every version understand.
    Names,
    /// Converts the result of the transaction that implements RESTORE into its reply.
    Restored,
    /// The reply to EXEC, which words a refusal by the memory limit differently.
    Executed,
    /// The same, if the transaction has a step for [`Transform::Names`].
    ExecutedWithNames,
}

impl Transform {
    pub(crate) fn apply(self, answer: Bytes) -> Bytes {
        match self {
            Self::Names => names_of(answer),
            Self::Restored => restored(answer),
            Self::Executed if crate::kv::memory::is_out_of_memory(&answer) => {
                [b"-", CommandError::FULL_EXEC.text()].concat().into()
            }
            Self::Executed => answer,
            Self::ExecutedWithNames => Self::Executed.apply(names_of_marked(answer)),
        }
    }
}

/// A key listing or a flush that runs page by page, so that a large keyspace cannot stall a shard.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyScan {
    /// The slot to list, or all served slots.
    pub(crate) slot: Option<u16>,
    /// With the prefix of the database.
    pub(crate) pattern: Vec<u8>,
    /// All keys of that database are deleted, and none is listed.
    pub(crate) is_flush: bool,
    /// The maximum number of results needed.
    pub(crate) limit: usize,
    /// The clock of the node that asks.
    pub(crate) stamp: u64,
}

impl KeyScan {
    /// Lists the matching keys of all served slots.
    pub(crate) fn matching(pattern: Vec<u8>, stamp: u64) -> Self {
        Self { slot: None, pattern, is_flush: false, limit: usize::MAX, stamp }
    }

    /// Asks a group for the page that begins at a place.
    pub(crate) fn page(&self, from: u64) -> Op {
        let Self { slot, pattern, stamp, .. } = self;
        if self.is_flush {
            return Op::Write(flush_page(Database::split(pattern).0, from, *stamp));
        }
        let only = slot.map_or(Only::All, Only::Slot);
        let query = Query::Scan { from, count: SCAN_PAGE_KEYS, only, pattern };
        Op::Read(query.encode(*stamp))
    }
}

/// How the replies of several groups are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merge {
    /// Numbers are added.
    Sum,
    /// Keys are joined.
    Join,
    /// All must have said yes.
    All,
    /// One of the keys that they gave is chosen by this number.
    Any(u64),
    /// Texts are put one after the other.
    Text,
    /// One page of one group's keys, with the next cursor.
    Page,
    /// The reply of the only group.
    One,
    /// The reply is a slot table, which is merged into this node's.
    SlotTable,
}

/// The result of a command handler.
pub(crate) type CommandResult = Result<Action, CommandError>;

impl Call<'_> {
    /// Runs the command's handler, for a connection, a transaction or a script.
    #[inline]
    pub(crate) fn invoke(&mut self) -> CommandResult {
        if self.args.span() > sizes::KEY_BYTES_MAX {
            self.check_sizes()?;
        }
        let is_default = self.session.database() == Database::DEFAULT;
        if !is_default || self.args.may_start_with(Database::PREFIX_START) {
            return self.invoke_in_database();
        }
        (self.spec.handler)(self)
    }

    pub(crate) fn server(&self) -> &Server {
        self.session.server()
    }

    pub(crate) fn writer(&mut self) -> Writer<'_> {
        Writer::new(self.out, self.session.version)
    }

    /// An argument as an integer.
    pub(crate) fn integer(&self, number: usize) -> Result<i64, CommandError> {
        parse_i64(self.args.at(number)).ok_or(CommandError::NOT_AN_INTEGER)
    }

    pub(crate) fn status(&mut self, word: &str) -> CommandResult {
        self.writer().status(word);
        Ok(Action::Replied)
    }

    pub(crate) fn reply_integer(&mut self, n: i64) -> CommandResult {
        self.writer().integer(n);
        Ok(Action::Replied)
    }

    pub(crate) fn reply_bulk(&mut self, bytes: &[u8]) -> CommandResult {
        self.writer().bulk(bytes);
        Ok(Action::Replied)
    }

    pub(crate) fn reply_verbatim(&mut self, text: &str) -> CommandResult {
        self.writer().verbatim(text);
        Ok(Action::Replied)
    }

    pub(crate) fn write(&self, write: &Write<'_>) -> CommandResult {
        Ok(Action::Keyed(Op::Write(write.encode(self.now))))
    }

    pub(crate) fn read(&self, query: &Query<'_>) -> CommandResult {
        Ok(Action::Keyed(Op::Read(query.encode(self.now))))
    }

    pub(crate) fn write_encoded(&self, entry: Bytes) -> CommandResult {
        Ok(Action::Keyed(Op::Write(entry)))
    }

    pub(crate) fn read_encoded(&self, query: Bytes) -> CommandResult {
        Ok(Action::Keyed(Op::Read(query)))
    }

    /// Whether an argument is this word, whatever its case.
    pub(crate) fn is(&self, number: usize, word: &str) -> bool {
        self.args.at(number).eq_ignore_ascii_case(word.as_bytes())
    }
}

/// Executes the subcommand that the second word names.
fn dispatch(call: &mut Call<'_>) -> CommandResult {
    match call.spec.sub(&call.args)? {
        Some(sub) => {
            let position = call.spec.subs.iter().position(|other| other.name == sub.name);
            call.session.activity.subcommand.set(position.unwrap_or(call.spec.subs.len()) as u64);
            // CLIENT LIST must find its own connection up to date.
            call.session.publish_activity(call.spec.number, call.now);
            (sub.handler)(call)
        }
        None => Err(CommandError::arity(call.spec.name)),
    }
}
