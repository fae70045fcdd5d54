//! A user: its passwords and selectors, and their form as rules.

use std::fmt;

use ring::digest::{SHA256, digest};

use super::DEFAULT;
use super::selector::{SYNTAX, Selector, is_one_word, join};

const BAD_HASH: &str = "The password hash must be exactly 64 characters and contain only lowercase \
                        hexadecimal characters";
const NO_SUCH_PASSWORD: &str = "The password you are trying to remove from the user does not exist";

/// The SHA-256 of a password.
#[derive(Clone, Copy, Eq)]
pub(crate) struct PasswordHash([u8; 32]);

impl PasswordHash {
    pub(crate) fn of(password: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, password).as_ref());
        Self(hash)
    }

    fn parse(digits: &[u8]) -> Result<Self, &'static str> {
        let mut hash = [0; 32];
        let is_valid = hex::decode_to_slice(digits, &mut hash).is_ok()
            && !digits.iter().any(u8::is_ascii_uppercase);
        is_valid.then_some(Self(hash)).ok_or(BAD_HASH)
    }

    pub(crate) fn to_hex(self) -> Vec<u8> {
        hex::encode(self.0).into_bytes()
    }
}

impl PartialEq for PasswordHash {
    /// Takes a time that does not reveal where the hashes differ.
    fn eq(&self, other: &Self) -> bool {
        self.0.iter().zip(other.0).fold(0, |all, (a, b)| std::hint::black_box(all | (a ^ b))) == 0
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

/// What a user may do. One selector must allow a command with all its keys and channels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Permissions {
    /// The first one has the rules outside parentheses.
    selectors: Vec<Selector>,
}

impl Default for Permissions {
    fn default() -> Self {
        Self { selectors: vec![Selector::default()] }
    }
}

impl Permissions {
    pub(crate) fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    pub(crate) fn allows_everything(&self) -> bool {
        self.selectors[0].allows_everything()
    }

    fn apply(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        match rule {
            _ if rule.eq_ignore_ascii_case(b"clearselectors") => self.selectors.truncate(1),
            [b'(', inner @ .., b')'] => {
                let mut selector = Selector::default();
                for word in words(inner) {
                    // It would end the selector when its rules are parsed again.
                    if word.ends_with(b")") {
                        return Err(SYNTAX);
                    }
                    selector.apply(word)?;
                }
                self.selectors.push(selector);
            }
            _ => self.selectors[0].apply(rule)?,
        }
        Ok(())
    }

    fn describe(&self) -> Vec<u8> {
        let others = self.selectors[1..].iter().map(|it| [b"(", &it.describe()[..], b")"].concat());
        join([self.selectors[0].describe()].into_iter().chain(others))
    }
}

/// The default value is a new user, which is disabled and may do nothing.
#[derive(Debug, Default)]
pub(crate) struct User {
    name: Vec<u8>,
    id: u64,
    is_enabled: bool,
    has_nopass: bool,
    /// It also accepts the `password` setting of the node.
    has_configpass: bool,
    passwords: Vec<PasswordHash>,
    permissions: Permissions,
    /// The text that it was parsed from.
    rules: Vec<u8>,
    /// The part of that text that describes `permissions`.
    permission_rules: Vec<u8>,
}

impl User {
    pub(super) fn initial_default() -> Self {
        Self::from_row(DEFAULT, 0, b"on configpass ~* &* +@all")
    }

    /// Parses the result of [`User::describe`]. Malformed rules give a user that can do nothing.
    pub(super) fn from_row(name: &[u8], id: u64, rules: &[u8]) -> Self {
        let mut user = Self { name: name.to_vec(), ..Self::default() };
        let is_valid = group_selectors(words(rules))
            .is_ok_and(|all| all.iter().all(|rule| user.apply(rule, None).is_ok()));
        if !is_valid {
            user.reset();
        }
        Self { id, rules: rules.to_vec(), permission_rules: user.permissions.describe(), ..user }
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn rules(&self) -> &[u8] {
        &self.rules
    }

    pub(crate) fn permission_rules(&self) -> &[u8] {
        &self.permission_rules
    }

    pub(crate) fn permissions(&self) -> &Permissions {
        &self.permissions
    }

    pub(crate) fn passwords(&self) -> &[PasswordHash] {
        &self.passwords
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Whether any password is accepted, on a node whose setting has the hash `configured`.
    pub(super) fn is_passwordless(&self, configured: Option<PasswordHash>) -> bool {
        self.has_nopass || self.has_configpass && configured.is_none() && self.passwords.is_empty()
    }

    pub(super) fn has_password(&self, hash: PasswordHash, setting: Option<PasswordHash>) -> bool {
        let all = self.passwords.iter().chain(setting.iter().filter(|_| self.has_configpass));
        all.fold(false, |found, own| found | (*own == hash))
    }

    /// Returns `on` or `off`, and then `nopass` or `configpass` if it has one.
    pub(crate) fn flags(&self) -> Vec<&'static str> {
        let optional = [(self.has_nopass, "nopass"), (self.has_configpass, "configpass")];
        let optional = optional.into_iter().filter_map(|(has, flag)| has.then_some(flag));
        [if self.is_enabled { "on" } else { "off" }].into_iter().chain(optional).collect()
    }

    /// Returns the rules that turn a new user into this one.
    pub(super) fn describe(&self) -> Vec<u8> {
        let mut words = Vec::from_iter(self.flags().into_iter().map(Vec::from));
        // A hash after `configpass` would remove that flag on a node without a password.
        words.splice(1..1, self.passwords.iter().map(|it| [b"#", &it.to_hex()[..]].concat()));
        join(words.into_iter().chain([self.permissions.describe()]))
    }

    /// Applies one rule, in which a password must be hashed.
    pub(super) fn apply(
        &mut self,
        rule: &[u8],
        configured: Option<PasswordHash>,
    ) -> Result<(), &'static str> {
        match &rule.to_ascii_lowercase()[..] {
            // RESTORE validates every payload.
            b"" | b"sanitize-payload" | b"skip-sanitize-payload" => {}
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            b"reset" => self.reset(),
            flag @ (b"nopass" | b"resetpass") => {
                (self.has_nopass, self.has_configpass) = (flag == b"nopass", false);
                self.passwords.clear();
            }
            b"configpass" if self.name == DEFAULT => {
                (self.has_nopass, self.has_configpass) = (false, true);
            }
            [b'#', ..] => {
                let hash = PasswordHash::parse(&rule[1..])?;
                self.has_nopass = false;
                self.has_configpass &= configured.is_some();
                self.passwords.extend((!self.passwords.contains(&hash)).then_some(hash));
            }
            [b'!', ..] => {
                let hash = PasswordHash::parse(&rule[1..])?;
                if !self.has_password(hash, configured) {
                    return Err(NO_SUCH_PASSWORD);
                }
                self.passwords.retain(|own| *own != hash);
                self.has_configpass &= configured.is_some_and(|own| own != hash);
            }
            _ => self.permissions.apply(rule)?,
        }
        Ok(())
    }

    fn reset(&mut self) {
        *self = Self { name: std::mem::take(&mut self.name), id: self.id, ..Self::default() };
    }
}

pub(super) fn is_valid_name(name: &[u8]) -> bool {
    is_one_word(name) && name.len() <= 1024
}

pub(super) fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}

/// Joins the arguments of each selector into one rule. The error is the start of an unclosed one.
pub(super) fn group_selectors<'a>(
    mut arguments: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<Vec<u8>>, &'a [u8]> {
    let mut rules = Vec::new();
    while let Some(first) = arguments.next() {
        let mut rule = first.to_vec();
        while first.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend(arguments.next().ok_or(first)?);
        }
        rules.push(rule);
    }
    Ok(rules)
}
