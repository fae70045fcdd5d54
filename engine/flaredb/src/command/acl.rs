//! ACL: lists and changes the cluster's users.

use ring::rand::{SecureRandom, SystemRandom};

use super::permissions::{check, check_rule};
use super::{Action, Call, CommandError, CommandResult, Once, SPECS, Spec, find};
use crate::acl::{Change, Reason, Selector};
use crate::resp::Writer;
use crate::spec::acl::{NAMES, category};
use crate::spec::{ADMIN, Keys, LOADING, Meta, NO_SCRIPT, STALE};

const NO_FILE: CommandError = CommandError::of(
    "ERR This Redis instance is not configured to use an ACL file. The cluster stores its users \
     itself; change them with ACL SETUSER",
);
const BAD_BITS: CommandError = CommandError::of(
    "ERR ACL GENPASS argument must be the number of bits for the output password, a positive \
     number up to 4096",
);

pub(super) const COMMANDS: &[Spec] =
    &[Meta::new("acl", -2, Keys::None, NO_SCRIPT | LOADING | STALE)
        .summary("Manages users and their permissions.")
        .with_subcommands(SUBCOMMANDS)];

const fn admin(name: &'static str, arity: i8) -> Meta {
    Meta::sub(name, arity).with_flags(ADMIN)
}

const SUBCOMMANDS: &[Spec] = &[
    Meta::sub("cat", -2)
        .docs("[category]", "Lists the categories, or the commands of one.")
        .run(cat),
    admin("deluser", -3)
        .docs("username ...", "Deletes users and closes their connections on all nodes.")
        .run(|call| submit(Change::Delete(call.args.from(2).map(Vec::from).collect()))),
    admin("dryrun", -4)
        .docs("username command [argument ...]", "Tells whether a user may run a command.")
        .run(dry_run),
    Meta::sub("genpass", -2)
        .docs("[bits]", "Returns a random password in hexadecimal digits.")
        .run(generate_password),
    admin("getuser", 3).docs("username", "Returns a user's rules.").run(get_user),
    admin("list", 2).summary("Returns one line of rules for each user.").run(list),
    admin("load", 2).summary("Always fails: there is no ACL file.").run(|_| Err(NO_FILE)),
    admin("log", -2)
        .docs("[count | RESET]", "Returns or clears this node's recent refusals.")
        .run(log),
    admin("save", 2)
        .summary("Does nothing: every change is durable at once.")
        .run(|call| call.status("OK")),
    admin("setuser", -3)
        .docs("username [rule ...]", "Creates or changes a user on all nodes.")
        .run(|call| {
            let change = Change::set(call.args.at(2), call.args.from(3), check_rule);
            submit(change.map_err(CommandError::formatted)?)
        }),
    admin("users", 2).summary("Lists the names of the users.").run(|call| {
        let users = call.server().users();
        reply_all(call, users.iter().map(|user| user.name()))
    }),
    Meta::sub("whoami", 2).summary("Returns this connection's user name.").run(|call| {
        let user = call.session.user().cloned().ok_or(CommandError::NO_AUTH)?;
        call.reply_bulk(user.name())
    }),
];

fn submit(change: Change) -> CommandResult {
    Ok(Action::ChangeUsers(Box::new(change)))
}

fn write_all(writer: &mut Writer<'_>, items: impl IntoIterator<Item: AsRef<[u8]>>) {
    let items = Vec::from_iter(items);
    writer.array(items.len());
    items.iter().for_each(|item| writer.bulk(item.as_ref()));
}

fn reply_all(call: &mut Call<'_>, items: impl IntoIterator<Item: AsRef<[u8]>>) -> CommandResult {
    write_all(&mut call.writer(), items);
    Ok(Action::Replied)
}

/// Returns whether a subcommand has its one optional argument.
fn has_argument(call: &Call<'_>) -> Result<bool, CommandError> {
    let tail = "'. Try ACL HELP.";
    let head = "ERR unknown subcommand or wrong number of arguments for '";
    match call.args.len() {
        4.. => Err(CommandError::quoting(head, call.args.at(1), tail)),
        words => Ok(words == 3),
    }
}

fn cat(call: &mut Call<'_>) -> CommandResult {
    if !has_argument(call)? {
        return reply_all(call, NAMES);
    }
    let wanted = category(call.args.at(2));
    if wanted == 0 {
        return Err(CommandError::quoting("ERR Unknown category '", call.args.at(2), "'"));
    }
    let rows = SPECS.iter().flat_map(|spec| spec.rows().map(move |sub| (spec, sub)));
    let found = rows.filter(|(spec, sub)| spec.categories(*sub) & wanted != 0);
    reply_all(call, found.map(|(spec, sub)| spec.full_name(sub)))
}

fn list(call: &mut Call<'_>) -> CommandResult {
    let users = call.server().users();
    reply_all(call, users.lines())
}

fn get_user(call: &mut Call<'_>) -> CommandResult {
    let (users, name) = (call.server().users(), call.args.at(2));
    let writer = &mut call.writer();
    let Some(user) = users.get(name) else {
        writer.nil();
        return Ok(Action::Replied);
    };
    let write_fields = |writer: &mut Writer<'_>, selector: &Selector| {
        for (field, rules) in selector.fields() {
            writer.bulk(field.as_bytes());
            writer.bulk(&rules);
        }
    };
    let (flags, selectors) = (user.flags(), user.permissions().selectors());
    writer.map(6);
    writer.bulk(b"flags");
    writer.set(flags.len());
    flags.iter().for_each(|flag| writer.bulk(flag.as_bytes()));
    writer.bulk(b"passwords");
    write_all(writer, user.passwords().iter().map(|hash| hash.to_hex()));
    write_fields(writer, &selectors[0]);
    writer.bulk(b"selectors");
    writer.array(selectors.len() - 1);
    for selector in &selectors[1..] {
        writer.map(3);
        write_fields(writer, selector);
    }
    Ok(Action::Replied)
}

fn dry_run(call: &mut Call<'_>) -> CommandResult {
    let (users, name, mut args) = (call.server().users(), call.args.at(2), call.args.after(3));
    let missing = |head, name| CommandError::quoting(head, name, "' not found");
    let user = users.get(name).ok_or_else(|| missing("ERR User '", name))?;
    Once::strip(&mut args)?;
    let spec = find(args.at(0)).ok_or_else(|| missing("ERR Command '", args.at(0)))?;
    if !spec.allows(args.len()) {
        return Err(CommandError::arity(spec.name));
    }
    spec.sub(&args)?;
    match check(user.permissions(), spec, &args) {
        Ok(()) => call.status("OK"),
        Err(denial) => call.reply_bulk(&denial.describe(spec, &args)),
    }
}

fn generate_password(call: &mut Call<'_>) -> CommandResult {
    let bits = if has_argument(call)? { call.integer(2)? } else { 256 };
    let bits =
        usize::try_from(bits).ok().filter(|bits| (1..=4096).contains(bits)).ok_or(BAD_BITS)?;
    let mut bytes = vec![0; bits.div_ceil(8)];
    let failed = |_| CommandError::of("ERR the system's random source has failed");
    SystemRandom::new().fill(&mut bytes).map_err(failed)?;
    call.reply_bulk(&hex::encode(bytes).as_bytes()[..bits.div_ceil(4)])
}

fn log(call: &mut Call<'_>) -> CommandResult {
    let count = match has_argument(call)? {
        true if call.is(2, "reset") => {
            call.server().acl_log().clear();
            return call.status("OK");
        }
        true => usize::try_from(call.integer(2)?).unwrap_or(0),
        false => 10,
    };
    let (entries, now_ms) = (call.server().acl_log().latest(count), call.now);
    let mut writer = call.writer();
    writer.array(entries.len());
    for entry in entries {
        let reason: &[u8] = match entry.refusal.reason {
            Reason::Auth => b"auth",
            Reason::Command => b"command",
            Reason::Key => b"key",
            Reason::Channel => b"channel",
        };
        writer.map(10);
        writer.bulk(b"count");
        writer.integer(entry.count as i64);
        for (field, text) in [
            ("reason", reason),
            ("context", entry.refusal.context.as_bytes()),
            ("object", &entry.refusal.object),
            ("username", &entry.refusal.username),
        ] {
            writer.bulk(field.as_bytes());
            writer.bulk(text);
        }
        writer.bulk(b"age-seconds");
        writer.double(now_ms.saturating_sub(entry.updated_ms) as f64 / 1000.0);
        writer.bulk(b"client-info");
        writer.bulk(entry.client.trim_end().as_bytes());
        for (field, number) in [
            ("entry-id", entry.id),
            ("timestamp-created", entry.created_ms),
            ("timestamp-last-updated", entry.updated_ms),
        ] {
            writer.bulk(field.as_bytes());
            writer.integer(number as i64);
        }
    }
    Ok(Action::Replied)
}
