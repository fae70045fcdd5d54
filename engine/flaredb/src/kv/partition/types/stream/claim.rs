//! XCLAIM and XAUTOCLAIM. They write their whole reply first, so that one that is too long has no
//! effect.

use std::collections::BTreeMap;

use super::deliver::DELIVERY_BYTES;
use super::groups::Pending;
use super::read::{put_entry, put_id};
use super::store::{self, Entry};
use super::{get_group, ids, open_group, quote};
use crate::kv::partition::types::{Args, DbMut, Error, Reply, Result};
use crate::kv::partition::work;
use crate::rdb::StreamId;

const DEFAULT_COUNT: usize = 100;
/// XAUTOCLAIM visits this many pending entries for each one that it may claim.
const VISITS_PER_CLAIM: usize = 10;
/// It never visits more than this. Its cursor lets the client continue.
const VISITS_MAX: usize = 100_000;
/// The highest COUNT that Redis accepts.
const COUNT_MAX: i64 = i64::MAX / 16;

/// The effect of either command.
#[derive(Default)]
struct Claims {
    /// The new state of each claimed entry.
    claimed: BTreeMap<StreamId, Pending>,
    /// The pending entries that the stream no longer has.
    deleted: Vec<StreamId>,
    last_id: StreamId,
}

/// The options of XCLAIM.
#[derive(Default)]
struct Options {
    creates: bool,
    has_only_ids: bool,
    delivered_ms: Option<i64>,
    deliveries: Option<u64>,
    last_id: StreamId,
}

pub(super) fn claim(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (view, now_ms) = (db.view(), args.write_time(db.now_ms()));
    let (stream, group) = get_group(&view, args.at(1), args.at(2))?;
    let idle_ms = min_idle_ms(args, "XCLAIM")?;
    let ids = Vec::from_iter(args.from(5).iter().map_while(|id| ids::parse(id).ok()));
    let options = Options::parse(args, 5 + ids.len(), now_ms)?;
    let given_ms = options.delivered_ms.and_then(|at| u64::try_from(at).ok());
    let delivered_ms = given_ms.unwrap_or(now_ms).min(now_ms);
    let (mut claims, mut entries) =
        (Claims { last_id: options.last_id, ..Claims::default() }, vec![]);
    for id in ids {
        let Some(entry) = store::find(stream, id) else {
            claims.deleted.push(id);
            continue;
        };
        let earlier = match claims.claimed.get(&id).copied().or_else(|| group.pending(stream, id)) {
            Some(pending) if pending.idle_ms(now_ms) >= idle_ms => pending.deliveries,
            None if options.creates => 1,
            _ => continue,
        };
        let deliveries = options.deliveries.unwrap_or(earlier + u64::from(!options.has_only_ids));
        claims.claimed.insert(id, Pending::new(id, delivered_ms, deliveries));
        entries.push(entry);
    }
    put_entries(reply, &entries, options.has_only_ids)?;
    claims.apply(db, args, now_ms)
}

pub(super) fn auto_claim(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (idle_ms, start) = (min_idle_ms(args, "XAUTOCLAIM")?, ids::parse_start(args.at(5))?);
    let (mut count, mut has_only_ids, mut at) = (DEFAULT_COUNT, false, 6);
    while at < args.len() {
        if at + 1 < args.len() && args.is(at, "count") {
            let given = args.integer(at + 1).ok().filter(|it| (1..=COUNT_MAX).contains(it));
            (count, at) = (given.ok_or(Error::new("ERR COUNT must be > 0"))? as usize, at + 2);
        } else if args.is(at, "justid") {
            (has_only_ids, at) = (true, at + 1);
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let (view, now_ms) = (db.view(), args.write_time(db.now_ms()));
    let (stream, group) = get_group(&view, args.at(1), args.at(2))?;
    let mut candidates = Pending::range(stream, group.pending_ranks(stream, start..=StreamId::MAX));
    let (mut claims, mut entries, mut bytes) = (Claims::default(), Vec::new(), 0);
    for pending in candidates.by_ref().take(VISITS_MAX.min(VISITS_PER_CLAIM * count)) {
        let Pending { id, deliveries, .. } = pending;
        args.meter().charge(work::VISIT);
        match store::find(stream, id) {
            None => claims.deleted.push(id),
            Some(entry) if pending.idle_ms(now_ms) >= idle_ms => {
                let deliveries = deliveries + u64::from(!has_only_ids);
                claims.claimed.insert(id, Pending::new(id, now_ms, deliveries));
                bytes += if has_only_ids { 0 } else { entry.reply_bytes() };
                entries.push(entry);
            }
            Some(_) => {}
        }
        if entries.len() + claims.deleted.len() == count || bytes >= DELIVERY_BYTES {
            break;
        }
    }
    reply.array(3);
    put_id(reply, candidates.next().map_or(StreamId::MIN, |pending| pending.id))?;
    put_entries(reply, &entries, has_only_ids)?;
    reply.array(claims.deleted.len());
    claims.deleted.iter().try_for_each(|id| put_id(reply, *id))?;
    drop(candidates);
    claims.apply(db, args, now_ms)
}

fn min_idle_ms(args: &Args<'_>, command: &str) -> Result<u64> {
    let invalid = |_| Error::from(format!("ERR Invalid min-idle-time argument for {command}"));
    Ok(args.integer(4).map_err(invalid)?.max(0) as u64)
}

fn put_entries(reply: &mut Reply<'_>, entries: &[Entry<'_>], has_only_ids: bool) -> Result<()> {
    reply.array(entries.len());
    entries.iter().try_for_each(|entry| match has_only_ids {
        true => put_id(reply, entry.id()),
        false => put_entry(reply, *entry),
    })
}

impl Claims {
    fn apply(self, db: &mut DbMut<'_>, args: &Args<'_>, now_ms: u64) -> Result<()> {
        let (mut stream, mut group) = open_group(db, args.at(1), args.at(2))?;
        if self.last_id > group.last_id {
            group.last_id = self.last_id;
            group.store(&mut stream, args.at(2));
        }
        let changes = self.claimed.len() + self.deleted.len();
        args.meter().charge(work::PENDING_CHANGE * changes as u64);
        let active_ms = (!self.claimed.is_empty()).then_some(now_ms);
        let owner = group.touch_consumer(&mut stream, args.at(3), now_ms, active_ms);
        self.deleted.into_iter().for_each(|id| _ = group.acknowledge(&mut stream, id));
        self.claimed.into_values().for_each(|pending| group.assign(&mut stream, owner, pending));
        Ok(())
    }
}

impl Options {
    fn parse(args: &Args<'_>, mut at: usize, now_ms: u64) -> Result<Self> {
        let mut options = Self::default();
        while at < args.len() {
            let has = |name| at + 1 < args.len() && args.is(at, name);
            let number = |name: &str| {
                let invalid = format!("ERR Invalid {name} option argument for XCLAIM");
                args.integer(at + 1).map_err(|_| Error::from(invalid))
            };
            let is_flag = args.is(at, "force") || args.is(at, "justid");
            if is_flag {
                options.creates |= args.is(at, "force");
                options.has_only_ids |= args.is(at, "justid");
            } else if has("idle") {
                options.delivered_ms = Some((now_ms as i64).saturating_sub(number("IDLE")?));
            } else if has("time") {
                options.delivered_ms = Some(number("TIME")?);
            } else if has("retrycount") {
                options.deliveries = u64::try_from(number("RETRYCOUNT")?).ok();
            } else if has("lastid") {
                options.last_id = ids::parse(args.at(at + 1))?;
            } else {
                return Err(
                    format!("ERR Unrecognized XCLAIM option '{}'", quote(args.at(at))).into()
                );
            }
            at += if is_flag { 1 } else { 2 };
        }
        Ok(options)
    }
}
