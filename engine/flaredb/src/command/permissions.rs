//! Checks a command against a user's permissions. Every path of a command comes through here.

use super::session::Session;
use super::{Category, CommandError, Role, Spec, absent, clients, find, hints};
use crate::acl::log::Refusal;
use crate::acl::{KeyAccess, Matcher, Permissions, Reason, Selector, Standing};
use crate::config::tuning::Tunable;
use crate::kv::types::sort::first_lookup;
use crate::resp::Args;
use crate::spec::acl::category;
use crate::spec::{KEYSPACE, Keys, NO_AUTH, PUBSUB, READ, WRITE};
use crate::state::pubsub::Kind;

const UNKNOWN_NAME: &str = "Unknown command or category name in ACL";
const TOO_HARD: &str = "NOPERM checking this command against the user's patterns takes more than \
                        16 million comparisons; use fewer or shorter keys, or fewer patterns";
/// The steps for each key or option that a selector looks at.
const WORD_STEPS: usize = 8;

/// Why a command is not permitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Denial {
    reason: Reason,
    /// The position of the key or channel among the command's words.
    position: usize,
    /// The check has ended at its work limit.
    is_too_hard: bool,
}

impl Denial {
    fn new(reason: Reason, position: usize) -> Self {
        Self { reason, position, is_too_hard: false }
    }

    /// The name of the command, key or channel.
    fn object(self, spec: &Spec, args: &Args<'_>) -> Vec<u8> {
        match self.reason {
            Reason::Key | Reason::Channel => args.at(self.position).to_vec(),
            _ => spec.full_name(spec.sub(args).ok().flatten()).into_bytes(),
        }
    }

    /// Records the denial in the ACL log, and returns the error for a client's own command.
    pub(crate) fn report(
        self,
        session: &Session,
        spec: &Spec,
        args: &Args<'_>,
        now_ms: u64,
    ) -> CommandError {
        let (user, object) =
            (session.user().map_or(&[][..], |it| it.name()), self.object(spec, args));
        session.log_refusal(Refusal::new(self.reason, session.context(), &object, user), now_ms);
        if self.is_too_hard {
            return CommandError::of(TOO_HARD);
        }
        if let Some(option) = sort_lookup(spec, args).filter(|it| it + 1 == self.position) {
            let option = args.at(option).to_ascii_uppercase();
            return CommandError::formatted(format!(
                "ERR {} option of SORT denied due to insufficient ACL permissions.",
                option.escape_ascii()
            ));
        }
        let action = match self.reason {
            Reason::Key => "access one of the keys used as arguments".to_owned(),
            Reason::Channel => "access one of the channels used as arguments".to_owned(),
            _ => format!("run the '{}' command", object.escape_ascii()),
        };
        CommandError::formatted(format!("NOPERM this user has no permissions to {action}"))
    }

    /// Like [`Denial::report`], for a command of a script that `user` has called.
    pub(crate) fn report_in_script(
        self,
        (session, user): (&Session, &[u8]),
        spec: &Spec,
        args: &Args<'_>,
        now_ms: u64,
    ) -> CommandError {
        session
            .log_refusal(Refusal::new(self.reason, "lua", &self.object(spec, args), user), now_ms);
        let action = match self.reason {
            _ if self.is_too_hard => return CommandError::of(TOO_HARD),
            Reason::Key => "access at least one of the keys mentioned in the command arguments",
            Reason::Channel => "publish to the channel mentioned in the command",
            _ => "run this command or subcommand",
        };
        CommandError::formatted(format!("ERR The user executing the script can't {action}"))
    }

    /// Returns the reply to ACL DRYRUN.
    pub(super) fn describe(self, spec: &Spec, args: &Args<'_>) -> Vec<u8> {
        let (verb, noun) = match self.reason {
            _ if self.is_too_hard => return TOO_HARD.into(),
            Reason::Key => ("access", "key"),
            Reason::Channel => ("access", "channel"),
            _ => ("run", "command"),
        };
        let start = format!("This user has no permissions to {verb} the '");
        [start.as_bytes(), &self.object(spec, args), b"' ", noun.as_bytes()].concat()
    }
}

impl Session {
    pub(super) fn context(&self) -> &'static str {
        if self.transaction.is_some() { "multi" } else { "toplevel" }
    }

    pub(super) fn log_refusal(&self, refusal: Refusal, now_ms: u64) {
        let client = clients::describe(self, &refusal.username, now_ms / 1000);
        let length = self.server().tuning().get(Tunable::AclLogEntries) as usize;
        self.server().acl_log().add(refusal, client, now_ms, length);
    }
}

/// Checks a command with a valid number of words. FLARE.ONCE must have been removed.
pub(crate) fn check(permissions: &Permissions, spec: &Spec, args: &Args<'_>) -> Result<(), Denial> {
    check_with(&mut Matcher::default(), permissions, spec, args)
}

/// Like [`check`], within the work that `matcher` has left.
pub(crate) fn check_with(
    matcher: &mut Matcher,
    permissions: &Permissions,
    spec: &Spec,
    args: &Args<'_>,
) -> Result<(), Denial> {
    let mut denial = Denial::new(Reason::Command, 0);
    if spec.has(NO_AUTH) {
        return Ok(());
    }
    let categories = spec.categories(spec.sub_named(args.at(1)));
    for selector in permissions.selectors() {
        if matcher.charge(selector.command_rules() + 1)
            && selector.allows_command(spec.name, args.at(1), categories)
        {
            let Some(found) = check_arguments(selector, spec, args, matcher) else { return Ok(()) };
            denial = denial.max(found);
        }
    }
    Err(Denial { is_too_hard: matcher.is_exhausted(), ..denial })
}

fn check_arguments(
    selector: &Selector,
    spec: &Spec,
    args: &Args<'_>,
    matcher: &mut Matcher,
) -> Option<Denial> {
    let reads_all_words =
        spec.keys.are_movable() || spec.key_use_by.is_some() || spec.category == Category::Sort;
    let (mut channels, is_pattern) = match spec.role {
        Role::Publish(_) => (1..2, false),
        Role::Subscribe(kind) => (1..args.len(), kind == Kind::Pattern),
        // The keys of the other pub/sub commands are channels, which anybody may leave.
        _ if spec.has(PUBSUB) || selector.allows_all_keys() => return None,
        _ if reads_all_words && !matcher.charge(WORD_STEPS * args.len()) => {
            return Some(Denial::new(Reason::Command, 0));
        }
        _ => {
            // The patterns of SORT can name any key.
            if let Some(option) = sort_lookup(spec, args).filter(|_| !selector.reads_all_keys()) {
                return Some(Denial::new(Reason::Key, option + 1));
            }
            let (_, position) = spec.key_positions(args).enumerate().find(|(index, at)| {
                let wanted = key_access(hints::use_of(spec, args, *index));
                !matcher.charge(WORD_STEPS) || !selector.allows_key(args.at(*at), wanted, matcher)
            })?;
            return Some(Denial::new(Reason::Key, position));
        }
    };
    let position =
        channels.find(|at| !selector.allows_channel(args.at(*at), is_pattern, matcher))?;
    Some(Denial::new(Reason::Channel, position))
}

/// Returns the position of the BY or GET by which a SORT reads other keys.
fn sort_lookup(spec: &Spec, args: &Args<'_>) -> Option<usize> {
    (spec.category == Category::Sort).then(|| first_lookup(args.len(), &|at| args.at(at)))?
}

/// Translates the key flags of COMMAND.
fn key_access(flags: &str) -> KeyAccess {
    let has = |wanted: &[&str]| flags.split(' ').any(|flag| wanted.contains(&flag));
    KeyAccess { reads: has(&["access"]), writes: has(&["insert", "update", "delete"]) }
}

/// Whether a node must refuse a command until it has confirmed its users. The others let an
/// operator inspect and repair a cluster without a quorum.
pub(crate) fn needs_confirmation(spec: &Spec, sub: Option<&Spec>, standing: Standing) -> bool {
    let moves_data = |sub: &Spec| matches!(sub.name, "destroy" | "handoff" | "adopt");
    spec.keys != Keys::None
        || spec.has(READ | WRITE | PUBSUB)
        || spec.category == Category::Scripting
        || spec.role == Role::Monitor
        || spec.name == "acl"
        || sub.is_some_and(|it| it.has(KEYSPACE) || standing == Standing::Unknown && moves_data(it))
}

/// Checks the names in a rule that starts with `+` or `-`. Those that only Redis has are valid,
/// and match no command.
pub(crate) fn check_rule(rule: &[u8]) -> Result<(), &'static str> {
    if absent::is_redis_name(&rule[1..]) {
        return Ok(());
    } else if let Some(name) = rule[1..].strip_prefix(b"@") {
        let is_known = category(name) != 0 || name.eq_ignore_ascii_case(b"all");
        return is_known.then_some(()).ok_or(UNKNOWN_NAME);
    }
    let names = Vec::from_iter(rule[1..].split(|byte| *byte == b'|'));
    let spec = find(names[0]).ok_or(UNKNOWN_NAME)?;
    let is_sub = names.get(1).is_some_and(|name| spec.sub_named(name).is_some());
    match names.len() {
        1 => Ok(()),
        2 if is_sub || spec.subs.is_empty() && rule[0] == b'+' => Ok(()),
        3 if is_sub => Err("Allowing first-arg of a subcommand is not supported"),
        _ => Err(UNKNOWN_NAME),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::Users;
    use crate::resp::KeptArgs;

    #[test]
    fn all_patterns_and_keys_of_a_command_share_one_work_limit() {
        let long = format!("k999:{}:k999", "x".repeat(1 << 20));
        for (rule, command, is_too_hard) in [
            ("~k#:*", format!("get {long}"), false),
            ("~*:k#", format!("get {long}"), false),
            ("~k#:*", format!("mget{}", " k999:1".repeat(50_000)), false),
            ("~*k#:*", format!("get {long}"), true),
            ("(+publish &*k#:*)", format!("publish {long} 1"), true),
            ("(+mget ~k#:*)", format!("mget{}", " k999:1".repeat(50_000)), false),
        ] {
            let rules = (0..1000).map(|n| format!(" {}", rule.replace('#', &n.to_string())));
            let rules = format!("+@all{}", String::from_iter(rules));
            let user = Users::new(None).caller(b"u", rules.as_bytes());
            let words = KeptArgs::from_words(command.split(' ').map(str::as_bytes));
            let result =
                check(user.permissions(), find(words.args().at(0)).unwrap(), &words.args());
            assert_eq!(
                result.err().map(|it| it.is_too_hard),
                is_too_hard.then_some(true),
                "{rule}"
            );
        }
    }
}
