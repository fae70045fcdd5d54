//! HyperLogLog, as strings in Redis's format.
//!
//! PFCOUNT is a read, so it uses a cached cardinality but never stores one.

mod sketch;
mod sparse;

use std::iter::once;

use self::sketch::{REGISTERS, Registers, SPARSE_BYTES_MAX, Sketch};
use super::{Args, Command, Db, DbMut, Error, EventRule, Id, Operation, Reply, Result};
use crate::kv::partition::work;
use crate::spec::{ADMIN, DENY_OOM, FAST, ImportRule, Keys, Meta, RETURNS};

const TOO_MANY_KEYS: Error =
    Error::new("ERR the command would merge more than 100000 keys; merge fewer at once");
const MERGED_KEYS_MAX: usize = 100_000;
/// The work of reading all registers.
const SKETCH_WORK: u64 = 512 * work::COMPARE;

pub(super) const COMMANDS: &[Command] = &[
    Meta::new("pfadd", -2, Keys::FIRST, DENY_OOM | FAST)
        .docs("key [element ...]", "Adds elements to a HyperLogLog.")
        .key_use(&["RW insert"])
        .write(Id::new(0, 13), add),
    // Redis replicates it only to update the cached cardinality.
    Meta::new("pfcount", -2, Keys::ALL, 0)
        .docs("key ...", "Estimates the number of distinct elements in HyperLogLogs.")
        .key_use(&["RW access"])
        .import(ImportRule::Ignore)
        .read(Id::new(1, 13), count),
    Meta::new("pfmerge", -2, Keys::ALL, DENY_OOM)
        .docs("destination [key ...]", "Merges HyperLogLogs into one.")
        .key_use(&["RW access insert", "RO access"])
        .write(Id::new(2, 13), merge)
        .events(EventRule::Changed("pfadd")),
    Meta::new("pfdebug", 3, Keys::at(2), DENY_OOM | ADMIN | RETURNS)
        .docs("{GETREG | ENCODING | TODENSE} key", "Inspects or converts a HyperLogLog.")
        .key_use(&["RW access"])
        .write(Id::new(3, 13), debug)
        .events(EventRule::None),
];

/// Returns the registers of a string that is a valid HyperLogLog. Unlike its bytes, they depend
/// only on the added elements.
pub(crate) fn registers_of(bytes: &[u8]) -> Option<Vec<u8>> {
    let (sketch, mut registers) = (Sketch::new(bytes).ok()?, [0; REGISTERS]);
    sketch.merge_into(&mut registers).ok().map(|()| registers.to_vec())
}

/// Returns the work of a command besides that which it reports.
pub(in crate::kv) fn work_of(db: &Db<'_>, operation: &Operation<'_>) -> u64 {
    let sparse = |key| match get(db, key) {
        Ok(Some(sketch)) if !sketch.is_dense() => sketch.bytes(),
        _ => &[],
    };
    let first = operation.keys().next().map_or(&[][..], sparse);
    let searches = |count: usize| count.min(REGISTERS) as u64 * sparse::search_work(first);
    let copy = work::of_bytes(first.len());
    let runs = operation.keys().map(|key| sparse(key).len().min(REGISTERS) as u64 / 8);
    match operation.command().name {
        "pfadd" => copy + searches(operation.args().len() - 2),
        // It reports the searches in a sketch of the usual size. Only SET creates a longer one.
        "pfmerge" if first.len() > SPARSE_BYTES_MAX => searches(REGISTERS) + runs.sum::<u64>(),
        _ => 2 * SKETCH_WORK + runs.sum::<u64>(),
    }
}

fn get<'a>(db: &Db<'a>, key: &[u8]) -> Result<Option<Sketch<'a>>> {
    db.string(key)?.map(Sketch::new).transpose()
}

/// Raises registers to the given values. Returns whether the key has changed.
fn raise(
    db: &mut DbMut<'_>,
    key: &[u8],
    values: impl Iterator<Item = (usize, u8)>,
    to_dense: bool,
) -> Result<bool> {
    let old = get(&db.view(), key)?;
    if let Some(dense) = old.filter(|old| old.is_dense()) {
        let (len, mut values) = (dense.bytes().len(), values);
        let first = values.find(|(index, value)| *value > dense.dense_register(*index));
        let Some(first) = first else { return Ok(false) };
        db.edit_string(key, len, once(0..len), |bytes| {
            [first].into_iter().chain(values).for_each(|it| _ = sketch::raise_dense(bytes, it));
        });
        return Ok(true);
    }
    let mut bytes = old.map_or_else(sketch::empty, |old| old.bytes().to_vec());
    let mut is_changed = old.is_none() || to_dense;
    if to_dense {
        bytes = Sketch::new(&bytes)?.to_dense()?;
    }
    for value in values {
        is_changed |= sketch::raise(&mut bytes, value)?;
    }
    if is_changed {
        sketch::invalidate_cache(&mut bytes);
        db.edit_string(key, bytes.len(), once(0..bytes.len()), |value| {
            value.copy_from_slice(&bytes)
        });
    }
    Ok(is_changed)
}

fn add(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    // A sparse register takes linear time to find, so a long command skips the repetitions.
    let mut highest = vec![0; if args.len() > 64 { REGISTERS } else { 0 }];
    let is_higher = |&(index, value): &(usize, u8)| {
        highest.get_mut(index).is_none_or(|seen| std::mem::replace(seen, value.max(*seen)) < value)
    };
    let values = args.from(2).iter().map(|element| sketch::observe(element)).filter(is_higher);
    reply.integer(raise(db, args.at(1), values, false)?.into());
    Ok(())
}

/// Returns the union of all keys of a command, and whether one of them is dense.
fn union(db: &Db<'_>, args: &Args<'_>) -> Result<(Registers, bool)> {
    if args.len() - 1 > MERGED_KEYS_MAX {
        return Err(TOO_MANY_KEYS);
    }
    let (mut registers, mut has_dense) = ([0; REGISTERS], false);
    for key in args.from(1) {
        if let Some(sketch) = get(db, key)? {
            sketch.merge_into(&mut registers)?;
            has_dense |= sketch.is_dense();
            args.meter().charge(SKETCH_WORK);
        }
    }
    Ok((registers, has_dense))
}

fn count(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let cached = match args.from(1) {
        [key] => get(db, key)?.map_or(Some(0), Sketch::cached_count),
        _ => None,
    };
    reply.integer(match cached {
        Some(count) => count,
        None => sketch::estimate(&union(db, args)?.0),
    });
    Ok(())
}

fn merge(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (key, (registers, has_dense)) = (args.at(1), union(&db.view(), args)?);
    let values = registers.into_iter().enumerate().filter(|(_, value)| *value > 0);
    args.meter().charge(if has_dense {
        SKETCH_WORK
    } else {
        work::CHANGE * values.clone().count() as u64
    });
    if !raise(db, key, values, has_dense)? {
        let len = db.view().string(key)?.map_or(0, <[u8]>::len);
        db.edit_string(key, len, once(0..len), sketch::invalidate_cache);
    }
    reply.ok();
    Ok(())
}

fn debug(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let missing = Error::new("ERR The specified key does not exist");
    let sketch = get(&db.view(), args.at(2))?.ok_or(missing)?;
    let was_dense = sketch.is_dense();
    if args.is(1, "encoding") {
        reply.status(if was_dense { "dense" } else { "sparse" });
        return Ok(());
    } else if !args.is(1, "getreg") && !args.is(1, "todense") {
        return Err(format!(
            "ERR Unknown PFDEBUG subcommand '{}'",
            super::stream::quote(args.at(1))
        )
        .into());
    }
    let dense = sketch.to_dense()?;
    if args.is(1, "getreg") {
        let sketch = Sketch::new(&dense)?;
        reply.array(REGISTERS);
        (0..REGISTERS).for_each(|index| reply.integer(sketch.dense_register(index).into()));
    } else {
        reply.integer((!was_dense).into());
    }
    if !was_dense {
        db.edit_string(args.at(2), dense.len(), once(0..dense.len()), |value| {
            value.copy_from_slice(&dense)
        });
    }
    Ok(())
}
