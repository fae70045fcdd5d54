//! SORT. With a pattern it reads keys that it does not name, so it then runs like a script, in
//! `kv::script::sort`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use super::{
    Args, Collection, Command, Contents, Db, DbMut, Error, EventRule, Id, Kind, Limits, Meter,
    Reply, Result, double, list,
};
use crate::kv::partition::read::ANSWER_BYTES_MAX;
use crate::kv::partition::work;
use crate::resp::number::parse_i64;
use crate::spec::{BULK, DANGEROUS, DENY_OOM, Keys, Meta, RETURNS, sort_options};

const NOT_NUMERIC: Error = Error::new("ERR One or more scores can't be converted into double");
const NEEDS_LOOKUPS: Error = Error::new("ERR internal error: SORT was logged with a pattern");
/// The most values in the result.
const VALUES_MAX: usize = 4_000_000;
// `refuse` relies on this: a SORT without GET exceeds the limit on visits before this one.
const _: () = assert!(Limits::visit_at_most(VALUES_MAX as u64));

pub(super) const COMMANDS: &[Command] = &[
    Meta::new("sort", -2, Keys::Storing { options_from: 2 }, DENY_OOM | DANGEROUS | BULK | RETURNS)
        .docs(
            "key [BY pattern] [LIMIT offset count] [GET pattern] ... [ASC | DESC] [ALPHA] [STORE \
             destination]",
            "Sorts the elements of a list, set or sorted set, and optionally stores them.",
        )
        .key_use(&["RO access", "OW update"])
        .write(Id::new(0, 13), write)
        .events(EventRule::Stored("sortstore")),
    Meta::new("sort_ro", -2, Keys::FIRST, DANGEROUS | BULK)
        .docs(
            "key [BY pattern] [LIMIT offset count] [GET pattern] ... [ASC | DESC] [ALPHA]",
            "Returns the sorted elements of a list, set or sorted set.",
        )
        .read(Id::new(1, 13), read),
];

/// An element or a value that a pattern refers to.
pub(in crate::kv) type Value<'a> = Cow<'a, [u8]>;
/// Returns the string at a key, or a field of the hash there.
pub(in crate::kv) type Lookup<'l> = dyn FnMut(&[u8], Option<&[u8]>) -> Result<Option<Vec<u8>>> + 'l;

/// Returns the position of the first BY or GET of a SORT that reads keys through a pattern.
pub(crate) fn first_lookup<'a>(len: usize, word: &dyn Fn(usize) -> &'a [u8]) -> Option<usize> {
    sort_options(2, len, word).find(|&at| {
        let is_pattern = [&b"by"[..], b"get"].iter().any(|it| word(at).eq_ignore_ascii_case(it));
        is_pattern && word(at + 1).contains(&b'*')
    })
}

/// The options of a SORT.
#[derive(Default)]
pub(in crate::kv) struct Sort<'a> {
    by: Option<Pattern<'a>>,
    /// Some BY pattern is constant.
    keeps_order: bool,
    is_descending: bool,
    is_alphabetic: bool,
    limit: Option<(i64, i64)>,
    gets: Vec<Pattern<'a>>,
    destination: Option<&'a [u8]>,
}

impl<'a> Sort<'a> {
    /// Parses the words after the key.
    pub(in crate::kv) fn parse(mut words: &[&'a [u8]], may_store: bool) -> Result<Self> {
        let mut sort = Self::default();
        while let [option, rest @ ..] = words {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            let integer = |word| parse_i64(word).ok_or(Error::NOT_AN_INTEGER);
            match *rest {
                _ if is("asc") || is("desc") => sort.is_descending = is("desc"),
                _ if is("alpha") => sort.is_alphabetic = true,
                [offset, count, ..] if is("limit") => {
                    sort.limit = Some((integer(offset)?, integer(count)?));
                }
                [key, ..] if is("store") && may_store => sort.destination = Some(key),
                [pattern, ..] if is("get") => sort.gets.push(Pattern::parse(pattern)),
                [pattern, ..] if is("by") => {
                    sort.by = Some(Pattern::parse(pattern));
                    sort.keeps_order |= !pattern.contains(&b'*');
                }
                _ => return Err(Error::SYNTAX),
            }
            let values = usize::from(is("store") || is("get") || is("by"));
            words = &rest[if is("limit") { 2 } else { values }..];
        }
        Ok(sort)
    }

    pub(in crate::kv) fn destination(&self) -> Option<&'a [u8]> {
        self.destination
    }

    /// Whether the order depends on other keys.
    pub(in crate::kv) fn has_weights(&self) -> bool {
        self.by.is_some() && !self.keeps_order
    }

    /// Returns the options of a SORT without patterns that fetches the elements for this one. They
    /// are the result of [`Sort::select`] unless it [has weights](Sort::has_weights).
    pub(in crate::kv) fn element_options(&self) -> String {
        let option = |is_set, words| if is_set { words } else { "" };
        let (offset, count) = self.limit.unwrap_or((0, -1));
        match self.has_weights() {
            true => "by nosort".to_owned(),
            false => format!(
                "limit {offset} {count}{}{}{}",
                option(self.keeps_order, " by nosort"),
                option(self.is_descending, " desc"),
                option(self.is_alphabetic, " alpha")
            ),
        }
    }

    /// The ranks that LIMIT selects among `len`.
    fn ranks(&self, len: usize) -> Range<usize> {
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let start = usize::try_from(offset).unwrap_or(0).min(len);
        start..usize::try_from(count).map_or(len, |count| start.saturating_add(count).min(len))
    }

    /// The number of values in the result for `len` elements.
    fn result_len(&self, len: usize) -> usize {
        self.ranks(len).len().saturating_mul(self.gets.len().max(1))
    }

    /// Whether the result for `len` elements is too long, and no lookup can fail before that shows.
    fn is_too_long(&self, len: usize, meter: &Meter) -> bool {
        let values = self.result_len(len);
        let stores_too_many =
            self.destination.is_some() && meter.check_changes(values as u64, 0).is_err();
        let has_lookups =
            self.has_weights() || self.gets.iter().any(|it| matches!(it, Pattern::Key(..)));
        !has_lookups && (values > VALUES_MAX || stores_too_many)
    }

    /// Sorts elements, and applies LIMIT.
    pub(in crate::kv) fn select<'e>(
        &self,
        elements: impl Iterator<Item = Value<'e>>,
        lookup: &mut Lookup<'_>,
    ) -> Result<Vec<Value<'e>>> {
        let by = self.by.filter(|_| self.has_weights());
        // The members of a set have no order to keep.
        let is_alphabetic = self.is_alphabetic || self.keeps_order;
        let mut rows = Vec::new();
        for element in elements {
            let weight = by.map(|by| by.look_up(&element, lookup)).transpose()?.flatten();
            let text = if by.is_some() { weight.as_deref() } else { Some(&element[..]) };
            let score = text.filter(|_| !is_alphabetic).map_or(Ok(0.0), parse_score)?;
            rows.push((score, weight.filter(|_| is_alphabetic), element));
        }
        let compare = |a: &(f64, _, _), b: &(f64, _, _)| {
            let order = a.partial_cmp(b).unwrap_or(Ordering::Equal);
            if self.is_descending { order.reverse() } else { order }
        };
        let ranks = self.ranks(rows.len());
        if ranks.end < rows.len() {
            rows.select_nth_unstable_by(ranks.end, compare);
            rows.truncate(ranks.end);
        }
        rows.sort_unstable_by(compare);
        Ok(rows.drain(ranks).map(|(.., element)| element).collect())
    }

    /// Replaces each element with the values of the GET patterns, if there are any.
    pub(in crate::kv) fn project<'e>(
        &self,
        elements: Vec<Value<'e>>,
        lookup: &mut Lookup<'_>,
    ) -> Result<Vec<Option<Value<'e>>>> {
        if self.gets.is_empty() {
            return Ok(elements.into_iter().map(Some).collect());
        } else if elements.len().saturating_mul(self.gets.len()) > VALUES_MAX {
            return Err(Error::TOO_LONG);
        }
        let (mut values, mut bytes) = (Vec::new(), 0);
        for (element, pattern) in
            elements.iter().flat_map(|e| self.gets.iter().map(move |p| (e, p)))
        {
            let value = match *pattern {
                Pattern::Element => Some(element.clone()),
                _ => pattern.look_up(element, lookup)?.map(Cow::Owned),
            };
            bytes += value.as_deref().map_or(0, <[u8]>::len);
            if bytes > ANSWER_BYTES_MAX {
                return Err(Error::TOO_LONG);
            }
            values.push(value);
        }
        Ok(values)
    }
}

/// The value of a BY or GET option.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    Element,
    /// It has no `*`, so it refers to nothing.
    Constant,
    /// The parts of a key around the element, and the field after `->`.
    Key(&'a [u8], &'a [u8], Option<&'a [u8]>),
}

impl<'a> Pattern<'a> {
    fn parse(text: &'a [u8]) -> Self {
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return if text == b"#" { Self::Element } else { Self::Constant };
        };
        let (prefix, rest) = (&text[..star], &text[star + 1..]);
        match rest.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < rest.len()) {
            Some(arrow) => Self::Key(prefix, &rest[..arrow], Some(&rest[arrow + 2..])),
            None => Self::Key(prefix, rest, None),
        }
    }

    fn look_up(self, element: &[u8], lookup: &mut Lookup<'_>) -> Result<Option<Vec<u8>>> {
        let Self::Key(prefix, suffix, field) = self else { return Ok(None) };
        lookup(&[prefix, element, suffix].concat(), field)
    }
}

/// Parses a number like C's `strtod`, which skips leading spaces and reads nothing as zero.
fn parse_score(text: &[u8]) -> Result<f64> {
    if text.is_empty() {
        Ok(0.0)
    } else {
        double::parse(text.trim_ascii_start()).ok_or(NOT_NUMERIC)
    }
}

/// Returns the number of elements, and those from a rank on.
fn elements_from(
    of: Collection<'_>,
    rank: usize,
) -> Result<(usize, Box<dyn Iterator<Item = Value<'_>> + '_>)> {
    Ok(match of.contents_from(rank as u64) {
        Contents::List(len, all) => (len as usize, Box::new(all.map(Cow::Borrowed))),
        Contents::Set(len, all) => (len as usize, all),
        Contents::SortedSet(len, all) => (len as usize, Box::new(all.map(|(member, _)| member))),
        _ => return Err(Error::WRONG_TYPE),
    })
}

/// Returns the elements with these ranks.
fn elements_in(of: Collection<'_>, ranks: Range<usize>) -> Result<impl Iterator<Item = Value<'_>>> {
    let elements = elements_from(of, ranks.start)?.1.take(ranks.len());
    #[cfg(test)]
    let elements = elements.inspect(|_| tests::VISITS.set(tests::VISITS.get() + 1));
    Ok(elements)
}

fn charge_visits(meter: &Meter, count: usize, bytes: usize) -> Result<()> {
    meter.check_visits(count as u64, bytes as u64)?;
    meter.charge(work::VISIT * count as u64 + work::of_bytes(bytes));
    Ok(())
}

/// Fails a SORT that [is too long](Sort::is_too_long), and would visit `ranks` of `len` elements.
///
/// The error and the charged work are replicated, so they are those of computing the result. If
/// they depend on the order of the elements, this succeeds and charges nothing.
fn refuse(
    of: Collection<'_>,
    len: usize,
    ranks: Range<usize>,
    sort: &Sort<'_>,
    meter: &Meter,
) -> Result<()> {
    let bytes: usize = match of.kind() {
        Kind::List => list::element_bytes(of, ranks.start as u64..ranks.end as u64),
        _ => elements_in(of, ranks.clone())?.map(|element| element.len()).sum(),
    };
    let values = sort.result_len(len);
    let copies = sort.gets.iter().filter(|it| matches!(it, Pattern::Element)).count();
    let has_too_many_bytes = bytes.saturating_mul(copies) > ANSWER_BYTES_MAX;
    let selects_all = sort.ranks(len).len() == ranks.len();
    if values <= VALUES_MAX && has_too_many_bytes && !selects_all {
        return Ok(());
    }
    charge_visits(meter, ranks.len(), bytes)?;
    if !sort.is_alphabetic && !sort.keeps_order {
        elements_in(of, ranks)?.try_for_each(|element| parse_score(&element).map(drop))?;
    }
    if values > VALUES_MAX || has_too_many_bytes {
        return Err(Error::TOO_LONG);
    }
    meter.charge(work::COMPARE * values as u64);
    meter.check_changes(values as u64, 0)
}

/// Returns the result.
fn values<'a>(db: &Db<'a>, sort: &Sort<'_>, args: &Args<'_>) -> Result<Vec<Option<Value<'a>>>> {
    let Some(collection) = db.get_any(args.at(1))? else { return Ok(Vec::new()) };
    let (len, _) = elements_from(collection, 0)?;
    let is_ordered = sort.keeps_order && collection.kind() != Kind::Set;
    let ranks = match sort.ranks(len) {
        _ if !is_ordered => 0..len,
        ranks if sort.is_descending => len - ranks.end..len - ranks.start,
        ranks => ranks,
    };
    let (meter, count) = (args.meter(), ranks.len());
    meter.check_visits(count as u64, 0)?;
    if sort.is_too_long(len, meter) {
        refuse(collection, len, ranks.clone(), sort, meter)?;
    }
    let mut elements = Vec::from_iter(elements_in(collection, ranks)?);
    charge_visits(meter, count, elements.iter().map(|element| element.len()).sum())?;
    let lookup = &mut |_: &[u8], _: Option<&[u8]>| Err(NEEDS_LOOKUPS);
    if !is_ordered {
        elements = sort.select(elements.into_iter(), lookup)?;
    } else if sort.is_descending {
        elements.reverse();
    }
    sort.project(elements, lookup)
        .inspect(|values| meter.charge(work::COMPARE * values.len() as u64))
}

pub(in crate::kv) fn put_values(values: &[Option<Value<'_>>], reply: &mut Reply<'_>) -> Result<()> {
    reply.array(values.len());
    values.iter().try_for_each(|value| reply.bulk_or_nil(value.as_deref()))
}

fn read(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    put_values(&values(db, &Sort::parse(args.from(2), false)?, args)?, reply)
}

fn write(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let sort = Sort::parse(args.from(2), true)?;
    let values = values(&db.view(), &sort, args)?;
    let Some(destination) = sort.destination else { return put_values(&values, reply) };
    let bytes = values.iter().flatten().map(|value| value.len()).sum();
    args.meter().charge_changes(values.len() as u64, bytes)?;
    let owned = Vec::from_iter(values.into_iter().map(|it| it.unwrap_or_default().into_owned()));
    match owned.len() {
        0 => _ = db.delete(destination),
        _ => list::fill(&mut db.replace(destination, Kind::List), &owned),
    }
    reply.integer(owned.len() as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::kv::partition::Partition;
    use crate::kv::partition::types::Limits;
    use crate::kv::partition::types::args::Context;

    thread_local! {
        /// The elements that SORT has read on this thread.
        pub(super) static VISITS: Cell<usize> = const { Cell::new(0) };
    }

    fn args(line: &str) -> Args<'_> {
        let context = Context { stamp: 1, parameter: 0, sees_groups: false };
        Args::new(line.split(' ').map(str::as_bytes), context, Limits::ORIGINAL)
    }

    /// Checks that STORE fails with the error and the work of computing the whole result. Returns
    /// the number of elements that it has read.
    fn visits_of_refusal(db: &mut DbMut<'_>, options: &str) -> usize {
        let lines = [format!("sort l {options}"), format!("sort l {options} store d")];
        let (plain, storing) = (args(&lines[0]), args(&lines[1]));
        let (mut expected, mut out) = (Vec::new(), Vec::new());
        Reply::build(&mut expected, false, |_| {
            let all = values(&db.view(), &Sort::parse(plain.from(2), true)?, &plain)?;
            plain.meter().check_changes(all.len() as u64, 0)
        });
        VISITS.set(0);
        Reply::build(&mut out, false, |reply| write(db, &storing, reply));
        assert!(out.starts_with(b"-") && !db.view().exists(b"d"), "{options}");
        assert_eq!((out, storing.meter().work()), (expected, plain.meter().work()), "{options}");
        VISITS.get()
    }

    #[test]
    fn a_list_that_is_too_long_to_store_is_refused_without_reading_its_elements() {
        let mut partition = Partition::scratch(1, 1);
        let db = &mut DbMut::new(&mut partition);
        let elements = Vec::from_iter((0..2000).map(|n| vec![b'z'; 64 * (1 + n % 7)]));
        list::fill(&mut db.replace(b"l", Kind::List), &elements);
        let gets = format!("{} get #", " get nothing".repeat(99));
        for options in ["alpha", "alpha limit 5 1001", "by nosort desc limit 333 1001"] {
            assert_eq!(visits_of_refusal(db, &format!("{options}{gets}")), 0);
        }
        assert_eq!(visits_of_refusal(db, &format!("asc{gets}")), 1, "it is not a number");

        // All elements exceed the limit on bytes, but the shorter half does not.
        let copies = " get #".repeat(100);
        assert_eq!(visits_of_refusal(db, &format!("alpha{copies}")), 0);
        assert_eq!(visits_of_refusal(db, &format!("alpha limit 0 1001{copies}")), 2000);

        list::fill(&mut db.replace(b"l", Kind::List), &vec![vec![b'a']; 100_001]);
        assert_eq!(visits_of_refusal(db, "alpha"), 0);
        let within = args("sort l alpha limit 1 -1 store d");
        let sort = Sort::parse(within.from(2), true).unwrap();
        assert_eq!(values(&db.view(), &sort, &within).unwrap().len(), 100_000);
    }
}
