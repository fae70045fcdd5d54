//! XACK and XPENDING.

use super::groups::{ALL_IDS, Group, Pending, len};
use super::read::put_id;
use super::{get_group, ids};
use crate::kv::partition::types::{
    Args, Collection, Db, DbMut, Error, Kind, PagesMut, Reply, Result,
};
use crate::kv::partition::work;

pub(super) fn acknowledge(
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let mut count = 0;
    if let Some(mut stream) = db.open(args.at(1), Kind::Stream)?
        && let Some(group) = Group::get(stream.view(), args.at(2))
    {
        let ids = ids::parse_all(args.from(3))?;
        count = ids.into_iter().filter(|id| group.acknowledge(&mut stream, *id)).count();
    }
    reply.integer(count as i64);
    Ok(())
}

pub(super) fn list(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    if args.len() == 3 {
        let (stream, group) = get_group(db, args.at(1), args.at(2))?;
        return summarize(stream, group, args, reply);
    } else if !(6..=9).contains(&args.len()) {
        return Err(Error::SYNTAX);
    }
    let (idle_ms, at) = if args.is(3, "idle") { (args.integer(4)?, 5) } else { (0, 3) };
    if args.len() < at + 3 {
        return Err(Error::SYNTAX);
    }
    let count = args.integer(at + 2)?.max(0) as u64;
    let ids = ids::parse_start(args.at(at))?..=ids::parse_end(args.at(at + 1))?;
    let (stream, group) = get_group(db, args.at(1), args.at(2))?;
    let has_consumer = at + 3 < args.len();
    let ranks = match has_consumer.then(|| group.consumer(stream, args.at(at + 3))) {
        Some(Some(consumer)) => consumer.pending_ranks(stream, ids),
        Some(None) => 0..0,
        None => group.pending_ranks(stream, ids),
    };
    let entries = |ranks| -> Box<dyn Iterator<Item = Pending>> {
        match has_consumer {
            true => Box::new(Pending::owned(stream, group, ranks)),
            false => Box::new(Pending::range(stream, ranks)),
        }
    };
    let now_ms = args.read_time(db.now_ms());
    let put = |reply: &mut Reply<'_>, pending: Pending| {
        reply.array(4);
        put_id(reply, pending.id)?;
        reply.bulk(pending.owner_name(stream))?;
        reply.integer(pending.idle_ms(now_ms) as i64);
        reply.integer(pending.deliveries as i64);
        Ok(())
    };
    if idle_ms <= 0 {
        let count = count.min(len(ranks.clone()));
        reply.array(count as usize);
        return reply.elements(|done| entries(ranks.start + done..ranks.start + count), put);
    }
    let visited = entries(ranks).inspect(|_| args.meter().charge(work::SCAN));
    let idle = visited.filter(|pending| pending.idle_ms(now_ms) >= idle_ms as u64);
    let idle = Vec::from_iter(idle.take(count as usize));
    reply.array(idle.len());
    idle.into_iter().try_for_each(|pending| put(reply, pending))
}

fn summarize(
    stream: Collection<'_>,
    group: Group,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let ranks = group.pending_ranks(stream, ALL_IDS);
    reply.array(4);
    reply.integer(len(ranks.clone()) as i64);
    let mut all = Pending::range(stream, ranks);
    let Some(first) = all.next() else {
        reply.nil();
        reply.nil();
        reply.nil_array();
        return Ok(());
    };
    put_id(reply, first.id)?;
    put_id(reply, all.next_back().unwrap_or(first).id)?;
    let consumers = group.consumers(stream).inspect(|_| args.meter().charge(work::VISIT));
    let counts = consumers.map(|(name, consumer)| (name, consumer.pending_count(stream)));
    let counts = Vec::from_iter(counts.filter(|(_, count)| *count > 0));
    reply.array(counts.len());
    counts.into_iter().try_for_each(|(name, count)| {
        reply.array(2);
        reply.bulk(&name)?;
        reply.bulk(count.to_string().as_bytes())
    })
}
