//! A selector: the commands, keys and channels that one set of rules allows.

use super::Matcher;
use crate::spec::acl::{Categories, category};

pub(super) const SYNTAX: &str = "Syntax error";
const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not \
    valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns";
const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) \
    is not valid and does not have any effect. Try 'resetchannels' to start with an empty list of \
    channels";

/// What a pattern allows, or what a command does with a key. Testing for a key needs neither.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyAccess {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
}

const FULL: KeyAccess = KeyAccess { reads: true, writes: true };

#[derive(Clone, Debug, PartialEq, Eq)]
struct CommandRule {
    allows: bool,
    /// In lower case: `@category`, `command` or `command|first-argument`.
    name: Vec<u8>,
    categories: Categories,
}

impl CommandRule {
    fn matches(&self, command: &[u8], first: &[u8], categories: Categories) -> bool {
        match self.name.strip_prefix(command) {
            Some([]) => true,
            Some([b'|', own @ ..]) => own.eq_ignore_ascii_case(first),
            _ => self.categories & categories != 0,
        }
    }
}

/// The default value allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selector {
    /// The result for a command that no rule matches.
    allows_others: bool,
    /// The last match decides.
    commands: Vec<CommandRule>,
    keys: Vec<(Vec<u8>, KeyAccess)>,
    channels: Vec<Vec<u8>>,
}

impl Selector {
    /// `first` is the command's first argument, or its subcommand.
    pub(crate) fn allows_command(&self, name: &str, first: &[u8], categories: Categories) -> bool {
        let rule = self.commands.iter().rfind(|it| it.matches(name.as_bytes(), first, categories));
        rule.map_or(self.allows_others, |rule| rule.allows)
    }

    /// Returns the first arguments of a command that have a rule of their own.
    pub(crate) fn first_arguments(&self, command: &str) -> impl Iterator<Item = &[u8]> {
        let rests = self.commands.iter().filter_map(|it| it.name.strip_prefix(command.as_bytes()));
        rests.filter_map(|rest| rest.strip_prefix(b"|"))
    }

    pub(crate) fn command_rules(&self) -> usize {
        self.commands.len()
    }

    pub(crate) fn allows_all_keys(&self) -> bool {
        matches!(&self.keys[..], [(pattern, FULL)] if pattern == b"*")
    }

    pub(crate) fn reads_all_keys(&self) -> bool {
        self.keys.iter().any(|(pattern, has)| has.reads && pattern == b"*")
    }

    pub(crate) fn allows_key(&self, key: &[u8], wanted: KeyAccess, matcher: &mut Matcher) -> bool {
        matcher.any(&self.keys, |matcher, (pattern, has)| {
            has.reads >= wanted.reads
                && has.writes >= wanted.writes
                && matcher.matches(pattern, key)
        })
    }

    fn allows_all_channels(&self) -> bool {
        self.channels == [b"*"]
    }

    /// A subscription's pattern is allowed only if a rule has the same one.
    pub(crate) fn allows_channel(
        &self,
        name: &[u8],
        is_pattern: bool,
        matcher: &mut Matcher,
    ) -> bool {
        let matches = |matcher: &mut Matcher, own: &Vec<u8>| {
            if is_pattern { own == name } else { matcher.matches(own, name) }
        };
        self.allows_all_channels() || matcher.any(&self.channels, matches)
    }

    pub(super) fn allows_everything(&self) -> bool {
        let allows_all_commands = self.allows_others && self.commands.is_empty();
        allows_all_commands && self.allows_all_keys() && self.allows_all_channels()
    }

    /// Applies a rule. Names are not checked, because a later version may have written them.
    pub(crate) fn apply(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        if !is_one_word(rule) {
            return Err(SYNTAX);
        }
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" => self.add_keys(b"*", FULL)?,
            b"resetkeys" => self.keys.clear(),
            b"allchannels" | b"&*" => self.channels = vec![b"*".to_vec()],
            b"resetchannels" => self.channels.clear(),
            b"allcommands" | b"+@all" => (self.allows_others, self.commands) = (true, Vec::new()),
            b"nocommands" | b"-@all" => (self.allows_others, self.commands) = (false, Vec::new()),
            [b'~', ..] => self.add_keys(&rule[1..], FULL)?,
            [b'%', rest @ ..] => {
                let (flags, _) = rest.split_at(rest.iter().position(|b| *b == b'~').ok_or(SYNTAX)?);
                if flags.is_empty() || flags.iter().any(|flag| !b"rw".contains(flag)) {
                    return Err(SYNTAX);
                }
                let [reads, writes] = b"rw".map(|flag| flags.contains(&flag));
                self.add_keys(&rule[flags.len() + 2..], KeyAccess { reads, writes })?;
            }
            [b'&', ..] if self.allows_all_channels() => return Err(AFTER_ALL_CHANNELS),
            [b'&', ..] if self.channels.iter().any(|own| *own == rule[1..]) => {}
            [b'&', ..] => self.channels.push(rule[1..].to_vec()),
            [b'+' | b'-'] | [b'+' | b'-', .., b'|'] => return Err(SYNTAX),
            [sign @ (b'+' | b'-'), name @ ..] => self.add_command(*sign == b'+', name),
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    fn add_keys(&mut self, pattern: &[u8], mut access: KeyAccess) -> Result<(), &'static str> {
        if self.allows_all_keys() && (pattern, access) != (b"*", FULL) {
            return Err(AFTER_ALL_KEYS);
        }
        match self.keys.iter_mut().find(|(own, _)| own == pattern) {
            Some((_, has)) => {
                (has.reads, has.writes) = (has.reads | access.reads, has.writes | access.writes);
                access = *has;
            }
            None => self.keys.push((pattern.to_vec(), access)),
        }
        if (pattern, access) == (b"*", FULL) {
            self.keys.retain(|(own, _)| own == pattern);
        }
        Ok(())
    }

    /// Also removes the rules that can no longer decide anything.
    fn add_command(&mut self, allows: bool, name: &[u8]) {
        let is_covered = |own: &[u8]| matches!(own.strip_prefix(name), Some([] | [b'|', ..]));
        self.commands.retain(|rule| !is_covered(&rule.name));
        let categories = name.strip_prefix(b"@").map_or(0, category);
        self.commands.push(CommandRule { allows, name: name.to_vec(), categories });
        let redundant = self.commands.iter().take_while(|it| it.allows == self.allows_others);
        self.commands.drain(..redundant.count());
    }

    /// Returns the rules for commands, keys and channels, each labelled as in ACL GETUSER.
    pub(crate) fn fields(&self) -> [(&'static str, Vec<u8>); 3] {
        let signed = |allows, name: &[u8]| [if allows { b"+" } else { b"-" }, name].concat();
        let base = [signed(self.allows_others, b"@all")].into_iter();
        let commands = base.chain(self.commands.iter().map(|it| signed(it.allows, &it.name)));
        let keys = self.keys.iter().map(|(pattern, access)| match *access {
            FULL => [b"~", &pattern[..]].concat(),
            KeyAccess { reads, .. } => [if reads { b"%R~" } else { b"%W~" }, &pattern[..]].concat(),
        });
        let channels = self.channels.iter().map(|pattern| [b"&", &pattern[..]].concat());
        [("commands", join(commands)), ("keys", join(keys)), ("channels", join(channels))]
    }

    /// Returns the rules that create this selector.
    pub(super) fn describe(&self) -> Vec<u8> {
        let [(_, commands), (_, keys), (_, channels)] = self.fields();
        let reset = if self.allows_all_channels() { Vec::new() } else { b"resetchannels".to_vec() };
        join([keys, reset, channels, commands])
    }
}

/// Joins the words that are not empty with spaces.
pub(super) fn join(words: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    Vec::from_iter(words.into_iter().filter(|word| !word.is_empty())).join(&b' ')
}

/// Whether the text stays one word in a line of ACL LIST.
pub(super) fn is_one_word(text: &[u8]) -> bool {
    !text.is_empty() && !text.iter().any(|byte| matches!(byte, 0 | b'\t'..=b'\r' | b' '))
}
