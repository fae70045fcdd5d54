//! Geospatial indexes: sorted sets whose scores are 52-bit geohashes.

mod grid;
mod options;
mod search;

use self::grid::Point;
use self::options::Form;
use super::access::get;
use super::members::{AddOptions, add_scored};
use crate::kv::partition::types::set::STORES;
use crate::kv::partition::types::set::member::Members;
use crate::kv::partition::types::{Args, Command, Db, DbMut, Error, EventRule, Id, Reply, Result};
use crate::spec::{BULK, DENY_OOM, Flags, Keys, Meta, RETURNS};

const STORING: Flags = DENY_OOM | BULK | RETURNS;
const RADIUS_KEYS: &[&str] = &["RO access", "OW update"];

/// Appends the options of the radius and search commands to a syntax.
macro_rules! syntax {
    (radius $center:literal $($store:literal)?) => {
        concat!(
            "key ", $center, " radius {M | KM | FT | MI} [WITHCOORD] [WITHDIST] [WITHHASH] \
             [COUNT count [ANY]] [ASC | DESC]", $($store)?
        )
    };
    (search $keys:literal $options:literal) => {
        concat!(
            $keys, " {FROMMEMBER member | FROMLONLAT longitude latitude} {BYRADIUS radius {M | KM \
             | FT | MI} | BYBOX width height {M | KM | FT | MI}} [ASC | DESC] [COUNT count [ANY]] ",
            $options
        )
    };
}

pub(in crate::kv::partition::types) const COMMANDS: &[Command] = &[
    Meta::new("geoadd", -5, Keys::FIRST, DENY_OOM)
        .docs("key [NX | XX] [CH] {longitude latitude member} ...", "Adds members with positions.")
        .key_use(&["RW update"])
        .write(Id::new(0, 13), add)
        .events(EventRule::Changed("zadd")),
    Meta::new("geopos", -2, Keys::FIRST, 0)
        .docs("key [member ...]", "Returns the positions of members.")
        .read(Id::new(1, 13), positions),
    Meta::new("geohash", -2, Keys::FIRST, 0)
        .docs("key [member ...]", "Returns the positions of members as geohash strings.")
        .read(Id::new(2, 13), hashes),
    Meta::new("geodist", -4, Keys::FIRST, 0)
        .docs("key member othermember [M | KM | FT | MI]", "Returns the distance of two members.")
        .read(Id::new(3, 13), distance),
    Meta::new("geosearch", -7, Keys::FIRST, BULK)
        .docs(
            syntax!(search "key" "[WITHCOORD] [WITHDIST] [WITHHASH]"),
            "Returns the members within a circle or a box.",
        )
        .read(Id::new(4, 13), |db, args, reply| search::read(Form::Search, db, args, reply)),
    Meta::new("geosearchstore", -8, Keys::TWO, DENY_OOM | BULK)
        .docs(
            syntax!(search "destination key" "[STOREDIST]"),
            "Stores the members within a circle or a box.",
        )
        .key_use(STORES)
        .write(Id::new(5, 13), |db, args, reply| search::write(Form::SearchStore, db, args, reply))
        .events(EventRule::Stored("geosearchstore")),
    Meta::new("georadius", -6, Keys::Storing { options_from: 6 }, STORING)
        .docs(
            syntax!(radius "longitude latitude" " [STORE destination | STOREDIST destination]"),
            "Returns or stores the members near a position.",
        )
        .key_use(RADIUS_KEYS)
        .write(Id::new(6, 13), |db, args, reply| search::write(Form::Radius, db, args, reply))
        .events(EventRule::Stored("georadiusstore")),
    Meta::new("georadius_ro", -6, Keys::FIRST, BULK)
        .docs(syntax!(radius "longitude latitude"), "Returns the members near a position.")
        .read(Id::new(7, 13), |db, args, reply| search::read(Form::Radius, db, args, reply)),
    Meta::new("georadiusbymember", -5, Keys::Storing { options_from: 5 }, STORING)
        .docs(
            syntax!(radius "member" " [STORE destination | STOREDIST destination]"),
            "Returns or stores the members near a member.",
        )
        .key_use(RADIUS_KEYS)
        .write(Id::new(8, 13), |db, args, reply| search::write(Form::ByMember, db, args, reply))
        .events(EventRule::Stored("georadiusstore")),
    Meta::new("georadiusbymember_ro", -5, Keys::FIRST, BULK)
        .docs(syntax!(radius "member"), "Returns the members near a member.")
        .read(Id::new(9, 13), |db, args, reply| search::read(Form::ByMember, db, args, reply)),
];

fn add(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (mut options, mut at) = ([false; 3], 2);
    while let Some(index) = ["nx", "xx", "ch"].iter().position(|name| args.is(at, name)) {
        (options[index], at) = (true, at + 1);
    }
    let words = args.from(at);
    if words.is_empty() || !words.len().is_multiple_of(3) || options[0] && options[1] {
        return Err(Error::SYNTAX);
    }
    let scored = |&[longitude, latitude, member]: &[_; 3]| {
        Ok((member, options::parse_point(longitude, latitude)?.score()))
    };
    let members = words.as_chunks().0.iter().map(scored).collect::<Result<Vec<_>>>()?;
    add_scored(AddOptions::new(options), db, args.at(1), members.into_iter(), reply)
}

/// Replies with an array of one item for each named member.
fn for_each_member(
    db: &Db<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    put: impl Fn(Option<Point>, &mut Reply<'_>) -> Result<()>,
) -> Result<()> {
    let (set, members) = (get(db, args.at(1))?, args.from(2));
    reply.array(members.len());
    let point = |member| set?.score(member).map(Point::of_score);
    members.iter().try_for_each(|member| put(point(member), reply))
}

fn put_point(point: Point, reply: &mut Reply<'_>) {
    reply.array(2);
    point.degrees().into_iter().for_each(|degrees| reply.double(degrees));
}

fn put_distance(distance: f64, reply: &mut Reply<'_>) -> Result<()> {
    let scaled = (distance * 1e4).round_ties_even() as u64;
    reply.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes())
}

fn positions(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    for_each_member(db, args, reply, |point, reply| {
        match point {
            Some(point) => put_point(point, reply),
            None => reply.nil_array(),
        }
        reply.check_size()
    })
}

fn hashes(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    for_each_member(db, args, reply, |point, reply| {
        reply.bulk_or_nil(point.map(Point::geohash).as_ref().map(|hash| &hash[..]))
    })
}

fn distance(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let unit = match args.from(4) {
        [] => 1.0,
        [unit] => options::parse_unit(unit)?,
        _ => return Err(Error::SYNTAX),
    };
    let set = get(db, args.at(1))?;
    match [2, 3].map(|at| set?.score(args.at(at)).map(Point::of_score)) {
        [Some(first), Some(second)] => put_distance(first.distance(second) / unit, reply),
        _ => reply.bulk_or_nil(None),
    }
}
