//! The streaming RDB writer.

use std::io::{self, ErrorKind, Write};

use super::checksum::{self, Checksum};
use super::{ConsumerGroup, StreamId, StreamMetadata, opcode, stream};
use crate::database::Database;
use crate::rdb::REDIS_VERSION;

/// The header of Redis 5. Strings and plain hashes never changed, but before this version deadlines
/// were in the writer's native byte order.
const MAGIC: &[u8] = b"REDIS0009";
/// The first version that has Valkey's own value types.
const VALKEY_MAGIC: &[u8] = b"VALKEY080";

const BUFFER_BYTES: usize = 64 << 10;

/// The encoding of hash field TTLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldTtl {
    /// The format of Redis 7.4.
    Redis,
    /// The format of Valkey 9. The file gets Valkey's header, which Redis and older versions
    /// reject.
    Valkey,
    /// Fields are written without their TTLs.
    Drop,
}

/// A streaming RDB writer whose output loads into Valkey and Redis 5 or later, unless a method
/// names a later version.
///
/// A key from [`Kv::export`](crate::kv::Kv::export) is written to its own database.
///
/// The file is complete only after [`Writer::finish`]. Discard it after any error.
pub struct Writer<W> {
    out: W,
    buffer: Vec<u8>,
    /// The checksum of the bytes passed to `out`. A payload computes its own.
    checksum: Option<Checksum>,
    field_ttl: FieldTtl,
    hashes_with_field_ttls: u64,
    newest_stream_type: u8,
    /// The database of the last key.
    database: Database,
}

impl<W: Write> Writer<W> {
    /// Writes keys without the beginning of a dump.
    pub(super) fn bare(out: W) -> Self {
        let (buffer, checksum) = (Vec::new(), None);
        let field_ttl = FieldTtl::Redis;
        Self {
            out,
            buffer,
            checksum,
            field_ttl,
            hashes_with_field_ttls: 0,
            newest_stream_type: 0,
            database: Database::DEFAULT,
        }
    }

    /// Returns the underlying writer, without writing the end marker or a checksum.
    pub(super) fn into_inner(mut self) -> io::Result<W> {
        self.out.write_all(&self.buffer)?;
        Ok(self.out)
    }

    /// Writes the file header. `created` is a Unix time in seconds. The writer buffers its output.
    ///
    /// # Errors
    /// Returns any I/O error from the underlying writer.
    pub fn new(out: W, created: u64) -> io::Result<Self> {
        Self::with_field_ttl(out, created, FieldTtl::Redis)
    }

    /// Like [`Writer::new`], with this encoding of field TTLs.
    pub(crate) fn with_field_ttl(out: W, created: u64, field_ttl: FieldTtl) -> io::Result<Self> {
        let mut writer = Self { field_ttl, checksum: Some(checksum::start()), ..Self::bare(out) };
        writer.buffer.reserve(BUFFER_BYTES);
        writer.put(if field_ttl == FieldTtl::Valkey { VALKEY_MAGIC } else { MAGIC })?;
        let created = created.to_string();
        let about = [
            ("redis-ver", REDIS_VERSION),
            ("ctime", &created),
            ("flaredb-ver", env!("CARGO_PKG_VERSION")),
        ];
        for (name, value) in about {
            writer.auxiliary(name.as_bytes(), value.as_bytes())?;
        }
        writer.put(&[opcode::DATABASE, 0])?;
        Ok(writer)
    }

    /// Writes an auxiliary field. Readers ignore those that they do not know.
    pub(crate) fn auxiliary(&mut self, name: &[u8], value: &[u8]) -> io::Result<()> {
        self.put(&[opcode::ABOUT])?;
        self.put_string(name)?;
        self.put_string(value)
    }

    /// Writes a string key. `deadline` is its expiry in Unix milliseconds.
    ///
    /// # Errors
    /// Returns any I/O error from the underlying writer.
    pub fn string(&mut self, key: &[u8], value: &[u8], deadline: Option<u64>) -> io::Result<()> {
        self.put_key(opcode::STRING, key, deadline)?;
        self.put_string(value)
    }

    /// Writes a hash key, or nothing if the hash is empty. `deadline` is in Unix milliseconds.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the number of pairs differs from the declared field count.
    pub fn hash<N: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        key: &[u8],
        fields: u64,
        pairs: impl IntoIterator<Item = (N, V)>,
        deadline: Option<u64>,
    ) -> io::Result<()> {
        self.put_elements(opcode::HASH, key, fields, pairs, deadline, |writer, (name, value)| {
            writer.put_string(name.as_ref())?;
            writer.put_string(value.as_ref())
        })
    }

    /// Writes a list key of `len` elements, or nothing if the list is empty.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the number of elements differs from `len`.
    pub fn list(
        &mut self,
        key: &[u8],
        len: u64,
        elements: impl IntoIterator<Item: AsRef<[u8]>>,
        deadline: Option<u64>,
    ) -> io::Result<()> {
        self.put_elements(opcode::LIST, key, len, elements, deadline, |writer, element| {
            writer.put_string(element.as_ref())
        })
    }

    /// Writes a set key of `len` distinct members, or nothing if the set is empty.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the number of members differs from `len`.
    pub fn set(
        &mut self,
        key: &[u8],
        len: u64,
        members: impl IntoIterator<Item: AsRef<[u8]>>,
        deadline: Option<u64>,
    ) -> io::Result<()> {
        self.put_elements(opcode::SET, key, len, members, deadline, |writer, member| {
            writer.put_string(member.as_ref())
        })
    }

    /// Writes a sorted set key of `len` distinct members with their scores, in any order, or
    /// nothing if the set is empty.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the number of members differs from `len`.
    pub fn sorted_set<M: AsRef<[u8]>>(
        &mut self,
        key: &[u8],
        len: u64,
        members: impl IntoIterator<Item = (M, f64)>,
        deadline: Option<u64>,
    ) -> io::Result<()> {
        self.put_elements(opcode::ZSET_2, key, len, members, deadline, |writer, (member, score)| {
            writer.put_scored(member.as_ref(), score)
        })
    }

    /// Writes a stream key of `len` entries in ID order, each with its field names and values.
    /// Loading the file needs Redis 7.0 or later, or Valkey.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the number of entries differs from `len`.
    pub fn stream<'a, F: IntoIterator<Item = (&'a [u8], &'a [u8])>>(
        &mut self,
        key: &[u8],
        len: u64,
        entries: impl IntoIterator<Item = (StreamId, F)>,
        metadata: StreamMetadata,
        deadline: Option<u64>,
    ) -> io::Result<()> {
        self.stream_with_groups(key, len, entries, (metadata, &[]), deadline)
    }

    /// Like [`Writer::stream`]. If a group has a consumer, the file needs Redis 7.2 or later.
    pub(crate) fn stream_with_groups<'a, F: IntoIterator<Item = (&'a [u8], &'a [u8])>>(
        &mut self,
        key: &[u8],
        len: u64,
        entries: impl IntoIterator<Item = (StreamId, F)>,
        (metadata, groups): (StreamMetadata, &[ConsumerGroup]),
        deadline: Option<u64>,
    ) -> io::Result<()> {
        let has_consumers = groups.iter().any(|group| !group.consumers.is_empty());
        let code = if has_consumers { opcode::STREAM_3 } else { opcode::STREAM_2 };
        self.newest_stream_type = self.newest_stream_type.max(code);
        self.put_key(code, key, deadline)?;
        self.put_length(len.div_ceil(stream::NODE_ENTRIES))?;
        let (mut entries, mut left) = (entries.into_iter().peekable(), len);
        let first_id = entries.peek().map_or(StreamId::MIN, |(id, _)| *id);
        while left > 0 {
            let count = left.min(stream::NODE_ENTRIES);
            let (id, node) = stream::encode_node(&mut entries, count).ok_or_else(miscounted)?;
            self.put_string(&id.to_be_bytes())?;
            self.put_string(&node.finish()?)?;
            left -= count;
        }
        if entries.next().is_some() {
            return Err(miscounted());
        }
        self.put_length(len)?;
        for id in [metadata.last_id, first_id, metadata.max_deleted_id] {
            self.put_length(id.ms())?;
            self.put_length(id.sequence())?;
        }
        self.put_length(metadata.entries_added)?;
        self.put_groups(groups)
    }

    /// Writes a hash whose fields are (name, value, expiry in Unix milliseconds). If any field has
    /// an expiry, loading the file needs Redis 7.4 or later.
    ///
    /// # Errors
    /// Returns any I/O error from the underlying writer.
    pub fn fading_hash(
        &mut self,
        key: &[u8],
        fields: &[(&[u8], &[u8], Option<u64>)],
        deadline: Option<u64>,
    ) -> io::Result<()> {
        let count = fields.len() as u64;
        let earliest = fields.iter().filter_map(|(.., dies)| *dies).min();
        self.hashes_with_field_ttls += u64::from(earliest.is_some());
        let Some(earliest) = earliest.filter(|_| self.field_ttl != FieldTtl::Drop) else {
            let pairs = fields.iter().map(|(name, value, _)| (name, value));
            return self.hash(key, count, pairs, deadline);
        };
        if self.field_ttl == FieldTtl::Valkey {
            self.put_key(opcode::VALKEY_TTL_HASH, key, deadline)?;
            self.put_length(count)?;
            return fields.iter().try_for_each(|(name, value, expiry)| {
                self.put_string(name)?;
                self.put_string(value)?;
                self.put(&expiry.map_or(-1, |at| at.min(i64::MAX as u64) as i64).to_le_bytes())
            });
        }
        self.put_key(opcode::FADING_HASH, key, deadline)?;
        self.put(&earliest.to_le_bytes())?;
        self.put_length(count)?;
        for (name, value, dies) in fields {
            self.put_length(dies.map_or(0, |dies| dies - earliest + 1))?;
            self.put_string(name)?;
            self.put_string(value)?;
        }
        Ok(())
    }

    /// Returns the number of hashes so far that had a field with a TTL.
    pub(crate) fn hashes_with_field_ttls(&self) -> u64 {
        self.hashes_with_field_ttls
    }

    /// Returns the oldest version of Redis that loads the values so far, apart from field TTLs.
    pub(crate) fn oldest_redis(&self) -> &'static str {
        match self.newest_stream_type {
            opcode::STREAM_3 => "7.2",
            opcode::STREAM_2 => "7",
            _ => "5",
        }
    }

    /// Writes the end marker and checksum, and returns the underlying writer.
    ///
    /// # Errors
    /// Returns any I/O error from the underlying writer.
    pub fn finish(mut self) -> io::Result<W> {
        self.put(&[opcode::END])?;
        self.flush()?;
        self.out.write_all(&self.checksum.map_or(0, Checksum::finalize).to_le_bytes())?;
        Ok(self.out)
    }

    /// Writes a key whose value is a count and that many elements, or nothing if `count` is zero.
    fn put_elements<T>(
        &mut self,
        code: u8,
        key: &[u8],
        count: u64,
        elements: impl IntoIterator<Item = T>,
        deadline: Option<u64>,
        put: impl Fn(&mut Self, T) -> io::Result<()>,
    ) -> io::Result<()> {
        if count > 0 {
            self.put_key(code, key, deadline)?;
            self.put_length(count)?;
        }
        let mut left = count;
        for element in elements {
            left = left.checked_sub(1).ok_or_else(miscounted)?;
            put(self, element)?;
        }
        if left == 0 { Ok(()) } else { Err(miscounted()) }
    }

    pub(super) fn put_key(
        &mut self,
        code: u8,
        key: &[u8],
        deadline: Option<u64>,
    ) -> io::Result<()> {
        let (database, key) = Database::split(key);
        if std::mem::replace(&mut self.database, database) != database {
            self.put(&[opcode::DATABASE])?;
            self.put_length(database.number())?;
        }
        if let Some(deadline) = deadline {
            self.put(&[opcode::DEADLINE_MS])?;
            // Signed on the other side.
            self.put(&deadline.min(i64::MAX as u64).to_le_bytes())?;
        }
        self.put(&[code])?;
        self.put_string(key)
    }

    pub(crate) fn put_scored(&mut self, member: &[u8], score: f64) -> io::Result<()> {
        self.put_string(member)?;
        self.put(&score.to_le_bytes())
    }

    pub(crate) fn put_string(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.put_length(bytes.len() as u64)?;
        self.put(bytes)
    }

    /// A length in as few bytes as it takes, larger parts first.
    pub(super) fn put_length(&mut self, length: u64) -> io::Result<()> {
        if length < 1 << 6 {
            self.put(&[length as u8])
        } else if length < 1 << 14 {
            self.put(&(length as u16 | 1 << 14).to_be_bytes())
        } else if let Ok(length) = u32::try_from(length) {
            self.put(&[0x80])?;
            self.put(&length.to_be_bytes())
        } else {
            self.put(&[0x81])?;
            self.put(&length.to_be_bytes())
        }
    }

    pub(super) fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.buffer.len() + bytes.len() > BUFFER_BYTES {
            self.flush()?;
        }
        if bytes.len() < BUFFER_BYTES {
            self.buffer.extend_from_slice(bytes);
            return Ok(());
        }
        self.checksum.iter_mut().for_each(|sum| sum.update(bytes));
        self.out.write_all(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.checksum.iter_mut().for_each(|sum| sum.update(&self.buffer));
        self.out.write_all(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}

fn miscounted() -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, "element count differs from the declared count")
}
