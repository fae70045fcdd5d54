//! Turns a hash or a collection into the Redis commands that create it.

use std::collections::BTreeMap;

use super::{ConsumerGroup, Field, Object, Stream, Strings, Value};

/// The most elements in one command, which bounds the time that it takes to apply.
const ELEMENTS_MAX: usize = 512;
/// A command takes no further element once it has this many bytes.
const BYTES_MAX: usize = 64 << 10;

impl Object {
    /// Calls `emit` with the name and arguments of each command that creates this hash, list, set,
    /// sorted set or stream under `key`, which must not exist. Stops at the first error. Emits
    /// nothing for other types.
    pub(crate) fn for_each_command<E>(
        &self,
        key: &[u8],
        mut emit: impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
            Self::Basic(Value::Hash(fields)) => add_fields(key, fields, &mut emit),
            Self::Basic(_) => Ok(()),
            Self::List(elements) => add_elements("rpush", key, elements, &[], &mut emit),
            Self::Set(members) => add_elements("sadd", key, members, &[], &mut emit),
            Self::SortedSet(members, scores) => {
                add_elements("zadd", key, members, scores, &mut emit)
            }
            Self::Stream(stream) => add_entries(key, stream, &mut emit),
        }
    }
}

fn add_fields<E>(
    key: &[u8],
    fields: &[Field],
    emit: &mut impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    for part in parts(fields, |field| field.name.len() + field.value.len()) {
        let pairs = part.iter().flat_map(|field| [&field.name[..], &field.value]);
        emit("hset", &Vec::from_iter([key].into_iter().chain(pairs)))?;
    }
    let mut expiring: BTreeMap<u64, Vec<&[u8]>> = BTreeMap::new();
    for field in fields {
        field.deadline.iter().for_each(|at| expiring.entry(*at).or_default().push(&field.name));
    }
    for (at, names) in expiring {
        for names in parts(&names, |name| name.len()) {
            let (at, count) = (at.to_string(), names.len().to_string());
            let head = [key, at.as_bytes(), b"FIELDS", count.as_bytes()];
            emit("hpexpireat", &[&head, names].concat())?;
        }
    }
    Ok(())
}

/// Divides `rest` into the shares of consecutive commands.
fn parts<T>(mut rest: &[T], size: impl Fn(&T) -> usize) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let count = share(rest.iter().map(&size));
        let part;
        (part, rest) = rest.split_at_checked(count)?;
        Some(part)
    })
}

/// Returns how many elements of these sizes the next command takes: at least one.
fn share(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fits = |size: &usize| {
        bytes += size;
        bytes <= BYTES_MAX
    };
    sizes.take(ELEMENTS_MAX).take_while(fits).count().max(1)
}

/// `scores` is empty, or has the score that precedes each element.
fn add_elements<E>(
    name: &'static str,
    key: &[u8],
    elements: &Strings,
    scores: &[f64],
    emit: &mut impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    let mut start = 0;
    while start < elements.len() {
        let end = start + share(elements.range(start..elements.len()).map(<[u8]>::len));
        // This format is the shortest that parses to the same number.
        let texts = scores.get(start..end).unwrap_or_default().iter().map(|s| format!("{s:?}"));
        let texts: Vec<String> = texts.collect();
        let mut words = vec![key];
        for (index, element) in elements.range(start..end).enumerate() {
            words.extend(texts.get(index).map(String::as_bytes));
            words.push(element);
        }
        emit(name, &words)?;
        start = end;
    }
    Ok(())
}

fn add_entries<E>(
    key: &[u8],
    stream: &Stream,
    emit: &mut impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    if stream.entries().len() == 0 {
        emit("xadd", &[key, b"MAXLEN", b"0", b"0-1", b"", b""])?;
    }
    for (id, fields) in stream.entries() {
        let id = id.to_string();
        let mut words = vec![key, id.as_bytes()];
        words.extend(fields.flat_map(|(name, value)| [name, value]));
        emit("xadd", &words)?;
    }
    let metadata = stream.metadata();
    let (last, deleted) = (metadata.last_id.to_string(), metadata.max_deleted_id.to_string());
    let added = metadata.entries_added.to_string();
    let [last, added, deleted] = [&last, &added, &deleted].map(String::as_bytes);
    emit("xsetid", &[key, last, b"ENTRIESADDED", added, b"MAXDELETEDID", deleted])?;
    stream.groups().iter().try_for_each(|group| add_group(key, group, emit))
}

fn add_group<E>(
    key: &[u8],
    ConsumerGroup { name, last_id, entries_read, consumers }: &ConsumerGroup,
    emit: &mut impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    let optional = |number: Option<u64>| number.map_or("-1".to_owned(), |it| it.to_string());
    let (last_id, read) = (last_id.to_string(), optional(*entries_read));
    emit("xgroup", &[b"CREATE", key, name, last_id.as_bytes(), b"ENTRIESREAD", read.as_bytes()])?;
    for consumer in consumers {
        let times = [consumer.seen_ms.to_string(), optional(consumer.active_ms)];
        let none = consumer.pending.is_empty().then_some(&[][..]);
        for part in consumer.pending.chunks(ELEMENTS_MAX).chain(none) {
            let texts = part.iter().flat_map(|it| {
                [it.id.to_string(), it.delivered_ms.to_string(), it.deliveries.to_string()]
            });
            let texts = Vec::from_iter(times.iter().cloned().chain(texts));
            let words = [key, name, &consumer.name].into_iter();
            emit(
                "flare.xconsumer",
                &Vec::from_iter(words.chain(texts.iter().map(String::as_bytes))),
            )?;
        }
    }
    Ok(())
}
