//! The table of all commands, and lookup by name.

use super::spec::Spec;
use super::{Sub, collections, table};
use crate::kv::types::{CommandId, Kind};
use crate::state::command_stats::COMMANDS_MAX;

/// The tables of all commands but those of collections.
const FAMILIES: &[&[Spec]] = &[table::BASIC, super::pubsub::COMMANDS, super::scripts::COMMANDS];

const COUNT: usize = all_specs().1;

/// All commands, by their number.
pub(crate) static SPECS: [Spec; COUNT] = match all_specs().0.first_chunk() {
    Some(specs) => *specs,
    None => unreachable!(),
};

/// Concatenates and numbers the tables. Also returns the number of commands.
const fn all_specs() -> ([Spec; COMMANDS_MAX], usize) {
    let (mut all, mut count) = ([table::BASIC[0]; COMMANDS_MAX], 0);
    let (mut family, mut at) = (0, 0);
    while family < FAMILIES.len() + Kind::ALL.len() {
        if let Some(spec) = spec_at(family, at) {
            all[count] = Spec { number: count as u8, ..spec };
            (count, at) = (count + 1, at + 1);
        } else {
            (family, at) = (family + 1, 0);
        }
    }
    (all, count)
}

/// The collection types count as further families.
const fn spec_at(family: usize, at: usize) -> Option<Spec> {
    if family < FAMILIES.len() {
        return if at < FAMILIES[family].len() { Some(FAMILIES[family][at]) } else { None };
    }
    match CommandId::new(Kind::ALL[family - FAMILIES.len()], at as u8) {
        Some(id) => Some(collections::spec_of(id)),
        None => None,
    }
}

/// The command of this name, whatever its case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Spec> {
    let mut at = place(name);
    loop {
        let number = INDEX[at];
        let spec = SPECS.get(usize::from(number).checked_sub(1)?)?;
        if name.eq_ignore_ascii_case(spec.name.as_bytes()) {
            return Some(spec);
        }
        at = (at + 1) % INDEX.len();
    }
}

/// The subcommand that a name like `config|get` means, and its command.
pub(crate) fn find_sub(name: &[u8]) -> Option<(&'static Spec, &'static Sub)> {
    let bar = name.iter().position(|byte| *byte == b'|')?;
    let spec = find(&name[..bar])?;
    Some((spec, spec.sub_named(&name[bar + 1..])?))
}

/// For each place of a hash table, the number of the command there, from 1; 0 if there is none.
static INDEX: [u8; 512] = index();

const fn index() -> [u8; 512] {
    let mut index = [0; 512];
    let mut number = 0;
    while number < SPECS.len() {
        let mut at = place(SPECS[number].name.as_bytes());
        while index[at] != 0 {
            at = (at + 1) % index.len();
        }
        index[at] = number as u8 + 1;
        number += 1;
    }
    index
}

const fn place(name: &[u8]) -> usize {
    let mut hash = name.len();
    let mut at = 0;
    while at < name.len() && at < 16 {
        hash = hash.wrapping_mul(31).wrapping_add((name[at] | 0x20) as usize);
        at += 1;
    }
    hash % 512
}
