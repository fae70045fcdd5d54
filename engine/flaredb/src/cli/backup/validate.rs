//! Decides which keys of an RDB file a restore writes, and reports the rest before it starts.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::time::UNIX_EPOCH;

use super::Progress;
use super::users::UserList;
use crate::command::FIELD_DEADLINE_MAX;
use crate::command::sizes::{KEY_BYTES_MAX, is_readable_entry};
use crate::config::COMPUTED_BYTES_MAX;
use crate::database::Database;
use crate::kv::types::footprint;
use crate::placement::split::SlotBytes;
use crate::rdb::{Extensions, Object, ObjectEntry, RdbError, Reader, Stream};
use crate::slots::slot_of;

/// The most bytes of a key that a report shows.
const KEY_BYTES_SHOWN: usize = 1024;

/// Why a key, or a part of it, is not restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Skip {
    Expired,
    Type(&'static str),
    LongName,
    TooLarge,
    StreamEntry,
    /// The stream is restored without this state.
    StreamState(&'static str),
    Database(u64),
}

impl Skip {
    /// Says what happens to the key, unless nothing is lost that the user asked for.
    pub(crate) fn loss(self, filter: &Filter) -> Option<String> {
        Some(match self {
            Self::Expired => return None,
            Self::Database(_) if filter.database.is_some() => return None,
            Self::Database(_) => "its database is out of range".to_owned(),
            Self::Type(kind) => format!("its type {kind} is not supported"),
            Self::LongName => "its name exceeds 3 MiB".to_owned(),
            Self::TooLarge => "it exceeds value_bytes_max".to_owned(),
            Self::StreamEntry => "an entry exceeds the size limit".to_owned(),
            Self::StreamState(state) => format!("only its {state}"),
        })
    }
}

/// Selects the keys to restore. Both passes use one filter, so they agree on what has expired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filter {
    /// The only database to restore, into database 0.
    database: Option<u64>,
    /// The number of databases in the cluster. `None` if it does not accept stored keys.
    databases: Option<u64>,
    value_bytes_max: usize,
    now_ms: u128,
    /// A restore builds large keys under a short name. An import does not, so less fits.
    is_restore: bool,
}

impl Filter {
    pub(super) fn new(database: Option<u64>, value_bytes_max: usize) -> Self {
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        Self { database, databases: None, value_bytes_max, now_ms, is_restore: true }
    }

    /// Returns a filter that treats nothing as expired.
    pub(crate) fn without_expiry(database: Option<u64>, value_bytes_max: usize) -> Self {
        Self { database, databases: None, value_bytes_max, now_ms: 0, is_restore: false }
    }

    pub(crate) fn with_databases(self, databases: Option<u64>) -> Self {
        Self { databases, ..self }
    }

    /// Returns the database in which to qualify the keys of the source's database `number`, unless
    /// they are not restored.
    pub(crate) fn target(&self, number: u64) -> Option<Database> {
        let number = self.database.map_or(Some(number), |only| (number == only).then_some(0))?;
        match self.databases {
            Some(count) => Database::new(number).filter(|_| number < count),
            None => (number == 0).then_some(Database::ALL),
        }
    }

    /// Returns the database that the user has selected.
    pub(crate) fn database(&self) -> Option<u64> {
        self.database
    }

    /// Returns what to do about a database without a [target](Filter::target).
    pub(crate) fn database_remedy(&self) -> &'static str {
        match self.databases {
            Some(_) => "raise `databases` in [tuning], or select one database with --database",
            None => "allow the user FLARE.STOREDKEYS, or select one with --database",
        }
    }

    pub(crate) fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    /// Gives `entry` its stored key and removes its expired fields. Returns why it is not restored,
    /// if it is not.
    pub(crate) fn apply(&self, entry: &mut ObjectEntry) -> Option<Skip> {
        let target = self.target(entry.db);
        if let Some(Cow::Owned(key)) = target.map(|database| database.qualify(&entry.key)) {
            entry.key = key;
        }
        let expired =
            |deadline: Option<u64>| deadline.is_some_and(|at| u128::from(at) < self.now_ms);
        if let Object::Hash(fields) = &mut entry.object {
            fields.retain(|field| !expired(field.deadline));
            for field in fields.iter_mut().filter(|_| self.is_restore) {
                field.deadline = field.deadline.map(|at| at.min(FIELD_DEADLINE_MAX));
            }
        }
        match &entry.object {
            _ if expired(entry.deadline) => Some(Skip::Expired),
            object if object.is_empty() => Some(Skip::Expired),
            _ if target.is_none() => Some(Skip::Database(entry.db)),
            Object::Other(kind) => Some(Skip::Type(kind)),
            Object::Stream(stream) if has_oversized_entry(stream) => Some(Skip::StreamEntry),
            _ if self.is_long_name(&entry.key) => Some(Skip::LongName),
            object => (!self.fits(&entry.key, object)).then_some(Skip::TooLarge),
        }
    }

    /// Returns whether no setting of the nodes admits this stored key.
    fn is_long_name(&self, key: &[u8]) -> bool {
        self.name_bytes(key) > KEY_BYTES_MAX
    }

    /// Returns the length that the limits apply to.
    fn name_bytes(&self, key: &[u8]) -> usize {
        if self.restores_stored_keys() { Database::split(key).1.len() } else { key.len() }
    }

    fn restores_stored_keys(&self) -> bool {
        self.is_restore && self.databases.is_some()
    }

    /// Returns whether clients could have stored these strings with the nodes' `value_bytes_max`.
    fn fits(&self, key: &[u8], object: &Object) -> bool {
        let max = self.value_bytes_max;
        let fits =
            |value: &[u8]| value.len() <= max || self.restores_stored_keys() && is_computed(value);
        self.name_bytes(key) <= max
            && match object {
                Object::String(value) => fits(value),
                Object::Hash(fields) => {
                    fields.iter().all(|field| field.name.len() <= max && fits(&field.value))
                }
                _ => object.longest() <= max,
            }
    }
}

/// Returns whether an entry does not fit in a reply, although each of its strings might.
fn has_oversized_entry(stream: &Stream) -> bool {
    stream
        .entries()
        .any(|(_, fields)| !is_readable_entry(fields.flat_map(|(name, value)| [name, value])))
}

/// Returns whether PFADD or INCRBYFLOAT may have made this value. They ignore `value_bytes_max`.
fn is_computed(value: &[u8]) -> bool {
    value.len() <= COMPUTED_BYTES_MAX
        && (value.starts_with(b"HYLL") || value.iter().all(|byte| b"-.0123456789".contains(byte)))
}

/// Returns the printable name of a stored key.
pub(super) fn name_of(key: &[u8]) -> String {
    let (_, name) = Database::split(key);
    name[..name.len().min(KEY_BYTES_SHOWN)].escape_ascii().to_string()
}

/// The contents of a valid file.
pub(crate) struct Contents {
    filter: Filter,
    keys: u64,
    /// The memory that these keys take at least.
    memory: SlotBytes,
    /// The number of keys and the first key, by reason.
    skipped: BTreeMap<Skip, (u64, String)>,
    extensions: Extensions,
    users: UserList,
}

impl Contents {
    /// Reads the whole file and verifies its checksum.
    pub(crate) fn read(input: impl Read, filter: Filter) -> Result<Self, RdbError> {
        Self::read_naming(input, filter, |_| ())
    }

    /// Like [`Contents::read`], and calls `report` for each key that would lose data.
    pub(super) fn read_naming(
        input: impl Read,
        filter: Filter,
        report: impl Fn(&str),
    ) -> Result<Self, RdbError> {
        let (mut reader, mut progress) = (Reader::new(input)?, Progress::new());
        let (mut keys, mut memory, mut skipped) = (0, SlotBytes::new(), BTreeMap::new());
        for (count, entry) in reader.objects().enumerate() {
            let mut entry = entry?;
            let mut skip = filter.apply(&mut entry);
            if skip.is_none() {
                keys += 1;
                *memory.entry(slot_of(&entry.key)).or_default() += footprint::of_key(&entry);
            }
            if let Object::Stream(stream) = &entry.object {
                skip = skip.or(stream.omitted().map(Skip::StreamState));
            }
            if let Some(skip) = skip {
                skipped.entry(skip).or_insert_with(|| (0, name_of(&entry.key))).0 += 1;
                if let Some(loss) = skip.loss(&filter) {
                    report(&format!("`{}` in database {}: {loss}", name_of(&entry.key), entry.db));
                }
            }
            progress.print(|| format!("validated {count} keys so far"));
        }
        let (extensions, users) = (reader.extensions().clone(), UserList::decode(reader.users()));
        Ok(Self { filter, keys, memory, skipped, extensions, users })
    }

    pub(super) fn users(&self) -> &UserList {
        &self.users
    }

    /// Returns the number of keys to restore.
    pub(crate) fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the memory that the keys to restore take at least.
    pub(crate) fn memory(&self) -> &SlotBytes {
        &self.memory
    }

    /// Describes the keys whose omission loses nothing that the user asked for.
    pub(super) fn ignored(&self) -> Vec<String> {
        self.describe_keys(|skip| self.is_harmless(skip))
    }

    /// Describes the data that a restore would lose.
    pub(crate) fn unsupported(&self) -> Vec<String> {
        let (mut lines, found) =
            (self.describe_keys(|skip| !self.is_harmless(skip)), &self.extensions);
        if !found.libraries().is_empty() {
            lines.push(format!("function libraries: {}", list(found.libraries())));
        }
        if !found.data_types().is_empty() {
            lines.push(format!("auxiliary data of module types: {}", list(found.data_types())));
        }
        if found.keys_with_metadata() > 0 {
            lines.push(format!("module metadata of {} keys", found.keys_with_metadata()));
        }
        lines
    }

    /// Counts the dropped keys, as the end of a sentence. It is empty if there are none.
    pub(super) fn dropped(&self) -> String {
        let (mut whole, mut partly) = (0, 0);
        for (skip, (count, _)) in self.skipped.iter().filter(|it| !self.is_harmless(*it.0)) {
            *(if let Skip::StreamState(_) = skip { &mut partly } else { &mut whole }) += count;
        }
        match (whole, partly) {
            (0, 0) => String::new(),
            (_, 0) => format!(", dropping {whole} unsupported keys"),
            _ => format!(", dropping {whole} unsupported keys and records of {partly} streams"),
        }
    }

    fn is_harmless(&self, skip: Skip) -> bool {
        skip.loss(&self.filter).is_none()
    }

    fn describe_keys(&self, wanted: impl Fn(Skip) -> bool) -> Vec<String> {
        let line = |(skip, (count, first)): (&Skip, &(u64, String))| match skip {
            Skip::Expired => format!("{count} expired keys"),
            Skip::Type(Object::MODULE) => {
                let types = list(self.extensions.value_types());
                format!("{count} keys of unsupported module types {types} (first: `{first}`)")
            }
            Skip::Type(kind) => {
                format!("{count} keys of unsupported type {kind} (first: `{first}`)")
            }
            Skip::LongName => format!("{count} keys with a name above 3 MiB (first: `{first}`)"),
            Skip::TooLarge => format!(
                "{count} keys with a name, field or value above the nodes' value_bytes_max of {} \
                 (first: `{first}`)",
                self.filter.value_bytes_max
            ),
            Skip::StreamEntry => {
                format!("{count} streams with an entry above the size limit (first: `{first}`)")
            }
            Skip::StreamState(state) => format!(
                "the {state} of {count} streams (first: `{first}`); their entries can be restored"
            ),
            Skip::Database(number) if self.filter.database.is_some() => {
                format!("{count} keys in database {number}")
            }
            Skip::Database(number) => {
                format!("{count} keys in database {number}; {}", self.filter.database_remedy())
            }
        };
        self.skipped.iter().filter(|(skip, _)| wanted(**skip)).map(line).collect()
    }
}

fn list(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_is_blamed_on_value_bytes_max_only_if_raising_it_helps() {
        let loss = |name_bytes, value_bytes_max| {
            let filter = Filter::new(None, value_bytes_max).with_databases(Some(16));
            let (key, object) = (vec![b'k'; name_bytes], Object::String(vec![1]));
            filter.apply(&mut ObjectEntry { db: 1, key, deadline: None, object })?.loss(&filter)
        };
        assert_eq!(loss(3 << 20, 16 << 20), None);
        assert_eq!(loss(3 << 20, 1 << 20).unwrap(), "it exceeds value_bytes_max");
        assert_eq!(loss((3 << 20) + 1, 16 << 20).unwrap(), "its name exceeds 3 MiB");
    }
}
