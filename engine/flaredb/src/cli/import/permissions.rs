//! Narrows a user's rules, so that they allow no command that they do not allow in the source.
//!
//! The same text can mean more in FlareDB. `+@all`, a category and a command with subcommands also
//! cover the commands that the source lacks or has renamed, and a category may have other members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::error::Result;
use super::source::Source;
use crate::acl::Selector;
use crate::command::permissions::check_rule;
use crate::command::{SPECS, Spec, find};
use crate::resp::reply::Reply;
use crate::spec::NO_AUTH;
use crate::spec::acl::{Categories, category};

pub(super) type Rules = Vec<Vec<u8>>;

/// The position of the ACL categories in an entry of `COMMAND INFO`.
const CATEGORIES_FIELD: usize = 6;
/// These read the keyspace in FlareDB, and always fail in a source that is not a cluster.
const CLUSTER_ONLY: [&str; 2] = ["cluster|countkeysinslot", "cluster|getkeysinslot"];
const AMBIGUOUS: &str = "ACL LIST does not show where one of its selectors ends";
const OTHER_DATABASE: &str = "it may not select the imported database, which becomes database 0";

/// Those of FlareDB's commands and subcommands that a server of the source has, with their
/// categories there.
#[derive(Debug)]
pub(super) struct CommandTable(BTreeMap<String, Categories>);

impl CommandTable {
    /// Returns `None` if the server refuses.
    pub(super) fn read(source: &Source, addr: SocketAddr) -> Result<Option<Self>> {
        let rows = SPECS.iter().flat_map(|spec| spec.rows().map(|sub| spec.full_name(sub)));
        let names = Vec::from_iter(
            rows.filter(|name| source.is_cluster() || !CLUSTER_ONLY.contains(&name.as_str())),
        );
        // The list of all commands would include the renamed ones, under their original names.
        let words = ["COMMAND", "INFO"].into_iter().chain(names.iter().map(String::as_str));
        let reply = source.request(addr, &Vec::from_iter(words.map(str::as_bytes)))?;
        let Reply::Array(entries) = reply else { return Ok(None) };
        let found = names.into_iter().zip(&entries).filter_map(|(name, entry)| {
            let categories = categories_in(entry, &name)?;
            Some((name, categories))
        });
        Ok(Some(Self(found.collect())))
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Whether a selector allows a command, or its subcommand, on that server.
    fn allows(&self, selector: &Selector, spec: &Spec, sub: Option<&Spec>, first: &[u8]) -> bool {
        // In Redis, a rule that matches a command also applies to its subcommands.
        let both = self.0.get(spec.name).zip(self.0.get(&spec.full_name(sub)));
        both.is_some_and(|(outer, own)| selector.allows_command(spec.name, first, outer | own))
    }
}

/// Returns the categories in an entry of `COMMAND INFO`, if it describes the command `name`.
fn categories_in(entry: &Reply, name: &str) -> Option<Categories> {
    let Reply::Array(fields) = entry else { return None };
    let Reply::Array(categories) = fields.get(CATEGORIES_FIELD)? else { return None };
    let names = categories.iter().filter_map(|it| it.as_bytes()?.strip_prefix(b"@"));
    let is_same = fields[0].as_bytes()?.eq_ignore_ascii_case(name.as_bytes());
    is_same.then(|| names.fold(0, |all, name| all | category(name)))
}

/// The rules of a user for FlareDB.
#[derive(Debug, Default)]
pub(super) struct Narrowed {
    pub(super) rules: Rules,
    /// The commands that were forbidden in one of its selectors.
    pub(super) removed: BTreeSet<String>,
    /// The rules that were left out, because FlareDB lacks their commands.
    pub(super) dropped: Rules,
}

/// Appends to each selector a rule against every command that it would gain. `tables` are those of
/// the source's primaries, and `database` is the one that becomes database 0. The error says why
/// the user cannot be imported.
pub(super) fn narrow(
    rules: &[Vec<u8>],
    tables: &[CommandTable],
    database: u64,
) -> Result<Narrowed, &'static str> {
    let mut narrowed = Narrowed::default();
    let (number, mut reaches_database) = (database.to_string(), database == 0);
    for (index, words) in split_selectors(rules)?.into_iter().enumerate() {
        let (dropped, mut words): (Rules, Rules) = words.into_iter().partition(|it| is_void(it));
        narrowed.dropped.extend(dropped);
        let mut selector = Selector::default();
        let mut about_commands = words.iter().filter(|word| matches!(word[..], [b'+' | b'-', ..]));
        about_commands.try_for_each(|rule| selector.apply(rule))?;
        reaches_database |= SPECS.iter().filter(|spec| spec.name == "select").any(|spec| {
            tables.iter().all(|table| table.allows(&selector, spec, None, number.as_bytes()))
        });
        let gained = BTreeSet::from_iter(SPECS.iter().flat_map(|it| gains(&selector, it, tables)));
        words.extend(gained.iter().map(|name| format!("-{name}").into_bytes()));
        narrowed.removed.extend(gained);
        match index {
            0 => narrowed.rules = words,
            _ => narrowed.rules.push([b"(", &words.join(&b' ')[..], b")"].concat()),
        }
    }
    reaches_database.then_some(narrowed).ok_or(OTHER_DATABASE)
}

/// Whether FlareDB would refuse a rule, and the user gains nothing without it.
fn is_void(rule: &[u8]) -> bool {
    let is_safe_to_drop = match rule {
        [b'+', ..] => true,
        // An unknown category may contain commands that FlareDB has.
        [b'-', b'@', ..] => false,
        // A command without subcommands might accept the forbidden one as an argument.
        [b'-', name @ ..] => {
            let command = name.split(|byte| *byte == b'|').next().and_then(find);
            command.is_none_or(|spec| spec.rows().count() > 1)
        }
        _ => false,
    };
    is_safe_to_drop && check_rule(rule).is_err()
}

/// Returns the words outside parentheses, and then those of each further selector.
fn split_selectors(rules: &[Vec<u8>]) -> Result<Vec<Rules>, &'static str> {
    let is_start = |word: &Vec<u8>| word.starts_with(b"(");
    let (own, others) = rules.split_at(rules.iter().position(is_start).unwrap_or(rules.len()));
    let mut selectors = vec![own.to_vec()];
    // A pattern may end with a parenthesis too. The words after it belong to no selector then.
    for words in others.split_inclusive(|word| word.ends_with(b")")) {
        let text = words.join(&b' ');
        let [b'(', inner @ .., b')'] = &text[..] else { return Err(AMBIGUOUS) };
        selectors.push(inner.split(|byte| *byte == b' ').map(Vec::from).collect());
    }
    Ok(selectors)
}

/// Returns the names under which to forbid what a selector allows of a command only in FlareDB.
fn gains(selector: &Selector, spec: &'static Spec, tables: &[CommandTable]) -> Vec<String> {
    // No rule applies to these. FLARE.ONCE needs the permissions of its inner command.
    if spec.has(NO_AUTH) || spec.name == "flare.once" {
        return Vec::new();
    }
    let is_gained = |sub: &Option<&Spec>| {
        let firsts = match sub {
            Some(sub) => vec![sub.name.as_bytes()],
            None if spec.rows().count() > 1 => Vec::from_iter(spec.allows(1).then_some(&b""[..])),
            None => selector.first_arguments(spec.name).chain([&b""[..]]).collect(),
        };
        firsts.into_iter().any(|first| {
            selector.allows_command(spec.name, first, spec.categories(*sub))
                && !tables.iter().all(|table| table.allows(selector, spec, *sub, first))
        })
    };
    let is_absent = !tables.iter().all(|table| table.has(spec.name));
    spec.rows().filter(is_gained).map(|sub| spec.full_name(sub.filter(|_| !is_absent))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns FlareDB's own table, in which some commands have other categories or are absent.
    fn table(changes: &[(&str, Option<&str>)]) -> CommandTable {
        let rows = SPECS.iter().flat_map(|spec| spec.rows().map(move |sub| (spec, sub)));
        let mut all = BTreeMap::from_iter(
            rows.map(|(spec, sub)| (spec.full_name(sub), spec.categories(sub))),
        );
        for (name, changed) in changes {
            all.remove(*name).unwrap();
            all.extend(changed.map(|it| (name.to_string(), category(it.as_bytes()))));
        }
        CommandTable(all)
    }

    fn narrowed(rules: &str, tables: &[CommandTable], database: u64) -> String {
        let rules = Rules::from_iter(rules.split(' ').map(Vec::from));
        narrow(&rules, tables, database)
            .map_or_else(String::from, |it| String::from_utf8(it.rules.join(&b' ')).unwrap())
    }

    #[test]
    fn each_selector_loses_what_any_primary_does_not_allow() {
        let tables = [
            table(&[("wait", Some("blocking")), ("config|set", None)]),
            table(&[("hotkeys", None), ("flushall", None), ("get", Some("fast"))]),
        ];
        for (rules, expected) in [
            ("on ~a) -@all +get +wait", "on ~a) -@all +get +wait"),
            ("+@all -@blocking", "+@all -@blocking -config|set -flushall -hotkeys -wait"),
            ("-@all +@string", "-@all +@string -get"),
            ("-@all +flushall|async", "-@all +flushall|async -flushall"),
            ("-@all (-@all +config) (~a +set)", "-@all (-@all +config -config|set) (~a +set)"),
            ("-@all (~a) ~* -@all +get +set)", AMBIGUOUS),
        ] {
            assert_eq!(narrowed(rules, &tables, 0), expected);
        }
    }

    #[test]
    fn a_user_must_reach_the_database_that_becomes_database_0() {
        for rules in ["+@all", "-@all +select|3", "-@all (-@all +@connection)"] {
            assert_eq!(narrowed(rules, &[table(&[])], 3), rules);
        }
        for rules in ["+@all -select", "-@all +select|2", "-@all +get"] {
            assert_eq!(narrowed(rules, &[table(&[])], 3), OTHER_DATABASE);
        }
    }

    #[test]
    fn rules_for_absent_commands_are_dropped_in_every_selector() {
        for (rules, expected) in [
            ("on +@all -commandlog -client|unknown -get", "on +@all -get"),
            ("-@all (~a +get +commandlog|get) (+@all -commandlog)", "-@all (~a +get) (+@all)"),
            ("+@all -@unknown -get|a", "+@all -@unknown -get|a"),
        ] {
            assert_eq!(narrowed(rules, &[table(&[])], 0), expected);
        }
    }
}
