//! COMMAND: exposes the command table to clients.

use super::lookup::{SPECS, find, find_sub};
use super::spec::{Category, FLAG_NAMES, Spec, arity_allows};
use super::{Action, Call, CommandError, CommandResult, Sub, dispatch, docs, hints};
use crate::kv::glob::matches;
use crate::resp::{Args, Writer};

pub(super) static COMMAND: [Sub; 6] = [
    Sub { name: "count", arity: 2, run: count },
    Sub { name: "list", arity: -2, run: list },
    Sub { name: "info", arity: -2, run: info },
    Sub { name: "docs", arity: -2, run: docs::docs },
    Sub { name: "getkeys", arity: -4, run: getkeys },
    Sub { name: "getkeysandflags", arity: -4, run: getkeysandflags },
];

pub(super) fn command(call: &mut Call<'_>) -> CommandResult {
    if call.args.len() > 1 {
        return dispatch(call);
    }
    let mut writer = call.writer();
    writer.array(SPECS.len());
    SPECS.iter().for_each(|spec| describe(spec, &mut writer));
    Ok(Action::Replied)
}

fn count(call: &mut Call<'_>) -> CommandResult {
    call.reply_integer(SPECS.len() as i64)
}

/// The names of all commands and subcommands, with the command that each belongs to.
fn names() -> impl Iterator<Item = (&'static Spec, String)> {
    SPECS.iter().flat_map(|spec| {
        let subs = spec.subs.iter().map(move |sub| (spec, format!("{}|{}", spec.name, sub.name)));
        std::iter::once((spec, spec.name.to_owned())).chain(subs)
    })
}

fn list(call: &mut Call<'_>) -> CommandResult {
    let mut found: Vec<_> = names().collect();
    if call.args.len() == 5 && call.is(2, "filterby") {
        let word = call.args.at(4).to_ascii_lowercase();
        let category = format!("@{}", String::from_utf8_lossy(&word));
        let keep = |(spec, name): &(&Spec, String)| {
            if call.is(3, "pattern") {
                matches(&word, name.as_bytes())
            } else {
                call.is(3, "aclcat") && spec.categories().any(|name| name == category)
            }
        };
        let known = ["pattern", "aclcat", "module"].iter().any(|word| call.is(3, word));
        if !known {
            return Err(CommandError::SYNTAX);
        }
        found.retain(keep);
    } else if call.args.len() > 2 {
        return Err(CommandError::SYNTAX);
    }
    let mut writer = call.writer();
    writer.array(found.len());
    found.iter().for_each(|(_, name)| writer.bulk(name.as_bytes()));
    Ok(Action::Replied)
}

fn info(call: &mut Call<'_>) -> CommandResult {
    let args = call.args;
    let mut writer = call.writer();
    if args.len() == 2 {
        writer.array(SPECS.len());
        SPECS.iter().for_each(|spec| describe(spec, &mut writer));
        return Ok(Action::Replied);
    }
    writer.array(args.len() - 2);
    for name in args.from(2) {
        match (find(name), find_sub(name)) {
            (Some(spec), _) => describe(spec, &mut writer),
            (_, Some((spec, sub))) => describe_sub(spec, sub, &mut writer),
            _ => writer.nil(),
        }
    }
    Ok(Action::Replied)
}

/// A command and its keys.
fn keys_of<'c>(args: &Args<'c>) -> Result<(&'static Spec, Vec<&'c [u8]>), CommandError> {
    let spec = find(args.at(0)).ok_or(CommandError::BAD_COMMAND)?;
    let mut arity = spec.arity;
    if !spec.subs.is_empty() && args.len() > 1 {
        arity = spec.sub_named(args.at(1)).ok_or(CommandError::BAD_COMMAND)?.arity;
    }
    if spec.first_key == 0 && spec.movable_keys.is_none() {
        return Err(CommandError::NO_KEYS);
    }
    let keys: Vec<_> = spec.key_positions(args).map(|at| args.at(at)).collect();
    // A script may have no keys.
    let is_missing = keys.is_empty() && spec.category != Category::Scripting;
    if is_missing || !arity_allows(arity, args.len()) {
        return Err(CommandError::BAD_KEYS);
    }
    Ok((spec, keys))
}

fn getkeys(call: &mut Call<'_>) -> CommandResult {
    let (_, keys) = keys_of(&call.args.after(2))?;
    let mut writer = call.writer();
    writer.array(keys.len());
    keys.iter().for_each(|key| writer.bulk(key));
    Ok(Action::Replied)
}

fn getkeysandflags(call: &mut Call<'_>) -> CommandResult {
    let args = call.args.after(2);
    let (spec, keys) = keys_of(&args)?;
    let mut writer = call.writer();
    writer.array(keys.len());
    for (place, key) in keys.into_iter().enumerate() {
        writer.array(2);
        writer.bulk(key);
        hints::words(hints::use_of(spec, &args, place), &mut writer);
    }
    Ok(Action::Replied)
}

/// The ten fields that Redis 7 tells of a command.
fn describe(spec: &Spec, writer: &mut Writer<'_>) {
    writer.array(10);
    writer.bulk(spec.name.as_bytes());
    describe_words(spec, spec.name, spec.arity, writer);
    writer.set(spec.subs.len());
    spec.subs.iter().for_each(|sub| describe_sub(spec, sub, writer));
}

fn describe_sub(spec: &Spec, sub: &Sub, writer: &mut Writer<'_>) {
    writer.array(10);
    let name = format!("{}|{}", spec.name, sub.name);
    writer.bulk(name.as_bytes());
    describe_words(spec, &name, sub.arity, writer);
    writer.set(0);
}

fn describe_words(spec: &Spec, name: &str, arity: i8, writer: &mut Writer<'_>) {
    writer.integer(i64::from(arity));
    let flags = FLAG_NAMES.iter().filter(|(flag, _)| spec.flags & flag != 0);
    writer.set(flags.clone().count());
    flags.for_each(|(_, name)| writer.status(name));
    writer.integer(spec.first_key as i64);
    writer.integer(spec.last_key as i64);
    writer.integer(spec.key_step as i64);
    writer.set(spec.categories().count());
    spec.categories().for_each(|name| writer.status(name));
    hints::describe(spec, name, writer);
}
