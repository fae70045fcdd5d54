//! CONFIG: the Redis parameters that apply to FlareDB. A few can be changed at runtime; the rest
//! are fixed or come from the configuration file.

use super::{Action, Call, CommandError, CommandResult, Role, Spec};
use crate::config::tuning::{Tunable, Tuning};
use crate::kv::events::Classes;
use crate::kv::glob::{Pattern, STEPS_MAX};
use crate::resp::Args;
use crate::spec::{ADMIN, Keys, LOADING, Meta, NO_SCRIPT, STALE, tip};
use crate::state::Port;

pub(super) const COMMANDS: &[Spec] =
    &[Meta::new("config", -2, Keys::None, NO_SCRIPT | LOADING | STALE | ADMIN)
        .summary("Reads and changes this node's runtime parameters.")
        .with_subcommands(CONFIG)
        .role(Role::Config)];

const CONFIG: &[Spec] = &[
    Meta::sub("get", -3)
        .docs("pattern ...", "Returns the parameters that match a pattern.")
        .run(get),
    Meta::sub("set", -4)
        .docs("{setting value} ...", "Changes parameters on this node until it restarts.")
        .tips(&[tip::ALL_NODES, tip::ALL_SUCCEEDED])
        .run(set),
    Meta::sub("resetstat", 2)
        .summary("Resets the command, error and traffic statistics in INFO.")
        .tips(&[tip::ALL_NODES, tip::ALL_SUCCEEDED])
        .run(resetstat),
];

/// Every setting and its value. A password is not shown to anyone.
fn settings(call: &Call<'_>) -> Vec<(&'static str, String)> {
    let settings = call.server().settings();
    let client = call.session.listen_addr(call.view);
    let protected = if call.server().users().is_protected() { "yes" } else { "no" };
    let mut all = vec![
        ("appendfsync", "always".into()),
        ("appendonly", "yes".into()),
        ("bind", client.map(|addr| addr.ip().to_string()).unwrap_or_default()),
        ("cluster-enabled", if call.session.standalone { "no" } else { "yes" }.into()),
        ("maxclients", settings.clients_max.to_string()),
        ("maxmemory-policy", "noeviction".into()),
        ("port", client.map_or(0, |addr| addr.port()).to_string()),
        ("proto-max-bulk-len", settings.value_bytes_max.to_string()),
        ("protected-mode", protected.into()),
        ("save", String::new()),
    ];
    if call.session.port == Port::Replica {
        all.extend(["replica-read-only", "slave-read-only"].map(|name| (name, "yes".into())));
    }
    all.extend(call.server().tuning().each().map(|(name, value)| match name {
        "databases" if !call.session.standalone => (name, "1".into()),
        _ => (name, value),
    }));
    all.sort_unstable();
    all
}

fn get(call: &mut Call<'_>) -> CommandResult {
    let (mut unmatched, mut found, mut steps) = (settings(call), Vec::new(), STEPS_MAX);
    for given in call.args.from(2) {
        let lowercase = given.to_ascii_lowercase();
        let mut pattern = Pattern::new(&lowercase);
        for (name, value) in std::mem::take(&mut unmatched) {
            let is_match = pattern.matches_within(name.as_bytes(), &mut steps);
            match is_match.ok_or(CommandError::HARD_PATTERN)? {
                // A parameter that was requested by name keeps the client's spelling.
                true if lowercase == name.as_bytes() => found.push((name, given, value)),
                true => found.push((name, name.as_bytes(), value)),
                false => unmatched.push((name, value)),
            }
        }
    }
    found.sort_unstable();
    let mut writer = call.writer();
    writer.map(found.len());
    for (_, name, value) in found {
        writer.bulk(name);
        writer.bulk(value.as_bytes());
    }
    Ok(Action::Replied)
}

/// Changes all of the given settings or none. An immutable setting may be set to its current value,
/// which tools do as a precaution.
fn set(call: &mut Call<'_>) -> CommandResult {
    let args = call.args;
    if args.len() % 2 == 1 {
        return Err(CommandError::SYNTAX);
    }
    let (all, mut named, mut changes) = (settings(call), Vec::new(), Vec::new());
    for place in (2..args.len()).step_by(2) {
        let unusable = |why: &str| CommandError::unusable_setting(args.at(place), why);
        let Some((name, value)) = all.iter().find(|(name, _)| call.is(place, name)) else {
            return Err(CommandError::unknown_setting(args.at(place)));
        };
        let change =
            Tuning::read(args.at(place), args.at(place + 1)).filter(|_| *name != "databases");
        if change.is_none() && !call.is(place + 1, value) {
            return Err(unusable("can't set immutable config"));
        }
        if named.contains(name) {
            return Err(unusable("duplicate parameter"));
        }
        named.push(*name);
        changes.extend(change.map(|change| change.map_err(|why| unusable(&why))));
    }
    // An invalid value is reported only if all names are valid.
    let changes: Vec<_> = changes.into_iter().collect::<Result<_, _>>()?;
    for (tunable, value) in changes {
        match tunable {
            Tunable::KeyspaceEvents => {
                call.server().share_event_classes(Classes::from_bits(value as u16), call.micros);
            }
            _ => call.server().tune(tunable, value),
        }
    }
    call.status("OK")
}

/// Whether a command is a CONFIG SET that changes all nodes.
pub(crate) fn is_shared_change(spec: &Spec, args: &Args<'_>) -> bool {
    spec.role == Role::Config
        && args.at(1).eq_ignore_ascii_case(b"set")
        && args.from(2).step_by(2).any(Tuning::has_letters)
}

fn resetstat(call: &mut Call<'_>) -> CommandResult {
    call.server().reset_statistics(call.view);
    call.status("OK")
}
