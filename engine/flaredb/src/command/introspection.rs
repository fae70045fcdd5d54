//! COMMAND: exposes the command table to clients.

use super::lookup::{SPECS, find, find_sub};
use super::{Action, Call, Category, CommandError, CommandResult, Spec, dispatch, docs, hints};
use crate::kv::glob::{Pattern, STEPS_MAX};
use crate::resp::{Args, Writer};
use crate::spec::{FLAG_NAMES, Keys, LOADING, Meta, STALE, acl, tip};

pub(super) const COMMANDS: &[Spec] = &[Meta::new("command", -1, Keys::None, LOADING | STALE)
    .summary("Describes the supported commands.")
    .tips(&[tip::UNORDERED])
    .run(|call| if call.args.len() > 1 { dispatch(call) } else { info(call) })
    .subcommands(COMMAND)];

const COMMAND: &[Spec] = &[
    Meta::sub("count", 2).summary("Returns the number of supported commands.").run(count),
    Meta::sub("list", -2)
        .docs(
            "[FILTERBY {MODULE name | ACLCAT category | PATTERN pattern}]",
            "Lists command names.",
        )
        .tips(&[tip::UNORDERED])
        .run(list),
    Meta::sub("info", -2)
        .docs("[command ...]", "Returns the arity, flags and key positions of commands.")
        .tips(&[tip::UNORDERED])
        .run(info),
    Meta::sub("docs", -2)
        .docs("[command ...]", "Returns command summaries and argument syntax.")
        .tips(&[tip::UNORDERED])
        .run(docs::docs),
    Meta::sub("getkeys", -4)
        .docs("command [argument ...]", "Returns the key arguments of a command.")
        .run(getkeys),
    Meta::sub("getkeysandflags", -4)
        .docs(
            "command [argument ...]",
            "Returns the key arguments of a command with their access flags.",
        )
        .run(getkeysandflags),
];

/// Returns the commands of the client's port.
fn known(call: &Call<'_>) -> Vec<&'static Spec> {
    SPECS.iter().filter(|spec| call.session.port.has_command(spec)).collect()
}

fn count(call: &mut Call<'_>) -> CommandResult {
    call.reply_integer(known(call).len() as i64)
}

fn list(call: &mut Call<'_>) -> CommandResult {
    let names = |spec: &'static Spec| {
        let subs = [None].into_iter().chain(spec.subs.iter().map(Some));
        subs.map(move |sub| (spec.categories(sub), spec.full_name(sub)))
    };
    let mut found = Vec::from_iter(known(call).into_iter().flat_map(names));
    if call.args.len() == 5 && call.is(2, "filterby") {
        let word = call.args.at(4).to_ascii_lowercase();
        let (mut pattern, mut steps, mut is_too_hard) = (Pattern::new(&word), STEPS_MAX, false);
        let keep = |(categories, name): &(acl::Categories, String)| {
            if call.is(3, "pattern") {
                let is_match = pattern.matches_within(name.as_bytes(), &mut steps);
                is_too_hard |= is_match.is_none();
                is_match == Some(true)
            } else {
                call.is(3, "aclcat") && categories & acl::category(&word) != 0
            }
        };
        let known = ["pattern", "aclcat", "module"].iter().any(|word| call.is(3, word));
        if !known {
            return Err(CommandError::SYNTAX);
        }
        found.retain(keep);
        if is_too_hard {
            return Err(CommandError::HARD_PATTERN);
        }
    } else if call.args.len() > 2 {
        return Err(CommandError::SYNTAX);
    }
    let mut writer = call.writer();
    writer.array(found.len());
    found.iter().for_each(|(_, name)| writer.bulk(name.as_bytes()));
    Ok(Action::Replied)
}

fn info(call: &mut Call<'_>) -> CommandResult {
    let (args, known) = (call.args, known(call));
    let mut writer = call.writer();
    if args.len() <= 2 {
        writer.array(known.len());
        known.iter().for_each(|spec| describe(spec, None, &mut writer));
        return Ok(Action::Replied);
    }
    writer.array(args.len() - 2);
    for name in args.from(2) {
        match (find(name), find_sub(name)) {
            (Some(spec), _) => describe(spec, None, &mut writer),
            (_, Some((spec, sub))) => describe(spec, Some(sub), &mut writer),
            _ => writer.nil(),
        }
    }
    Ok(Action::Replied)
}

/// A command and its keys.
fn keys_of<'c>(args: &Args<'c>) -> Result<(&'static Spec, Vec<&'c [u8]>), CommandError> {
    let spec = find(args.at(0)).ok_or(CommandError::BAD_COMMAND)?;
    let mut row = spec;
    if !spec.subs.is_empty() && args.len() > 1 {
        row = spec.sub_named(args.at(1)).ok_or(CommandError::BAD_COMMAND)?;
    }
    if spec.keys == Keys::None {
        return Err(CommandError::NO_KEYS);
    }
    let keys: Vec<_> = spec.key_positions(args).map(|at| args.at(at)).collect();
    // A script may have no keys.
    let is_missing = keys.is_empty() && spec.category != Category::Scripting;
    if is_missing || !row.allows(args.len()) {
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

/// Writes the ten fields that Redis 7 reports for a command, or for one of its subcommands.
fn describe(spec: &Spec, sub: Option<&Spec>, writer: &mut Writer<'_>) {
    let row = sub.unwrap_or(spec);
    writer.array(10);
    writer.bulk(spec.full_name(sub).as_bytes());
    writer.integer(i64::from(row.arity));
    let flags = FLAG_NAMES.iter().filter(|(flag, _)| spec.has(*flag));
    writer.set(flags.clone().count());
    flags.for_each(|(_, name)| writer.status(name));
    let (first, last, step) = spec.keys.fixed().unwrap_or_default();
    writer.integer(first as i64);
    writer.integer(last as i64);
    writer.integer(step as i64);
    let categories = spec.categories(sub);
    writer.set(categories.count_ones() as usize);
    acl::names(categories).for_each(|name| writer.status(&format!("@{name}")));
    hints::describe(spec, row, writer);
    writer.set(row.subs.len());
    row.subs.iter().for_each(|sub| describe(spec, Some(sub), writer));
}
