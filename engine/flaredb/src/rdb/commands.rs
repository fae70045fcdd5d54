//! Turns a collection into the Redis commands that create it, for RESTORE and `flaredb restore`.

use super::{Object, Stream, Strings};

/// The most elements in one command, which bounds the time that it takes to apply.
const ELEMENTS_MAX: usize = 512;
/// A command takes no further element once it has this many bytes.
const BYTES_MAX: usize = 64 << 10;

impl Object {
    /// Calls `emit` with the name and arguments of each command that creates this list, set,
    /// sorted set or stream under `key`, which must not exist. Stops at the first error. Emits
    /// nothing for other types.
    pub(crate) fn for_each_command<E>(
        &self,
        key: &[u8],
        mut emit: impl FnMut(&'static str, &[&[u8]]) -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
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
        let mut bytes = 0;
        let fits = |element: &&[u8]| {
            bytes += element.len();
            bytes <= BYTES_MAX
        };
        let candidates = elements.range(start..elements.len()).take(ELEMENTS_MAX);
        let end = start + candidates.take_while(fits).count().max(1);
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
    emit("xsetid", &[key, last, b"ENTRIESADDED", added, b"MAXDELETEDID", deleted])
}
