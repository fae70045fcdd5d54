//! ACL SETUSER and ACL DELUSER as edits of the table.

use super::DEFAULT;
use super::user::{PasswordHash, User, group_selectors, is_valid_name, words};
use crate::kv::users::{Row, Table};

const EMPTY_PASSWORD: &str = "The password is empty; use nopass to let anyone log in";

const USERS_MAX: usize = 10_000;
/// The names and rules of all users. The table is one snapshot chunk and one node message.
const TABLE_BYTES_MAX: usize = 2 << 20;
/// The rules of one user. A restricted user's permissions travel with each of its scripts.
const USER_BYTES_MAX: usize = 64 << 10;
/// Applying a rule takes time in proportion to the earlier ones.
const RULES_MAX: usize = 4096;

/// The number of deleted users for a deletion, or the text of an error reply.
pub(crate) type ChangeResult = Result<Option<usize>, String>;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The rules have hashes in place of passwords.
    Set {
        name: Vec<u8>,
        rules: Vec<Vec<u8>>,
    },
    Delete(Vec<Vec<u8>>),
}

impl Change {
    /// Parses the arguments of ACL SETUSER. `check` validates each rule about commands.
    pub(crate) fn set<'a>(
        name: &[u8],
        arguments: impl Iterator<Item = &'a [u8]>,
        check: impl Fn(&[u8]) -> Result<(), &'static str>,
    ) -> Result<Self, String> {
        if !is_valid_name(name) {
            let text = "ERR Usernames can't contain spaces or null characters, and must have 1 to \
                        1024 bytes";
            return Err(text.into());
        }
        let mut rules = group_selectors(arguments).map_err(|start| {
            format!("ERR Unmatched parenthesis in acl selector starting at '{}'.", quote(start))
        })?;
        for rule in &mut rules {
            let hashed = |sign: &[u8], text| [sign, &PasswordHash::of(text).to_hex()].concat();
            let inner = match &rule[..] {
                // As from an empty variable. It would also end protected mode.
                [b'>'] => return Err(invalid(rule, EMPTY_PASSWORD)),
                [sign @ (b'>' | b'<'), password @ ..] => {
                    *rule = hashed(if *sign == b'>' { b"#" } else { b"!" }, password);
                    continue;
                }
                [b'(', inner @ .., b')'] => inner,
                whole => whole,
            };
            let mut commands = words(inner).filter(|word| matches!(word, [b'+' | b'-', ..]));
            commands.try_for_each(&check).map_err(|cause| invalid(rule, cause))?;
        }
        // A restore sends `reset` in front of the largest rules.
        let bytes = rules.iter().filter(|rule| *rule != b"reset").map(Vec::len).sum::<usize>();
        if bytes > USER_BYTES_MAX || rules.iter().flat_map(|it| words(it)).count() > RULES_MAX {
            return Err(too_large());
        }
        Ok(Self::Set { name: name.to_vec(), rules })
    }

    /// Edits the table, or fails without any effect. `configured` is the hash of the `password`
    /// setting.
    pub(super) fn apply(
        &self,
        table: &mut Table,
        configured: Option<PasswordHash>,
    ) -> ChangeResult {
        let (name, rules) = match self {
            Self::Delete(names) if names.iter().any(|name| name == DEFAULT) => {
                return Err("ERR The 'default' user cannot be removed".into());
            }
            Self::Delete(names) => {
                return Ok(Some(names.iter().filter_map(|name| table.rows.remove(name)).count()));
            }
            Self::Set { name, rules } => (name, rules),
        };
        let mut user = match table.rows.get(name) {
            Some(row) => User::from_row(name, row.id, &row.rules),
            None if name == DEFAULT => User::initial_default(),
            None => User::from_row(name, table.last_id + 1, b""),
        };
        for rule in rules {
            user.apply(rule, configured).map_err(|cause| invalid(rule, cause))?;
        }
        let row = Row { id: user.id(), rules: user.describe() };
        // ACL SETUSER must accept them again, after `reset`.
        if row.rules.len() > USER_BYTES_MAX || words(&row.rules).count() >= RULES_MAX {
            return Err(too_large());
        }
        let others = table.rows.iter().filter(|(other, _)| *other != name);
        let all = others.chain([(name, &row)]);
        let bytes = all.clone().map(|(name, row)| name.len() + row.rules.len()).sum::<usize>();
        if bytes > TABLE_BYTES_MAX || all.filter(|(name, _)| *name != DEFAULT).count() > USERS_MAX {
            return Err(format!(
                "ERR a cluster may have at most {USERS_MAX} users with 2 MiB of rules; delete some"
            ));
        }
        table.last_id = table.last_id.max(row.id);
        table.rows.insert(name.clone(), row);
        Ok(None)
    }
}

fn too_large() -> String {
    format!("ERR a user must have fewer than {RULES_MAX} rules, of at most 64 KiB in all")
}

fn invalid(rule: &[u8], cause: &str) -> String {
    format!("ERR Error in ACL SETUSER modifier '{}': {cause}", quote(rule))
}

fn quote(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(256)]).into_owned()
}
