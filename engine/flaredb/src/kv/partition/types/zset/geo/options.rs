//! Parses the arguments of the geospatial commands.

use super::grid::{Point, Shape};
use crate::kv::partition::types::set::member::Members;
use crate::kv::partition::types::zset::storage::SortedSet;
use crate::kv::partition::types::{Args, Error, Result, double};

const WITH_OPTIONS: &str = "is not compatible with WITHDIST, WITHHASH and WITHCOORD options";

/// The syntax of a search.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Radius,
    ByMember,
    Search,
    SearchStore,
}

impl Form {
    /// The position of the searched key.
    pub(super) fn key_at(self) -> usize {
        if self == Self::SearchStore { 2 } else { 1 }
    }
}

/// The arguments of a search.
#[derive(Default)]
pub(super) struct Options<'a> {
    /// `None` if it is a member of a key that does not exist.
    pub(super) center: Option<Point>,
    /// With the meters per unit.
    pub(super) shape: Option<(Shape, f64)>,
    pub(super) is_descending: Option<bool>,
    pub(super) count: Option<usize>,
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_point: bool,
    pub(super) destination: Option<&'a [u8]>,
    pub(super) stores_distance: bool,
}

pub(super) fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point> {
    let parse = |word| double::parse(word).ok_or(Error::NOT_A_FLOAT);
    let degrees @ [x, y] = [parse(longitude)?, parse(latitude)?];
    let invalid = || format!("ERR invalid longitude,latitude pair {x:.6},{y:.6}").into();
    Point::new(degrees).ok_or_else(invalid)
}

/// Returns the meters per unit.
pub(super) fn parse_unit(word: &[u8]) -> Result<f64> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let found = units.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    let unknown = Error::new("ERR unsupported unit provided. please use M, KM, FT, MI");
    found.map(|(_, meters)| meters).ok_or(unknown)
}

fn parse_length(word: &[u8], name: &str) -> Result<f64> {
    double::parse(word).ok_or_else(|| format!("ERR need numeric {name}").into())
}

fn parse_circle(args: &Args<'_>, at: usize) -> Result<(Shape, f64)> {
    let radius = parse_length(args.at(at), "radius")?;
    if radius < 0.0 {
        return Err(Error::new("ERR radius cannot be negative"));
    }
    parse_unit(args.at(at + 1)).map(|unit| (Shape::Circle { radius: radius * unit }, unit))
}

fn parse_box(args: &Args<'_>, at: usize) -> Result<(Shape, f64)> {
    let width = parse_length(args.at(at), "width")?;
    let height = parse_length(args.at(at + 1), "height")?;
    if width < 0.0 || height < 0.0 {
        return Err(Error::new("ERR height or width cannot be negative"));
    }
    let unit = parse_unit(args.at(at + 2))?;
    Ok((Shape::Box { width: width * unit, height: height * unit }, unit))
}

fn point_of(set: Option<SortedSet<'_>>, member: &[u8]) -> Result<Option<Point>> {
    let missing = Error::new("ERR could not decode requested zset member");
    set.map(|set| set.score(member).map(Point::of_score).ok_or(missing)).transpose()
}

impl<'a> Options<'a> {
    /// `set` is the value at the searched key.
    pub(super) fn parse(
        form: Form,
        may_store: bool,
        set: Option<SortedSet<'_>>,
        args: &Args<'a>,
    ) -> Result<Self> {
        let mut options = Self::default();
        let mut at = match form {
            Form::Radius => {
                options.center = Some(parse_point(args.at(2), args.at(3))?);
                options.shape = Some(parse_circle(args, 4)?);
                6
            }
            Form::ByMember => {
                options.center = point_of(set, args.at(2))?;
                options.shape = set.map(|_| parse_circle(args, 3)).transpose()?;
                5
            }
            Form::Search => 2,
            Form::SearchStore => {
                options.destination = Some(args.at(1));
                3
            }
        };
        let is_search = matches!(form, Form::Search | Form::SearchStore);
        // The options that have given the center and the shape.
        let (mut from, mut by) = (None, None);
        while at < args.len() {
            let is = |name, values: usize| args.is(at, name) && at + values < args.len();
            let chooses = |chosen: &mut Option<_>, name, values| {
                is_search && is(name, values) && *chosen.get_or_insert(name) == name
            };
            at += 1 + if is("count", 1) {
                let count = usize::try_from(args.integer(at + 1)?).ok().filter(|it| *it > 0);
                options.count = Some(count.ok_or(Error::new("ERR COUNT must be > 0"))?);
                1
            } else if may_store && !is_search && (is("store", 1) || is("storedist", 1)) {
                options.destination = Some(args.at(at + 1));
                options.stores_distance = is("storedist", 1);
                1
            } else if chooses(&mut from, "frommember", 1) {
                options.center = point_of(set, args.at(at + 1))?;
                1
            } else if chooses(&mut from, "fromlonlat", 2) {
                options.center = Some(parse_point(args.at(at + 1), args.at(at + 2))?);
                2
            } else if chooses(&mut by, "byradius", 2) {
                options.shape = Some(parse_circle(args, at + 1)?);
                2
            } else if chooses(&mut by, "bybox", 3) {
                options.shape = Some(parse_box(args, at + 1)?);
                3
            } else {
                options.set_flag(form, &|name| args.is(at, name)).map(|()| 0)?
            };
        }
        let missing = match (from, by) {
            (None, _) if is_search => Some("FROMMEMBER or FROMLONLAT"),
            (_, None) if is_search => Some("BYRADIUS and BYBOX"),
            _ => None,
        };
        options.validate(missing, args).map(|()| options)
    }

    fn set_flag(&mut self, form: Form, is: &dyn Fn(&str) -> bool) -> Result<()> {
        match () {
            () if is("withdist") => self.with_distance = true,
            () if is("withhash") => self.with_hash = true,
            () if is("withcoord") => self.with_point = true,
            () if is("any") => self.takes_any = true,
            () if is("asc") || is("desc") => self.is_descending = Some(is("desc")),
            () if is("storedist") && form == Form::SearchStore => self.stores_distance = true,
            () => return Err(Error::SYNTAX),
        }
        Ok(())
    }

    /// The number of items that follow each member in the reply.
    pub(super) fn details(&self) -> usize {
        [self.with_distance, self.with_hash, self.with_point].into_iter().map(usize::from).sum()
    }

    fn validate(&self, missing: Option<&str>, args: &Args<'_>) -> Result<()> {
        let text = if self.destination.is_some() && self.details() > 0 {
            let is_search = args.is(0, "geosearchstore");
            let name = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("ERR {name} {WITH_OPTIONS}")
        } else if let Some(options) = missing {
            let command = args.at(0).escape_ascii();
            format!("ERR exactly one of {options} can be specified for {command}")
        } else if self.takes_any && self.count.is_none() {
            "ERR the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(text.into())
    }
}
