//! A collection command as a log entry or a query.
//!
//! Operands, with sizes in bytes: family (1), command number (1), RESP version (1), a parameter
//! (varint), then the length-prefixed arguments without the command's name. The parameter is the
//! seed of a `RANDOM` command, the string limit of a `SIZED` one, or the time of an exact form.
//!
//! Since command version 9, the top bit of the family selects [`Limits::BULK`]. Earlier versions do
//! not know such a family, so their replicas stop there. Version 8 added 4 to the RESP version for
//! [`Limits::RAISED`]. That form is only read, because earlier versions would skip the entry.
//!
//! Since version 12, the second bit of the family makes an older stream command see consumer
//! groups.

use std::iter::once;

use bytes::Bytes;

use super::args::Context;
use super::command::Run;
use super::{Args, Command, CommandId, Db, DbMut, Error, Family, Limits, Reply, Suspended};
use crate::kv::format::codec::{
    HEADER_BYTES, Reader, bytes_size, header, put_bytes, put_varint, start,
};
use crate::kv::format::entry::UNSTAGED_BYTES_MAX;
use crate::kv::format::versions::{
    BULK_VERSION, COLLECTION_VERSION, GROUPS_VERSION, LARGE_VERSION, WORK_VERSION,
};
use crate::kv::format::{List, entry, query};
use crate::kv::partition::Partition;
use crate::spec::{Keys, RANDOM, SIZED};

/// The flag of command version 8, in the RESP version.
const RAISED: u8 = 4;
/// The flag of command version 9, in the family.
const BULK: u8 = 0x80;
/// The flag of command version 12, in the family.
const SEES_GROUPS: u8 = 0x40;

/// A decoded collection command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation<'a> {
    id: CommandId,
    is_resp3: bool,
    limits: &'static Limits,
    context: Context,
    args: List<'a>,
}

impl<'a> Operation<'a> {
    /// Encodes a log entry if the command writes, and otherwise a query. `args` exclude the name.
    pub(crate) fn encode<'w>(
        id: CommandId,
        is_resp3: bool,
        parameter: impl FnOnce() -> u64,
        stamp: u64,
        args: impl Iterator<Item = &'w [u8]> + Clone,
    ) -> Bytes {
        let parameter = if id.command().has(RANDOM | SIZED) { parameter() } else { 0 };
        Self::encode_in(Context { stamp, parameter, sees_groups: false }, id, is_resp3, args)
    }

    pub(super) fn encode_in<'w>(
        Context { stamp, parameter, sees_groups }: Context,
        id: CommandId,
        is_resp3: bool,
        args: impl Iterator<Item = &'w [u8]> + Clone,
    ) -> Bytes {
        let operation = if id.command().writes() { entry::COLLECTION } else { query::COLLECTION };
        let size =
            3 + if parameter > 0 { 10 } else { 1 } + args.clone().map(bytes_size).sum::<usize>();
        let mut out = start(operation, stamp, size);
        let family = id.family() as u8 | if sees_groups { SEES_GROUPS } else { 0 };
        out.extend_from_slice(&[family, id.number(), 2 + u8::from(is_resp3)]);
        put_varint(&mut out, parameter);
        args.for_each(|arg| put_bytes(&mut out, arg));
        out.into()
    }

    /// Gives an encoded command the limits of command version 9. Every node must support them.
    pub(crate) fn with_bulk_limits(data: Bytes) -> Bytes {
        let mut data = Vec::from(data);
        data[HEADER_BYTES] |= BULK;
        data.into()
    }

    /// Whether an encoded command predates consumer groups, and they could change its result.
    pub(crate) fn may_see_groups(id: CommandId, data: &[u8]) -> bool {
        let test = id.command().sees_groups_if;
        test.is_some_and(|test| Operation::of_request(data).is_some_and(|it| test(&it.args())))
    }

    /// Makes such a command see the groups. Every node must support them.
    pub(crate) fn seeing_groups(data: Bytes) -> Bytes {
        let mut data = Vec::from(data);
        data[HEADER_BYTES] |= SEES_GROUPS;
        data.into()
    }

    /// Decodes a log entry into its timestamp and command.
    pub(crate) fn of_entry(data: &'a [u8]) -> Option<(u64, Self)> {
        Self::decode(data, entry::COLLECTION).filter(|(_, it)| it.command().writes())
    }

    /// Decodes a query into its timestamp and command.
    pub(crate) fn of_query(data: &'a [u8]) -> Option<(u64, Self)> {
        Self::decode(data, query::COLLECTION).filter(|(_, it)| !it.command().writes())
    }

    /// The command version that introduced the command, or `None` if this build does not have it.
    pub(in crate::kv) fn version(data: &[u8]) -> Option<u8> {
        match header(data) {
            Some((_, _, [family, number, rest @ ..])) => {
                let command = id_of(*family, *number)?.command();
                // Earlier versions lower this limit on the length of a string.
                let string_bytes = || Reader(rest.get(1..)?).varint();
                let is_large =
                    command.has(SIZED) && string_bytes() > Some(UNSTAGED_BYTES_MAX as u64);
                let since = command.since().max(if is_large { LARGE_VERSION } else { 0 });
                let since =
                    if family & SEES_GROUPS != 0 { since.max(GROUPS_VERSION) } else { since };
                Some(since.max(limits_of(*family, rest.first().copied().unwrap_or(0)).0))
            }
            _ => Some(COLLECTION_VERSION),
        }
    }

    fn decode(data: &'a [u8], expected: u8) -> Option<(u64, Self)> {
        let (_, stamp, operands) = header(data).filter(|(operation, ..)| *operation == expected)?;
        let mut reader = Reader(operands);
        let (family, number) = (reader.u8()?, reader.u8()?);
        let resp = reader.u8().filter(|resp| matches!(resp & !RAISED, 2 | 3))?;
        let (id, is_resp3) = (id_of(family, number)?, resp & !RAISED == 3);
        let (_, limits) = limits_of(family, resp);
        let (parameter, args) = (reader.varint()?, reader.list()?);
        let is_valid = id.command().allows(args.len() + 1);
        let context = Context { stamp, parameter, sees_groups: family & SEES_GROUPS != 0 };
        is_valid.then_some((stamp, Self { id, is_resp3, limits, context, args }))
    }

    /// Whether an entry is a command that can be [prepared](super::preparation).
    #[inline]
    pub(in crate::kv) fn may_run_in_steps(data: &[u8]) -> bool {
        let Some((entry::COLLECTION, _, &[family, number, ..])) = header(data) else {
            return false;
        };
        id_of(family, number).is_some_and(|id| id.command().large_removal.is_some())
    }

    pub(super) fn has_same_effect(&self, other: &Operation<'_>) -> bool {
        (self.id, self.limits, self.context.parameter)
            == (other.id, other.limits, other.context.parameter)
            && self.args.iter().eq(other.args.iter())
    }

    pub(crate) fn id(&self) -> CommandId {
        self.id
    }

    pub(crate) fn command(&self) -> &'static Command {
        self.id.command()
    }

    pub(in crate::kv) fn sees_groups(&self) -> bool {
        self.context.sees_groups
    }

    pub(super) fn context(&self) -> Context {
        self.context
    }

    pub(crate) fn is_resp3(&self) -> bool {
        self.is_resp3
    }

    pub(crate) fn args(&self) -> Args<'a> {
        let words = once(self.command().name.as_bytes()).chain(self.args.iter());
        Args::new(words, self.context, self.limits)
    }

    /// The key of a command that always has exactly one.
    #[inline]
    pub(crate) fn only_key(&self) -> Option<&'a [u8]> {
        self.args.iter().next().filter(|_| self.command().keys == Keys::FIRST)
    }

    /// The keys, in the order of the arguments.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let args = self.args();
        let positions = self.command().keys.positions(args.len(), &|at| args.at(at));
        positions.map(move |at| args.at(at))
    }

    /// Returns the reply to a command whose key arguments are malformed.
    pub(crate) fn reply_without_keys(&self) -> Vec<u8> {
        let mut reply = Vec::new();
        self.apply(&mut Partition::scratch(0, 0), &mut reply);
        reply
    }

    /// Runs the command at the partition's clock.
    pub(in crate::kv) fn apply(&self, partition: &mut Partition, out: &mut Vec<u8>) {
        self.apply_within(partition, usize::MAX, out);
    }

    /// Like [`Operation::apply`], but a write fails if its reply would exceed `room` bytes.
    pub(in crate::kv) fn apply_within(
        &self,
        partition: &mut Partition,
        room: usize,
        out: &mut Vec<u8>,
    ) {
        let Run::Write(run) = self.command().run else {
            return self.answer(partition, partition.clock.now, out);
        };
        if partition.preparation.is_some() && partition.apply_prepared(self, out).is_some() {
            return;
        }
        let (mut db, args) = (DbMut::new(partition), self.args());
        Reply::build(out, self.is_resp3, |reply| {
            reply.limit(room);
            run(&mut db, &args, reply)
        });
        partition.work.add(args.meter().work());
    }

    /// Runs a read at a time of the partition's clock.
    pub(in crate::kv) fn answer(&self, partition: &Partition, time: u64, out: &mut Vec<u8>) {
        Reply::build(out, self.is_resp3, |reply| self.read(partition, time, reply));
    }

    /// Runs one step of a read at the partition's clock; see [`Reply::build_step`].
    pub(in crate::kv) fn answer_step(
        &self,
        partition: &Partition,
        from: Option<Suspended>,
        out: &mut Vec<u8>,
    ) -> Option<Suspended> {
        let read = |reply: &mut Reply<'_>| self.read(partition, partition.clock.now, reply);
        Reply::build_step(out, self.is_resp3, from, read)
    }

    fn read(&self, partition: &Partition, time: u64, reply: &mut Reply<'_>) -> super::Result<()> {
        let Run::Read(run) = self.command().run else {
            return Err(Error::new("ERR a query cannot write"));
        };
        let args = self.args();
        let result = run(&Db::new(partition, time), &args, reply);
        partition.work.add(args.meter().work());
        result
    }
}

/// Returns the limits that the flags select, after the command version that introduced them.
fn limits_of(family: u8, resp: u8) -> (u8, &'static Limits) {
    if family & BULK != 0 {
        (BULK_VERSION, Limits::BULK)
    } else if matches!(resp ^ RAISED, 2 | 3) {
        (WORK_VERSION, Limits::RAISED)
    } else {
        (COLLECTION_VERSION, Limits::ORIGINAL)
    }
}

fn id_of(family: u8, number: u8) -> Option<CommandId> {
    CommandId::new(*Family::ALL.get(usize::from(family & !(BULK | SEES_GROUPS)))?, number)
}
