//! Restores postponed expiry times, most of them while the source still accepts writes.
//!
//! A time may be restored early if the cut-over ends before it. The checkpoint records the first
//! such time, so any later run can tell whether a key may have expired ahead of the stream.
//! The times of hash fields are never restored early: replicated `GT` and `LT` compare them.

use std::collections::HashSet;

use super::commands::{BATCH_COMMANDS, Commands};
use super::commit::{Committer, Store};
use super::error::{ImportError, Result};
use super::expiry::{original, postpone};
use super::writer::Writer;
use crate::rdb::{Object, ObjectEntry};
use crate::resp::number::parse_u64;
use crate::resp::reply::Reply;

/// The stored expiry time of a key, or of one of its hash fields.
pub(super) struct Expiry {
    key: Vec<u8>,
    field: Option<Vec<u8>>,
    stored: u64,
}

impl Expiry {
    pub(super) fn all_of(ObjectEntry { key, deadline, object, .. }: ObjectEntry) -> Vec<Self> {
        let fields = if let Object::Hash(all) = object { all } else { Vec::new() };
        let times = fields.into_iter().map(|it| (Some(it.name), it.deadline));
        let expiry =
            |(field, at): (_, Option<_>)| Some(Self { stored: at?, key: key.clone(), field });
        times.chain([(None, deadline)]).filter_map(expiry).collect()
    }

    /// Returns the key if its time was postponed, and would have passed by `now_ms`.
    pub(super) fn expired_key(&self, now_ms: u64) -> Option<&[u8]> {
        original(self.stored).filter(|at| *at < now_ms).map(|_| &self.key[..])
    }

    fn set(&self, at: u64, writer: &mut Writer<'_, impl Store>) -> Result<()> {
        let at = at.to_string().into_bytes();
        match &self.field {
            Some(name) => writer.add(&[b"hpexpireat", &self.key, &at, b"fields", b"1", name]),
            None => writer.add(&[b"pexpireat", &self.key, &at]),
        }
    }
}

/// A superset of the keys that have a postponed time, and of the hashes whose fields have one.
#[derive(Default)]
pub(super) struct Postponed {
    keys: HashSet<Vec<u8>>,
    hashes: HashSet<Vec<u8>>,
    /// Whether the source's commands pass over expired fields that the target still has.
    hides_expired_fields: bool,
}

impl Postponed {
    pub(super) fn new(hides_expired_fields: bool) -> Self {
        Self { hides_expired_fields, ..Self::default() }
    }

    /// Adds the keys to which these commands may give a postponed time. Returns false if one may
    /// have another result than in the source, so that the keys must be compared again.
    pub(super) fn observe(&mut self, commands: &Commands) -> bool {
        for words in commands.iter() {
            let [name, key, rest @ ..] = &words[..] else { continue };
            let name = name.to_ascii_lowercase();
            if self.hides_expired_fields
                && self.hashes.contains(*key)
                && may_revive_field(&name, rest)
            {
                return false;
            }
            if name == b"sort" && rest.iter().any(|word| word.eq_ignore_ascii_case(b"alpha")) {
                // Redis leaves the order of equal weights unspecified.
                return false;
            } else if let (b"rename" | b"renamenx" | b"copy", [new, ..]) = (&name[..], rest) {
                for set in [&mut self.keys, &mut self.hashes] {
                    set.extend(set.contains(*key).then(|| new.to_vec()));
                }
            } else if rest.iter().any(|word| parse_u64(word).and_then(original).is_some()) {
                let set = if name.starts_with(b"h") { &mut self.hashes } else { &mut self.keys };
                set.insert(key.to_vec());
            }
        }
        true
    }

    /// Restores the keys' times after `horizon`, and keeps track of the others. `times` must be
    /// current, and include every postponed time of a key.
    pub(super) fn restore_after(
        &mut self,
        horizon: u64,
        times: impl IntoIterator<Item = Result<Expiry>>,
        committer: &mut Committer<impl Store>,
    ) -> Result<()> {
        let mut first = committer.checkpoint().first_expiry();
        let earlier = |first: Option<u64>, at| Some(first.unwrap_or(at).min(at));
        committer.update(|checkpoint| checkpoint.set_first_expiry(earlier(first, horizon)))?;
        self.keys = HashSet::new();
        let mut writer = Writer::new(committer);
        for expiry in times {
            let expiry = expiry?;
            let Some(at) = original(expiry.stored) else { continue };
            if expiry.field.is_some() {
                self.hashes.insert(expiry.key);
            } else if at <= horizon {
                self.keys.insert(expiry.key);
            } else {
                first = earlier(first, at);
                expiry.set(at, &mut writer)?;
            }
        }
        writer.flush()?;
        committer.update(|checkpoint| checkpoint.set_first_expiry(first))
    }

    /// Reads the times of the keys.
    pub(super) fn read_keys(&self, committer: &mut Committer<impl Store>) -> Result<Vec<Expiry>> {
        read_times(self.keys.iter().map(|key| (&key[..], None)).collect(), committer)
    }

    /// Reads the times of the keys and of the hash fields.
    pub(super) fn read_all(&self, committer: &mut Committer<impl Store>) -> Result<Vec<Expiry>> {
        let mut times = self.read_keys(committer)?;
        for keys in Vec::from_iter(&self.hashes).chunks(BATCH_COMMANDS / 8) {
            let (mut commands, mut fields) = (Commands::default(), Vec::new());
            keys.iter().for_each(|key| commands.add(&[b"hkeys", key]));
            let replies = committer.query(&commands)?;
            for (key, reply) in keys.iter().zip(&replies) {
                match reply {
                    Reply::Array(all) => {
                        fields.extend(all.iter().map(|it| (&key[..], it.as_bytes())))
                    }
                    Reply::Error(text) if text.starts_with(b"WRONGTYPE") => {}
                    other => return Err(unexpected(other)),
                }
            }
            times.extend(read_times(fields, committer)?);
        }
        Ok(times)
    }
}

/// Whether a command may keep a hash field that had expired in the source. `rest` follows the key.
fn may_revive_field(name: &[u8], rest: &[&[u8]]) -> bool {
    match name {
        b"copy" => true,
        // A command for a single field is replicated only if that field was live.
        b"hpexpireat" | b"hpersist" => {
            let count = rest.iter().skip_while(|word| !word.eq_ignore_ascii_case(b"fields")).nth(1);
            count.and_then(|word| parse_u64(word)) != Some(1)
        }
        _ => false,
    }
}

fn read_times(
    names: Vec<(&[u8], Option<&[u8]>)>,
    committer: &mut Committer<impl Store>,
) -> Result<Vec<Expiry>> {
    let mut times = Vec::new();
    for names in names.chunks(BATCH_COMMANDS) {
        let mut commands = Commands::default();
        names.iter().for_each(|(key, field)| match field {
            Some(name) => commands.add(&[b"hpexpiretime", key, b"fields", b"1", name]),
            None => commands.add(&[b"pexpiretime", key]),
        });
        for ((key, field), reply) in names.iter().zip(committer.query(&commands)?) {
            let time = if let Reply::Array(all) = &reply { all.first() } else { Some(&reply) };
            let Some(Reply::Integer(time)) = time else { return Err(unexpected(&reply)) };
            let (key, field) = (key.to_vec(), field.map(<[u8]>::to_vec));
            times.extend(u64::try_from(*time).map(|stored| Expiry { key, field, stored }));
        }
    }
    Ok(times)
}

fn unexpected(reply: &Reply) -> ImportError {
    let why = if let Reply::Error(text) = reply { &text[..] } else { b"malformed reply" };
    ImportError::Refused(format!("to read expiry times: {}", why.escape_ascii()))
}

/// Stores each time as `change` returns it, and returns how many it has stored.
pub(super) fn change_times(
    times: impl IntoIterator<Item = Result<Expiry>>,
    change: impl Fn(u64) -> Option<u64>,
    committer: &mut Committer<impl Store>,
) -> Result<usize> {
    let (mut writer, mut count) = (Writer::new(committer), 0);
    for expiry in times {
        let expiry = expiry?;
        if let Some(at) = change(expiry.stored) {
            expiry.set(at, &mut writer)?;
            count += 1;
        }
    }
    writer.flush().map(|()| count)
}

/// Postpones the restored ones of all `times` again. Returns whether a key may have expired first,
/// which counts as a skipped command.
pub(super) fn undo(
    times: impl IntoIterator<Item = Result<Expiry>>,
    now_ms: impl FnOnce() -> u64,
    committer: &mut Committer<impl Store>,
) -> Result<bool> {
    change_times(times, |at| original(at).is_none().then(|| postpone(at)), committer)?;
    let is_late = committer.checkpoint().may_have_expired(now_ms());
    committer.update(|checkpoint| {
        checkpoint.set_first_expiry(None);
        checkpoint.add_skipped(is_late.into());
        checkpoint.set_may_lack_keys(is_late || checkpoint.may_lack_keys());
    })?;
    Ok(is_late)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_alphabetic_sort_requires_another_comparison() {
        let observe = |line: &str| {
            let mut commands = Commands::default();
            commands.add(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
            Postponed::default().observe(&commands)
        };
        let lines = ["SORT l BY w* ALPHA STORE d", "SORT l BY w* STORE d", "SET sort alpha"];
        assert_eq!(lines.map(observe), [false, true, true]);
    }

    #[test]
    fn a_command_that_may_revive_a_field_of_valkey_requires_another_comparison() {
        for (line, is_exact) in [
            ("copy h new replace", false),
            ("copy plain new replace", true),
            ("HPERSIST h FIELDS 2 a b", false),
            ("hpexpireat h 5 FIELDS 2 a b", false),
            ("hpexpireat h 5 FIELDS 1 a", true),
        ] {
            let mut commands = Commands::default();
            commands.add(&[b"hpexpireat", b"h", postpone(5).to_string().as_bytes()]);
            commands.add(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
            assert_eq!(Postponed::new(true).observe(&commands), is_exact, "{line}");
            assert!(Postponed::new(false).observe(&commands), "{line}");
        }
    }
}
