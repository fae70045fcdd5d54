//! XREADGROUP. It writes its whole reply first, so that one that is too long has no effect.

use std::collections::BTreeMap;
use std::ops::Range;

use super::groups::{Group, Pending};
use super::lag::Extent;
use super::read::{check_timeout, put_entry, put_id, put_stream_header, put_streams_header};
use super::{ids, missing_group, store};
use crate::kv::partition::types::{Args, Collection, DbMut, Error, Kind, Reply, Result};
use crate::kv::partition::work;
use crate::rdb::StreamId;
use crate::spec::stream_options;

/// The new entries of one reply take about this many bytes at most, whatever the COUNT. The streams
/// have equal shares. This bounds the work, and lets a session keep the reply.
pub(in crate::kv) const DELIVERY_BYTES: usize = 2 << 20;
/// The option that lowers the share of each stream. A command across slots is divided with it.
pub(in crate::kv) const SHARE_OPTION: &str = "flare.share";
/// The most pending entries that one reply repeats. The streams have equal shares.
const HISTORY_ENTRIES_MAX: usize = 100_000;
/// The two names are looked up in each stream. They may have this many bytes in all lookups.
const NAME_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
struct Options<'a> {
    /// The names of the group and the consumer.
    names: Option<(&'a [u8], &'a [u8])>,
    count: Option<usize>,
    share: Option<usize>,
    is_unacknowledged: bool,
    keys_at: usize,
}

/// What the command does to one stream.
struct Delivery<'a> {
    key: &'a [u8],
    /// The group after the delivery.
    group: Group,
    is_history: bool,
    /// The entries, as they will be pending.
    entries: Vec<Pending>,
}

/// Replies at once: the connection does the waiting for BLOCK.
pub(super) fn read(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let now_ms = args.write_time(db.now_ms());
    let options = Options::parse(args, now_ms)?;
    let (name, consumer) =
        options.names.ok_or(Error::new("ERR Missing GROUP option for XREADGROUP"))?;
    let (keys, ids) = args.from(options.keys_at).split_at((args.len() - options.keys_at) / 2);
    let share = options.share.unwrap_or(usize::MAX).min(DELIVERY_BYTES / keys.len());
    let count = options.count.unwrap_or(usize::MAX);
    if (name.len() + consumer.len()) * keys.len() > NAME_BYTES_MAX {
        return Err(Error::new(
            "ERR the names of the group and the consumer are too long for this many streams",
        ));
    }
    // A key may be named twice.
    let (mut advanced, mut deliveries) = (BTreeMap::new(), Vec::with_capacity(keys.len()));
    for (&key, id) in keys.iter().zip(ids) {
        let stream = db.view().get(key, Kind::Stream)?;
        let Some((stream, group)) = stream.and_then(|it| Some((it, Group::get(it, name)?))) else {
            return Err(missing_group(key, name, " in XREADGROUP with GROUP option"));
        };
        let (mut group, after) = (advanced.get(key).copied().unwrap_or(group), parse_id(id)?);
        let entries = match after {
            None => new_entries(stream, &mut group, (count, share), now_ms),
            Some(after) => {
                let count = count.min(HISTORY_ENTRIES_MAX.div_ceil(keys.len()));
                let ranks = history(stream, group, consumer, after, count);
                Pending::owned(stream, group, ranks).collect()
            }
        };
        advanced.extend((keys.len() > 1).then_some((key, group)));
        deliveries.push((stream, Delivery { key, group, is_history: after.is_some(), entries }));
    }
    let is_listed = |it: &&(_, Delivery<'_>)| it.1.is_history || !it.1.entries.is_empty();
    put_streams_header(reply, deliveries.iter().filter(is_listed).count());
    for (stream, delivery) in &mut deliveries {
        delivery.put(*stream, now_ms, reply)?;
    }
    for delivery in Vec::from_iter(deliveries.into_iter().map(|(_, delivery)| delivery)) {
        let Delivery { key, group, is_history, mut entries } = delivery;
        let Some(mut stream) = db.open(key, Kind::Stream)? else { continue };
        if !is_history {
            group.store(&mut stream, name);
            entries.retain(|_| !options.is_unacknowledged);
        }
        let active_ms = (!is_history && !entries.is_empty()).then_some(now_ms);
        let owner = group.touch_consumer(&mut stream, consumer, now_ms, active_ms);
        args.meter().charge(work::PENDING_CHANGE * entries.len() as u64);
        entries.into_iter().for_each(|pending| group.assign(&mut stream, owner, pending));
    }
    Ok(())
}

/// Returns `None` for `>`, which asks for new entries.
pub(in crate::kv) fn parse_id(text: &[u8]) -> Result<Option<StreamId>> {
    let meaningless = |id: char| {
        Err(Error::from(format!(
            "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The {id} ID would just return an empty result set."
        )))
    };
    match text {
        b">" => Ok(None),
        b"$" => meaningless('$'),
        b"+" => meaningless('+'),
        _ => ids::parse(text).map(Some),
    }
}

/// Selects the entries after the group's last one, and moves the group past them.
fn new_entries(
    stream: Collection<'_>,
    group: &mut Group,
    (count, mut room): (usize, usize),
    now_ms: u64,
) -> Vec<Pending> {
    let (extent, mut entries) = (Extent::of(stream), Vec::new());
    for entry in
        store::range(stream, store::rank_after(stream, group.last_id)..u64::MAX).take(count)
    {
        let bytes = entry.reply_bytes();
        if bytes > room && !entries.is_empty() {
            break;
        }
        room = room.saturating_sub(bytes);
        extent.advance(group, entry.id());
        entries.push(Pending::new(entry.id(), now_ms, 1));
    }
    entries
}

/// Returns the ranks of the consumer's pending entries after an ID.
fn history(
    stream: Collection<'_>,
    group: Group,
    consumer: &[u8],
    after: StreamId,
    count: usize,
) -> Range<u64> {
    let Some((consumer, first)) = group.consumer(stream, consumer).zip(after.next()) else {
        return 0..0;
    };
    let ranks = consumer.pending_ranks(stream, first..=StreamId::MAX);
    ranks.start..ranks.end.min(ranks.start.saturating_add(count as u64))
}

impl Delivery<'_> {
    /// Writes the stream's part of the reply, and counts the repeated deliveries.
    fn put(&mut self, stream: Collection<'_>, now_ms: u64, reply: &mut Reply<'_>) -> Result<()> {
        let count = self.entries.len();
        if !self.is_history {
            let Some(first) = self.entries.first().map(|it| store::rank(stream, it.id)) else {
                return Ok(());
            };
            put_stream_header(reply, self.key, count)?;
            let mut entries = store::range(stream, first..first + count as u64);
            return entries.try_for_each(|entry| put_entry(reply, entry));
        }
        put_stream_header(reply, self.key, count)?;
        for pending in &mut self.entries {
            match store::find(stream, pending.id) {
                Some(entry) => {
                    put_entry(reply, entry)?;
                    (pending.delivered_ms, pending.deliveries) = (now_ms, pending.deliveries + 1);
                }
                None => {
                    reply.array(2);
                    put_id(reply, pending.id)?;
                    reply.nil_array();
                }
            }
        }
        Ok(())
    }
}

impl<'a> Options<'a> {
    fn parse(args: &Args<'a>, now_ms: u64) -> Result<Self> {
        let mut options = Self::default();
        let positive =
            |at| Ok::<_, Error>(usize::try_from(args.integer(at)?).ok().filter(|it| *it > 0));
        for at in stream_options(true, args.len(), &|at| args.at(at)) {
            match args.len() - at - 1 {
                _ if args.is(at, "noack") => options.is_unacknowledged = true,
                2.. if args.is(at, "group") => {
                    options.names = Some((args.at(at + 1), args.at(at + 2)))
                }
                1.. if args.is(at, "count") => options.count = positive(at + 1)?,
                1.. if args.is(at, SHARE_OPTION) => options.share = positive(at + 1)?,
                1.. if args.is(at, "block") => check_timeout(args, at + 1, now_ms)?,
                words @ 1.. if args.is(at, "streams") && words % 2 == 0 => {
                    return Ok(Self { keys_at: at + 1, ..options });
                }
                1.. if args.is(at, "streams") => {
                    return Err(Error::new(
                        "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID \
                         or '>' must be specified.",
                    ));
                }
                _ => break,
            }
        }
        Err(Error::SYNTAX)
    }
}
