//! GEOSEARCH, GEORADIUS and their variants.

use super::grid::Point;
use super::options::{Form, Options};
use super::{put_distance, put_point};
use crate::kv::partition::types::set::batch::Batch;
use crate::kv::partition::types::set::member::Member;
use crate::kv::partition::types::zset::access::{get, store_at};
use crate::kv::partition::types::{Args, Db, DbMut, Reply, Result};
use crate::kv::partition::work;

struct Found<'a> {
    member: Member<'a>,
    score: f64,
    /// In the unit of the command.
    distance: f64,
}

fn search<'s, 'a>(
    form: Form,
    may_store: bool,
    db: &Db<'s>,
    args: &Args<'a>,
) -> Result<(Options<'a>, Vec<Found<'s>>)> {
    let set = get(db, args.at(form.key_at()))?;
    let (options, mut found) = (Options::parse(form, may_store, set, args)?, Vec::new());
    let (Some(set), Some(center), Some((shape, unit))) = (set, options.center, options.shape)
    else {
        return Ok((options, found));
    };
    let count = options.count.unwrap_or(usize::MAX);
    let (enough, mut visits) = (if options.takes_any { count } else { usize::MAX }, 0);
    for scores in shape.scores(center) {
        let [start, end] = [scores.start, scores.end].map(|it| set.count_below_score(it, false));
        // Without ANY, an area with too many members is refused before they are read.
        args.meter().check_visits(visits + if options.takes_any { 0 } else { end - start }, 0)?;
        for (member, score) in set.range(start..end, false) {
            if found.len() == enough {
                break;
            }
            visits += 1;
            args.meter().check_visits(visits, 0)?;
            let distance = shape.distance_if_inside(center, Point::of_score(score));
            found.extend(distance.map(|it| Found { member, score, distance: it / unit }));
        }
    }
    args.meter().charge(work::VISIT * visits);
    let nearest_first = (options.count.is_some() && !options.takes_any).then_some(false);
    match options.is_descending.or(nearest_first) {
        Some(false) => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
        Some(true) => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        None => {}
    }
    found.truncate(count);
    Ok((options, found))
}

fn put_found(options: &Options<'_>, found: &[Found<'_>], reply: &mut Reply<'_>) -> Result<()> {
    reply.array(found.len());
    for Found { member, score, distance } in found {
        if options.details() > 0 {
            reply.array(1 + options.details());
        }
        reply.bulk(member)?;
        if options.with_distance {
            put_distance(*distance, reply)?;
        }
        if options.with_hash {
            reply.integer(*score as i64);
        }
        if options.with_point {
            put_point(Point::of_score(*score), reply);
        }
    }
    Ok(())
}

pub(super) fn read(form: Form, db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (options, found) = search(form, false, db, args)?;
    put_found(&options, &found, reply)
}

pub(super) fn write(
    form: Form,
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let (options, found) = search(form, true, &db.view(), args)?;
    let Some(destination) = options.destination else { return put_found(&options, &found, reply) };
    let score = |it: &Found<'_>| if options.stores_distance { it.distance } else { it.score };
    let scored = found.iter().map(|it| (it.member, score(it)));
    let mut batch = Batch::copy(found.len() as u64, scored, args.meter())?;
    batch.sort(0..batch.len(), |a, b| a.1.total_cmp(&b.1).then_with(|| a.0.cmp(b.0)));
    store_at(db, destination, &batch, args.meter(), reply);
    Ok(())
}
