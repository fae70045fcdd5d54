//! Makes writes independent of when and where they are replayed.
//!
//! An effects entry may be applied later than it was evaluated, for example after waiting for a
//! lock. Its keys are then unchanged, but the clock is not.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::kv::format::entry::{ExpireIf, FieldAnswer, Life, hash_expire};
use crate::kv::format::ordered::{is_ordered, ordered};
use crate::kv::format::{Answer, Write};
use crate::kv::partition::Partition;
use crate::kv::partition::types::{CommandId, ExactForm, Operation};
use crate::resp::{Reader, Token};

/// A condition that no expiry time meets.
const NEVER: ExpireIf = ExpireIf(ExpireIf::NX | ExpireIf::XX);
const REPEATED: ExpireIf = ExpireIf(ExpireIf::REPEATED);

/// Returns the write that has exactly the effect which `entry` had with this answer at `unix_ms`,
/// if `entry` might not. `is_copy` says that it ran on a copy, whose sets have another order.
pub(super) fn exact_form(
    entry: &[u8],
    answer: &[u8],
    unix_ms: u64,
    is_copy: bool,
) -> Option<Bytes> {
    let Some((stamp, operation)) = Operation::of_entry(entry) else {
        let exact = exact_expiry(Write::decode(entry)?.1, answer, unix_ms)?;
        return Some(if is_ordered(entry) { ordered(exact) } else { exact });
    };
    let form = operation.command().exact_form?;
    if matches!(form, ExactForm::WithTime) {
        return Some(operation.with_time(unix_ms));
    }
    let Answer::Written(reply) = Answer::decode(answer)? else { return None };
    let (args, returned) = (operation.args(), strings(reply));
    let mut words = args.from(0).to_vec();
    if matches!(form, ExactForm::WithReturnedId) {
        let at = 1 + id_position(&words[1..]);
        *words.get_mut(at)? = returned.first()?;
        return Some(operation.with_words(stamp, &words));
    }
    let id = CommandId::named("srem").filter(|_| is_copy && !returned.is_empty())?;
    Some(Operation::encode(id, false, || 0, stamp, [words[1]].into_iter().chain(returned)))
}

/// Whether the exact form of a write differs only in an ID or a time, and so suits any value.
pub(super) fn suits_any_value(entry: &[u8]) -> bool {
    let form = Operation::of_entry(entry).and_then(|(_, operation)| operation.command().exact_form);
    matches!(form, Some(ExactForm::WithReturnedId | ExactForm::WithTime))
}

/// Makes an expiry time relative, so that it cannot pass before the script's later writes, and
/// replaces its condition with the result.
fn exact_expiry(mut write: Write<'_>, answer: &[u8], unix_ms: u64) -> Option<Bytes> {
    let original = write;
    let (Write::Set { life, .. }
    | Write::Expire { life, .. }
    | Write::GetExpire { life, .. }
    | Write::HashSetFor { life, .. }
    | Write::HashExpire { life, .. }) = &mut write
    else {
        return None;
    };
    if let Life::At(date) = *life {
        *life = Life::In(date.saturating_sub_unsigned(unix_ms));
    }
    let is_set = |answer: &[u8]| matches!(Answer::decode(answer), Some(Answer::Integer(1..)));
    match (&mut write, Answer::decode(answer)) {
        (Write::Expire { when, .. }, _) if when.0 != 0 => {
            *when = if is_set(answer) { ExpireIf::default() } else { NEVER };
        }
        (Write::HashExpire { key, fields, life, when, .. }, Some(Answer::Answers(results)))
            if when.0 != 0 =>
        {
            let changed = fields.iter().zip(results.iter()).filter(|(_, r)| r.is_some_and(is_set));
            let changed = Vec::from_iter(changed.map(|(field, _)| field)).into_iter();
            return Some(hash_expire(0, key, changed, *life, ExpireIf(0), FieldAnswer::Fate));
        }
        _ => {}
    }
    (write != original).then(|| write.encode(0))
}

/// The position of the entry ID among the arguments of a valid XADD. No option looks like an ID.
fn id_position(args: &[&[u8]]) -> usize {
    let mut at = 1;
    while let Some(word) = args.get(at).filter(|word| word.iter().all(u8::is_ascii_alphabetic)) {
        let has_value = [&b"maxlen"[..], b"minid", b"limit"].map(|o| word.eq_ignore_ascii_case(o));
        let has_sign = matches!(args.get(at + 1), Some(&(b"~" | b"=")));
        at += 1 + usize::from(has_value.contains(&true)) + usize::from(has_sign);
    }
    at
}

/// The bulk strings of a RESP reply that is one, or a list of them.
pub(super) fn strings(reply: &[u8]) -> Vec<&[u8]> {
    let (mut reader, mut all) = (Reader::new(reply), Vec::new());
    while let Ok(token) = reader.read() {
        if let Token::Bulk(bytes) = token {
            all.push(bytes);
        }
    }
    all
}

/// Returns the key, the absolute expiry time and the hash fields of a write that sets one.
pub(super) fn dated_fields(entry: &[u8]) -> Option<(&[u8], u64, impl Iterator<Item = &[u8]>)> {
    let (key, date, names) = match Write::decode(entry)?.1 {
        Write::HashSetFor { key, life: Life::At(date), pairs, .. } => {
            (key, date, pairs.iter().step_by(2))
        }
        Write::HashExpire { key, life: Life::At(date), fields, .. } => {
            (key, date, fields.iter().step_by(1))
        }
        _ => return None,
    };
    Some((key, u64::try_from(date).ok()?, names))
}

/// The keys and hash fields to which a request has given absolute expiry times.
///
/// Its writes make these relative. Further writes at its end restore the exact times.
#[derive(Debug, Default)]
pub(super) struct Dated {
    keys: BTreeSet<Vec<u8>>,
    /// By key: the expiry times and names. Only for a run on copies, whose clock may differ from
    /// that of the commit. A leader must predict its entry, and these writes change a version.
    fields: BTreeMap<Vec<u8>, BTreeSet<(u64, Vec<u8>)>>,
}

impl Dated {
    /// Records a write that has been applied to `partition`.
    pub(super) fn note_write(&mut self, entry: &[u8], is_copy: bool, partition: &Partition) {
        match Write::decode(entry).map(|(_, write)| write) {
            Some(Write::Rename { key, to, .. } | Write::Copy { key, to, .. }) => {
                if self.keys.contains(key) {
                    self.keys.insert(to.to_vec());
                }
                // Only existing fields are kept, which the script's memory limit counts.
                if let Some(fields) = self.fields.get_mut(key) {
                    let is_in = |key: &[u8], (date, name): &(u64, Vec<u8>)| {
                        partition.field_expiry(key, name) == Some(*date)
                    };
                    let copied = Vec::from_iter(fields.iter().filter(|it| is_in(to, it)).cloned());
                    fields.retain(|field| is_in(key, field));
                    self.fields.entry(to.to_vec()).or_default().extend(copied);
                }
            }
            Some(
                Write::Set { key, life: Life::At(_), .. }
                | Write::Expire { key, life: Life::At(_), .. }
                | Write::GetExpire { key, life: Life::At(_) },
            ) => _ = self.keys.insert(key.to_vec()),
            Some(Write::HashSetFor { .. } | Write::HashExpire { .. }) if is_copy => {
                let Some((key, date, names)) = dated_fields(entry) else { return };
                let fields = self.fields.entry(key.to_vec()).or_default();
                fields.extend(names.map(|name| (date, name.to_vec())));
            }
            _ => {}
        }
    }

    /// Returns the writes that follow all others.
    pub(super) fn final_writes(self, partition: &Partition) -> Vec<Bytes> {
        let mut writes =
            Vec::from_iter(self.keys.iter().filter_map(|it| final_expiry(partition, it)));
        for (key, mut fields) in self.fields {
            // A later write may have replaced the time.
            fields.retain(|(date, name)| partition.field_expiry(&key, name) == Some(*date));
            for same in Vec::from_iter(fields).chunk_by(|a, b| a.0 == b.0) {
                let (life, names) = (Life::At(same[0].0 as i64), same.iter().map(|it| &it.1[..]));
                writes.push(hash_expire(0, &key, names, life, REPEATED, FieldAnswer::Fate));
            }
        }
        writes
    }
}

fn final_expiry(partition: &Partition, key: &[u8]) -> Option<Bytes> {
    let clock = partition.clock;
    let deadline = partition.record_at(key, clock.now)?.deadline().filter(|at| *at > clock.now)?;
    let life = Life::At(i64::try_from(clock.date_of(deadline)).ok()?);
    Some(Write::Expire { key, life, when: REPEATED }.encode(0))
}
