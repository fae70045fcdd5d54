//! The table of all commands, and lookup by name.

use super::{Category, Spec, collections};
use crate::kv::types::{CommandId, Family};
use crate::state::command_stats::COMMANDS_MAX;

/// The tables of all commands but those of collections.
const FAMILIES: &[(Category, &[Spec])] = &[
    (Category::String, super::strings::COMMANDS),
    (Category::Hash, super::hashes::COMMANDS),
    (Category::Hash, super::fields::COMMANDS),
    (Category::Transactions, super::transactions::COMMANDS),
    (Category::Transactions, super::once::COMMANDS),
    (Category::Generic, super::keys::COMMANDS),
    (Category::Generic, super::databases::COMMANDS),
    (Category::Generic, super::objects::COMMANDS),
    (Category::Generic, super::dumps::COMMANDS),
    (Category::Connection, super::connection::COMMANDS),
    (Category::Connection, super::databases::CONNECTION_COMMANDS),
    (Category::Connection, super::clients::COMMANDS),
    (Category::Connection, super::introspection::COMMANDS),
    (Category::Connection, super::server::CONNECTION_COMMANDS),
    (Category::Server, super::server::COMMANDS),
    (Category::Server, super::acl::COMMANDS),
    (Category::Server, super::config::COMMANDS),
    (Category::Server, super::objects::SERVER_COMMANDS),
    (Category::Server, super::latency::COMMANDS),
    (Category::Server, super::hot_keys::COMMANDS),
    (Category::Connection, super::sentinel::COMMANDS),
    (Category::Cluster, super::cluster::COMMANDS),
    (Category::Cluster, super::connection::CLUSTER_COMMANDS),
    (Category::Cluster, super::admin::COMMANDS),
    (Category::PubSub, super::pubsub::COMMANDS),
    (Category::Scripting, super::scripts::COMMANDS),
];

const COUNT: usize = all_specs().1;

/// All commands, by their number.
pub(crate) static SPECS: [Spec; COUNT] = match all_specs().0.first_chunk() {
    Some(specs) => *specs,
    None => unreachable!(),
};

/// Concatenates and numbers the tables. Also returns the number of commands.
const fn all_specs() -> ([Spec; COMMANDS_MAX], usize) {
    let (mut all, mut count) = ([FAMILIES[0].1[0]; COMMANDS_MAX], 0);
    let (mut family, mut at) = (0, 0);
    while family < FAMILIES.len() + Family::ALL.len() {
        if let Some((category, spec)) = spec_at(family, at) {
            all[count] = spec;
            (all[count].number, all[count].category) = (count as u16, category);
            (count, at) = (count + 1, at + 1);
        } else {
            (family, at) = (family + 1, 0);
        }
    }
    (all, count)
}

/// The tables in `kv::types` count as further families.
const fn spec_at(family: usize, at: usize) -> Option<(Category, Spec)> {
    if family < FAMILIES.len() {
        let (category, specs) = FAMILIES[family];
        return if at < specs.len() { Some((category, specs[at])) } else { None };
    }
    match CommandId::new(Family::ALL[family - FAMILIES.len()], at as u8) {
        Some(id) => Some(collections::row(id)),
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
pub(crate) fn find_sub(name: &[u8]) -> Option<(&'static Spec, &'static Spec)> {
    let bar = name.iter().position(|byte| *byte == b'|')?;
    let spec = find(&name[..bar])?;
    Some((spec, spec.sub_named(&name[bar + 1..])?))
}

/// A hash table of command numbers, which start at 1. An empty bucket holds 0.
static INDEX: [u16; INDEX_LEN] = index();
const INDEX_LEN: usize = (2 * COUNT).next_power_of_two();

const fn index() -> [u16; INDEX_LEN] {
    let mut index = [0; INDEX_LEN];
    let mut number = 0;
    while number < SPECS.len() {
        let mut at = place(SPECS[number].meta().name.as_bytes());
        while index[at] != 0 {
            at = (at + 1) % index.len();
        }
        index[at] = number as u16 + 1;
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
    hash % INDEX_LEN
}
