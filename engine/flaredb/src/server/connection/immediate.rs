//! Answers a read while it is parsed, if its groups are on this core and no reply is pending.
//!
//! Any read can be answered after its handler has encoded it. Consecutive GETs also skip the
//! handler, allocate nothing and have their keys prefetched together. A read that the engine
//! declines becomes an ordinary request.

use std::iter::once;

use engine::{GroupId, LocalReader, LocalReply, ProtocolContext};

use super::reply_queue::{LONG_BYTES_MIN, is_behind};
use super::timing::CommandTrace;
use super::{Connection, State};
use crate::command::session::Span;
use crate::command::{self, SPECS, Spec};
use crate::database::Database;
use crate::kv::{Answer, Query, later, query};
use crate::resp::Writer;
use crate::resp::parser::parse_get;
use crate::server::render;
use crate::slots::{Route, slot_of};

/// The GETs whose keys are prefetched together.
const GETS_MAX: usize = 32;
/// A GET of a longer key goes through its handler. This bounds the buffer of the queries.
const GET_KEY_BYTES_MAX: usize = 256;
/// An MGET or EXISTS across slots with more keys runs as a job.
const KEYS_MAX: usize = 256;

/// Declines every read.
pub(super) struct NoReader;

impl LocalReader for NoReader {
    fn read_now(&mut self, _: GroupId, _: &[u8]) -> Option<LocalReply<'_>> {
        None
    }
}

/// A GET that is parsed but still in the input.
#[derive(Clone, Copy, Default)]
struct Get {
    group: GroupId,
    /// Its start and end in the buffer of the queries.
    query: (u16, u16),
    input_bytes: u16,
}

impl Get {
    fn query(self, queries: &[u8]) -> &[u8] {
        &queries[usize::from(self.query.0)..usize::from(self.query.1)]
    }
}

/// Prefetches the keys of each group that has several.
fn prefetch(gets: &[Get], queries: &[u8], reader: &mut dyn LocalReader) {
    for (index, first) in gets.iter().enumerate() {
        let is_same = |other: &Get| other.group == first.group;
        if !gets[..index].iter().any(is_same) && gets[index + 1..].iter().any(is_same) {
            let of_group = gets[index..].iter().filter(|get| is_same(get));
            reader.prefetch_reads(first.group, &mut of_group.map(|get| get.query(queries)));
        }
    }
}

impl Connection {
    /// Whether a reply may go straight to the output.
    #[inline]
    fn may_reply_now(&self, context: &mut ProtocolContext<'_>) -> bool {
        self.queue.is_empty()
            && !self.order.has_fences()
            && !self.is_muted()
            && !is_behind(context)
            && !context.is_over_soft_output_limit()
    }

    /// Returns the group of a slot, if it belongs to this core and the slot is not in transit.
    #[inline]
    fn local_group(&self, slot: u16, context: &ProtocolContext<'_>) -> Option<GroupId> {
        let route = self.server.slot_table().route(slot);
        let is_local = context.view().shard_of(route.group()) == self.shard;
        (is_local && !route.is_in_transit()).then_some(route.group())
    }

    /// Tries to answer the current command, which has been admitted and routed. Its reply may have
    /// up to `values` values. Returns whether it did.
    pub(super) fn answer_now(
        &mut self,
        query: &[u8],
        span: Span,
        values: usize,
        context: &mut ProtocolContext<'_>,
        reader: &mut dyn LocalReader,
    ) -> bool {
        self.reads_immediately = match span {
            Span::One(slot) => {
                reader.may_read(self.server.slot_table().route(slot).group())
                    && self.answer_in_slot(slot, query, values, context, reader)
            }
            Span::Many => {
                self.may_reply_now(context) && self.answer_across_slots(query, context, reader)
            }
            Span::None => false,
        };
        self.reads_immediately
    }

    #[inline(never)]
    fn answer_in_slot(
        &mut self,
        slot: u16,
        query: &[u8],
        values: usize,
        context: &mut ProtocolContext<'_>,
        reader: &mut dyn LocalReader,
    ) -> bool {
        let group = self.local_group(slot, context);
        let Some(group) = group.filter(|_| self.may_reply_now(context)) else { return false };
        let lookups = self.server.gauges(group).map(|it| (it.hits.read(), it.misses.read()));
        let is_answered = self.answer_from(group, query, values, context, reader);
        if let Some(lookups) = lookups.filter(|_| !is_answered) {
            self.restore_lookups(group, lookups);
        }
        is_answered
    }

    /// Takes back the keyspace hits and misses of a read that will run again as a request.
    fn restore_lookups(&self, group: GroupId, (hits, misses): (u64, u64)) {
        if let Some(gauges) = self.server.gauges(group) {
            gauges.hits.set(hits);
            gauges.misses.set(misses);
        }
    }

    #[inline(always)]
    fn answer_from(
        &mut self,
        group: GroupId,
        query: &[u8],
        values: usize,
        context: &mut ProtocolContext<'_>,
        reader: &mut dyn LocalReader,
    ) -> bool {
        let Some(reply) = reader.read_now(group, query) else { return false };
        let view = context.view();
        let informs_followers = self.session.read_only && !self.session.standalone;
        if informs_followers && view.leader(group) == Some(view.node()) {
            // Followers without a lease judge their staleness by the group clock.
            self.advance_idle_clock(group, self.staleness_max() / 2, context);
        }
        if reply.len() > LONG_BYTES_MIN {
            self.queue_long_reply(reply, values, context);
        } else {
            let writer = &mut Writer::new(context.output(), self.session.version);
            render::answer(Answer::decode(&reply), writer, self.server.client_counters(self.shard));
            self.record_reply(values, reply.len(), context);
        }
        true
    }

    /// The queue applies the reply limit, and sends a long string in pieces.
    #[cold]
    fn queue_long_reply(
        &mut self,
        reply: LocalReply<'_>,
        values: usize,
        context: &mut ProtocolContext<'_>,
    ) {
        let ticket = self.ticket();
        self.push(0, Route::default(), values, false, State::Outstanding);
        self.finish(ticket, Ok(reply.into_bytes()), context);
    }

    #[inline(always)]
    fn record_reply(&mut self, values: usize, bytes: usize, context: &ProtocolContext<'_>) {
        self.budget.add(values as u32);
        self.budget.done(values as u32, bytes);
        self.record_latency(&self.trace, context);
        self.sample_keys(&self.trace, bytes, context.unix_micros());
    }

    /// Answers MGET or EXISTS key by key. That is atomic: no entry is applied meanwhile, and a key
    /// that a transaction has locked is declined.
    #[inline(never)]
    fn answer_across_slots(
        &mut self,
        query: &[u8],
        context: &mut ProtocolContext<'_>,
        reader: &mut dyn LocalReader,
    ) -> bool {
        let (stamp, keys, returns_values) = match Query::decode(query) {
            Some((stamp, Query::Many(keys))) if keys.len() <= KEYS_MAX => (stamp, keys, true),
            Some((stamp, Query::Count(keys))) if keys.len() <= KEYS_MAX => (stamp, keys, false),
            _ => return false,
        };
        let groups = keys.iter().map(|key| self.local_group(slot_of(key), context));
        let Some(groups) = groups.collect::<Option<Vec<_>>>() else { return false };
        let mut writer = Writer::new(context.output(), self.session.version);
        let (start, mut bytes, mut count) = (writer.out.len(), 0, 0);
        if returns_values {
            writer.array(keys.len());
        }
        for (key, group) in keys.iter().zip(&groups) {
            let query = match returns_values {
                true => query::many(stamp, once(key)),
                false => query::count(stamp, once(key)),
            };
            let reply = reader.read_now(*group, &query);
            bytes += reply.as_deref().map_or(0, <[u8]>::len);
            match reply.as_deref().filter(|_| bytes <= LONG_BYTES_MIN).and_then(Answer::decode) {
                Some(Answer::Array(value)) => writer.bulk_or_nil(value.iter().next().flatten()),
                Some(Answer::Integer(found)) => count += found,
                _ => {
                    writer.out.truncate(start);
                    return false;
                }
            }
        }
        if !returns_values {
            writer.integer(count);
        }
        if groups.iter().any(|group| *group != groups[0]) {
            self.server.counters(self.shard).cross_group_commands.add(1);
        }
        self.record_reply(keys.len(), bytes, context);
        true
    }

    /// Answers up to `commands_max` GETs at the start of `input`. Returns their number and size.
    #[inline(never)]
    pub(super) fn answer_gets(
        &mut self,
        input: &[u8],
        commands_max: u64,
        context: &mut ProtocolContext<'_>,
        reader: &mut dyn LocalReader,
    ) -> (u64, usize) {
        if parse_get(input).is_none() || !self.may_reply_now(context) {
            return (0, 0);
        }
        self.now = later(self.now, context.unix_ms());
        let last = SPECS.get(usize::from(self.trace.command)).filter(|last| last.name == "get");
        let spec = last.or_else(|| command::find(b"get"));
        let Some(spec) = spec.filter(|spec| self.may_skip_handler(spec)) else { return (0, 0) };
        self.trace = CommandTrace::without_words(spec, context.unix_micros());
        let mut queries = std::mem::take(&mut self.scratch);
        let gets = &mut [Get::default(); GETS_MAX][..GETS_MAX.min(commands_max as usize)];
        let parsed = self.parse_gets(input, gets, &mut queries, context);
        prefetch(&gets[..parsed], &queries, reader);
        let (mut commands, mut bytes) = (0, 0);
        for get in &gets[..parsed] {
            let has_room = self.queue.is_empty() && !is_behind(context);
            if !(has_room && self.answer_from(get.group, get.query(&queries), 1, context, reader)) {
                self.reads_immediately = false;
                break;
            }
            commands += 1;
            bytes += usize::from(get.input_bytes);
        }
        queries.clear();
        self.scratch = queries;
        (commands, bytes)
    }

    /// Whether [`Connection::execute`] would do no more for a GET than to route and encode it.
    fn may_skip_handler(&self, spec: &Spec) -> bool {
        self.session.is_unrestricted()
            && self.session.transaction.is_none()
            && self.session.database() == Database::DEFAULT
            && !self.pubsub.concerns(spec)
            && !self.server.pubsub().has_monitors()
            && !self.needs_words()
    }

    /// Fills `gets` with the first commands that this core may answer, and returns their number.
    fn parse_gets(
        &self,
        mut input: &[u8],
        gets: &mut [Get],
        queries: &mut Vec<u8>,
        context: &ProtocolContext<'_>,
    ) -> usize {
        let (view, key_bytes_max) =
            (context.view(), GET_KEY_BYTES_MAX.min(self.limits().bulk_bytes_max));
        let needs_leader = !(self.session.standalone || self.session.read_only);
        for (parsed, get) in gets.iter_mut().enumerate() {
            let Some((key, length)) = parse_get(input) else { return parsed };
            if key.len() > key_bytes_max || key.first() == Some(&Database::PREFIX_START) {
                return parsed;
            }
            let Some(group) = self.local_group(slot_of(key), context) else { return parsed };
            if needs_leader && view.leader(group) != Some(view.node()) {
                return parsed;
            }
            let start = queries.len() as u16;
            query::put_get(queries, self.now, key);
            *get = Get { group, query: (start, queries.len() as u16), input_bytes: length as u16 };
            input = &input[length..];
        }
        gets.len()
    }
}
