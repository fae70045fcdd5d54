//! Turns a hash or a collection into the Redis commands that create it.

use std::collections::BTreeMap;

use super::{ConsumerGroup, Field, Object, Stream, Strings};

/// A shorter element counts as this long, which bounds the time that a command takes to apply.
const ELEMENT_BYTES: usize = 128;
/// A command takes no further element once it has this many bytes.
const BYTES_MAX: usize = 64 << 10;

impl Object {
    /// Calls `emit` with the name and arguments of each command that creates this hash, list, set,
    /// sorted set or stream under `key`, which must not exist. Stops at the first error. Emits
    /// nothing for other types.
    pub(crate) fn for_each_command<E>(
        &self,
        key: &[u8],
        emit: impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.for_each_command_within(BYTES_MAX, key, emit)
    }

    /// Like [`Self::for_each_command`], with `bytes_max` for the elements of one command.
    pub(crate) fn for_each_command_within<E>(
        &self,
        bytes_max: usize,
        key: &[u8],
        mut emit: impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
            Self::Hash(fields) => add_fields(key, fields, bytes_max, &mut emit),
            Self::String(_) | Self::Other(_) => Ok(()),
            Self::List(elements) => add_elements("rpush", key, elements, &[], bytes_max, &mut emit),
            Self::Set(members) => add_elements("sadd", key, members, &[], bytes_max, &mut emit),
            Self::SortedSet(members, scores) => {
                add_elements("zadd", key, members, scores, bytes_max, &mut emit)
            }
            Self::Stream(stream) => add_entries(key, stream, bytes_max, &mut emit),
        }
    }
}

fn add_fields<E>(
    key: &[u8],
    fields: &[Field],
    bytes_max: usize,
    emit: &mut impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    for part in parts(fields, |field| field.name.len() + field.value.len(), bytes_max) {
        let pairs = part.iter().flat_map(|field| [&field.name[..], &field.value]);
        emit("hset", &Vec::from_iter([key].into_iter().chain(pairs)))?;
    }
    let mut expiring: BTreeMap<u64, Vec<&[u8]>> = BTreeMap::new();
    for field in fields {
        field.deadline.iter().for_each(|at| expiring.entry(*at).or_default().push(&field.name));
    }
    for (at, names) in expiring {
        for names in parts(&names, |name| name.len(), bytes_max) {
            let (at, count) = (at.to_string(), names.len().to_string());
            let head = [key, at.as_bytes(), b"FIELDS", count.as_bytes()];
            emit("hpexpireat", &[&head, names].concat())?;
        }
    }
    Ok(())
}

/// Divides `rest` into the shares of consecutive commands.
fn parts<T>(
    mut rest: &[T],
    size: impl Fn(&T) -> usize,
    bytes_max: usize,
) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let count = share(rest.iter().map(&size), bytes_max);
        let part;
        (part, rest) = rest.split_at_checked(count)?;
        Some(part)
    })
}

/// Returns how many elements of these sizes the next command takes: at least one.
fn share(sizes: impl Iterator<Item = usize>, bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |size: &usize| {
        bytes += ELEMENT_BYTES.max(*size);
        bytes <= bytes_max
    };
    sizes.take_while(fits).count().max(1)
}

/// `scores` is empty, or has the score that precedes each element.
fn add_elements<E>(
    name: &'static str,
    key: &[u8],
    elements: &Strings,
    scores: &[f64],
    bytes_max: usize,
    emit: &mut impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    let mut start = 0;
    while start < elements.len() {
        let end = start + share(elements.range(start..elements.len()).map(<[u8]>::len), bytes_max);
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
    bytes_max: usize,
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
    let set_metadata = |added: u64, emit: &mut dyn FnMut(&'static str, &[&[u8]]) -> _| {
        let added = added.to_string();
        let [last, added, deleted] = [&last, &added, &deleted].map(String::as_bytes);
        emit("xsetid", &[key, last, b"ENTRIESADDED", added, b"MAXDELETEDID", deleted])
    };
    // XGROUP caps the entries read at the entries added, which XSETID may have lowered since.
    let read = stream.groups().iter().filter_map(|group| group.entries_read);
    let added = read.fold(metadata.entries_added, u64::max);
    set_metadata(added, emit)?;
    stream.groups().iter().try_for_each(|group| add_group(key, group, bytes_max, emit))?;
    if added > metadata.entries_added {
        set_metadata(metadata.entries_added, emit)?;
    }
    Ok(())
}

fn add_group<E>(
    key: &[u8],
    ConsumerGroup { name, last_id, entries_read, consumers }: &ConsumerGroup,
    bytes_max: usize,
    emit: &mut impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    let optional = |number: Option<u64>| number.map_or("-1".to_owned(), |it| it.to_string());
    let (last_id, read) = (last_id.to_string(), optional(*entries_read));
    emit("xgroup", &[b"CREATE", key, name, last_id.as_bytes(), b"ENTRIESREAD", read.as_bytes()])?;
    for consumer in consumers {
        let times = [consumer.seen_ms.to_string(), optional(consumer.active_ms)];
        let none = consumer.pending.is_empty().then_some(&[][..]);
        // Each command repeats the names, so they count only if small commands were asked for.
        let names = if bytes_max < BYTES_MAX { name.len() + consumer.name.len() } else { 0 };
        let room = bytes_max.saturating_sub(names);
        for part in parts(&consumer.pending, |_| ELEMENT_BYTES, room).chain(none) {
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
