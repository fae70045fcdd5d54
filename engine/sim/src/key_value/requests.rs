//! Encodes workload operations as the Redis front end would, and decodes their replies.

use bytes::Bytes;
use engine::Op;
use flaredb::kv::entry::{self, ExpireIf, HashSet, Life, Presence, SetAnswer, Step};
use flaredb::kv::{Answer, Write, query};

use super::workload::{Action, Command, Once, Reply, Watched};

/// The maximum length of a value.
const VALUE_BYTES_MAX: u64 = 1 << 20;

impl Action {
    /// Returns the name of a key. The object's name is its hash tag.
    fn name(&self, key: usize) -> Bytes {
        format!("{{{}}}{key}", self.object).into()
    }

    /// Encodes the request. `stamp_ms` is the wall clock of the node that received it.
    pub(crate) fn op(&self, stamp_ms: u64) -> Op {
        let op = if self.hash { self.op_on_hash(stamp_ms) } else { self.op_on_keys(stamp_ms) };
        match (op, self.once) {
            (Op::Write(entry), Some(Once { session, write })) => {
                // The client is sequential, so it needs no reply to an earlier write.
                let once = Write::Once { session, write, first: write, entry: &entry };
                Op::Write(once.encode(stamp_ms))
            }
            (op, _) => op,
        }
    }

    fn op_on_hash(&self, stamp_ms: u64) -> Op {
        let key = &self.name(0)[..];
        let fields: Vec<Bytes> = (0..self.keys).map(|n| format!("f{n}").into()).collect();
        let own = &fields[self.key][..];
        let set = |pairs: &[(usize, Bytes)], how| {
            Op::Write(entry::hash_set(stamp_ms, key, flat(&fields, pairs), how))
        };
        match &self.command {
            Command::GetMany => {
                Op::Read(query::hash_many(stamp_ms, key, fields.iter().map(|field| &field[..])))
            }
            Command::Count => Op::Read(query::hash_size(stamp_ms, key)),
            Command::SetAbsent(value) => set(&[(self.key, value.clone())], HashSet::Absent),
            Command::SetMany(pairs) => set(pairs, HashSet::Status),
            Command::Add(delta) => {
                Op::Write(Write::HashAdd { key, field: own, delta: *delta }.encode(stamp_ms))
            }
            Command::Delete(which) => {
                let gone = which.iter().map(|n| &fields[*n][..]);
                Op::Write(entry::hash_remove(stamp_ms, key, gone))
            }
            _ => Op::Write(entry::delete(stamp_ms, std::iter::once(key))),
        }
    }

    /// Encodes a `Watch` or an `Exec` as a transaction whose last step reads all keys.
    fn transaction(&self, stamp_ms: u64, names: &[Bytes]) -> Bytes {
        let all = names.iter().map(|name| &name[..]);
        let read_all = Step::Read(&query::many(stamp_ms, all.clone())).encode();
        let (watched, first) = match &self.command {
            Command::Exec(exec) => {
                let entry = set_many(stamp_ms, names, &exec.pairs, false);
                (&exec.watched.versions[..], Step::Write(&entry).encode())
            }
            _ => (&[][..], Step::Read(&query::versions(stamp_ms, all)).encode()),
        };
        let watched = names.iter().zip(watched).flat_map(|(name, version)| [&name[..], version]);
        entry::transaction(stamp_ms, watched, [&first[..], &read_all].into_iter())
    }

    fn op_on_keys(&self, stamp_ms: u64) -> Op {
        let name = self.name(self.key);
        let key = &name[..];
        let names: Vec<Bytes> = (0..self.keys).map(|key| self.name(key)).collect();
        let (forever, always, status) = (Life::Forever, Presence::Any, SetAnswer::Status);
        let set = |value, life, presence, answer| Write::Set { key, value, life, presence, answer };
        let write = match &self.command {
            Command::Get => return Op::Read(query::get(stamp_ms, key)),
            Command::GetMany => {
                return Op::Read(query::many(stamp_ms, names.iter().map(|name| &name[..])));
            }
            Command::Count => {
                return Op::Read(query::count(stamp_ms, names.iter().map(|name| &name[..])));
            }
            Command::SetMany(pairs) => return Op::Write(set_many(stamp_ms, &names, pairs, false)),
            Command::SetManyAbsent(pairs) => {
                return Op::Write(set_many(stamp_ms, &names, pairs, true));
            }
            Command::Delete(keys) => {
                return Op::Write(entry::delete(stamp_ms, keys.iter().map(|key| &names[*key][..])));
            }
            Command::Watch | Command::Exec(_) => {
                return Op::Write(self.transaction(stamp_ms, &names));
            }
            Command::Set(value) => set(value, forever, always, status),
            Command::SetAbsent(value) => set(value, forever, Presence::Absent, SetAnswer::Flag),
            Command::Swap(value) => set(value, forever, Presence::Present, SetAnswer::Old),
            Command::SetFor(value, ms) => set(value, Life::In(*ms), always, status),
            Command::Expire(ms) => {
                Write::Expire { key, life: Life::In(*ms), when: ExpireIf::default() }
            }
            Command::Persist => Write::Persist(key),
            Command::Take => Write::Take(key),
            Command::Append(tail) => Write::Append { key, tail, bytes_max: VALUE_BYTES_MAX },
            Command::Add(delta) => Write::Add { key, delta: *delta },
            Command::DeleteAll => Write::Take(key),
        };
        Op::Write(write.encode(stamp_ms))
    }
}

fn set_many(stamp_ms: u64, names: &[Bytes], pairs: &[(usize, Bytes)], only_if_none: bool) -> Bytes {
    entry::set_many(stamp_ms, flat(names, pairs), only_if_none)
}

/// Returns alternating names and values.
fn flat<'a>(
    names: &'a [Bytes],
    pairs: &'a [(usize, Bytes)],
) -> impl Iterator<Item = &'a [u8]> + Clone {
    pairs.iter().flat_map(|(key, value)| [&names[*key][..], &value[..]])
}

/// Decodes a reply of the state machine.
pub(crate) fn decode_reply(bytes: &[u8]) -> Reply {
    match Answer::decode(bytes) {
        Some(Answer::Status(_)) => Reply::Done,
        Some(Answer::Integer(n)) => Reply::Number(n),
        Some(Answer::Bulk(text)) => Reply::Text(Bytes::copy_from_slice(text)),
        Some(Answer::Array(items)) => {
            Reply::Texts(items.iter().map(|item| item.map(Bytes::copy_from_slice)).collect())
        }
        Some(Answer::Nil | Answer::Changed) => Reply::Nil,
        // The model compares only the last step of a transaction, which reads all keys.
        Some(Answer::Answers(items)) => {
            items.iter().last().flatten().map_or(Reply::Error, decode_reply)
        }
        _ => Reply::Error,
    }
}

/// Decodes the values and versions in the reply to a [`Command::Watch`].
pub(crate) fn watched(bytes: &[u8]) -> Option<Watched> {
    let Some(Answer::Answers(items)) = Answer::decode(bytes) else { return None };
    let Reply::Texts(versions) = decode_reply(items.iter().next()??) else { return None };
    let Reply::Texts(values) = decode_reply(bytes) else { return None };
    Some(Watched { values, versions: versions.into_iter().collect::<Option<_>>()? })
}
