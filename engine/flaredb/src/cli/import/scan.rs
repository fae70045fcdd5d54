//! Builds a snapshot with `SCAN` and `DUMP`, for a source that refuses `PSYNC`.
//!
//! Such a source has no stream, so only a second scan can show that it has taken writes.

use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use super::commands::{Commands, quote};
use super::error::{ImportError, Result, at_path};
use super::source::{failed, field, text_of};
use crate::cli::backup::Progress;
use crate::cli::dial::Dialed;
use crate::database::Database;
use crate::rdb::Writer;
use crate::resp::reply::Reply;

const PAGE_KEYS: &[u8] = b"256";
/// The source buffers the dumps of a batch, and that memory counts towards its `maxmemory`.
const BATCH_BYTES: u64 = 4 << 20;
/// The assumed size of a key if the source refuses `MEMORY USAGE`.
const UNKNOWN_BYTES: u64 = BATCH_BYTES / 8;

/// Writes the keys of the server at `addr` to the RDB file `path`. Fails once `must_stop`.
///
/// No error is transient, because another scan is likely to fail at the same key.
pub(super) fn save(
    server: Dialed,
    addr: SocketAddr,
    path: &Path,
    must_stop: impl Fn() -> bool,
) -> Result<()> {
    Scan { server, addr, path, file: None }.run(must_stop).map_err(|error| match error {
        ImportError::Source { addr, why } => ImportError::Scan { addr, why },
        other => other,
    })
}

struct Scan<'a> {
    server: Dialed,
    addr: SocketAddr,
    path: &'a Path,
    /// It is created for the first dump, which determines its RDB version.
    file: Option<Writer<File>>,
}

impl Scan<'_> {
    fn run(mut self, must_stop: impl Fn() -> bool) -> Result<()> {
        let info = text_of(self.ask(&[b"INFO"])?, self.addr)?;
        let used =
            info.lines().filter_map(|it| it.strip_prefix("db")?.split_once(':')?.0.parse().ok());
        for number in BTreeSet::from_iter(used.chain([0])) {
            self.copy_database(number, &must_stop)?;
        }
        // A second scan would lack the evicted keys too.
        let after = text_of(self.ask(&[b"INFO"])?, self.addr)?;
        if field(&after, "evicted_keys") != field(&info, "evicted_keys") {
            return Err(failed(self.addr, "it has evicted keys meanwhile; raise its maxmemory"));
        }
        self.take_file(&[]).and_then(Writer::finish).map(drop).map_err(at_path(self.path))
    }

    fn copy_database(&mut self, number: u64, must_stop: impl Fn() -> bool) -> Result<()> {
        let (addr, mut progress) = (self.addr, Progress::new());
        let database = Database::new(number);
        let database =
            database.ok_or_else(|| failed(addr, format!("database {number} is out of range")))?;
        if number > 0 {
            let selected = self.server.tell(&[b"SELECT", number.to_string().as_bytes()]);
            selected.map_err(|error| failed(addr, error))?;
        }
        let (mut cursor, mut seen) = (Some(b"0".to_vec()), HashSet::<Box<[u8]>>::new());
        while let Some(from) = cursor {
            if must_stop() {
                return Err(failed(addr, "the scan was stopped"));
            }
            let reply = self.ask(&[b"SCAN", &from, b"COUNT", PAGE_KEYS])?;
            let page = if let Reply::Array(page) = &reply { &page[..] } else { &[] };
            let [Reply::Bulk(next), Reply::Array(keys)] = page else {
                return Err(self.unexpected(reply));
            };
            cursor = (next != b"0").then(|| next.clone());
            // SCAN may return a key twice.
            let keys = keys.iter().filter_map(Reply::as_bytes);
            let keys = Vec::from_iter(keys.filter(|key| seen.insert((*key).into())));
            let (mut start, mut bytes) = (0, 0);
            for (last, size) in self.sizes(&keys)?.into_iter().enumerate() {
                bytes += size;
                if bytes >= BATCH_BYTES || last + 1 == keys.len() {
                    self.copy_keys(database, &keys[start..=last])?;
                    (start, bytes) = (last + 1, 0);
                }
            }
            progress
                .print(|| format!("scanned {} keys in database {number} of {addr}", seen.len()));
        }
        Ok(())
    }

    fn sizes(&mut self, keys: &[&[u8]]) -> Result<Vec<u64>> {
        let mut commands = Commands::default();
        keys.iter().for_each(|key| commands.add(&[b"MEMORY", b"USAGE", key]));
        self.send(&commands)?;
        let size = |reply| match reply {
            Reply::Integer(bytes) => bytes.unsigned_abs(),
            _ => UNKNOWN_BYTES,
        };
        keys.iter().map(|key| self.reply_for(key).map(size)).collect()
    }

    fn copy_keys(&mut self, database: Database, keys: &[&[u8]]) -> Result<()> {
        let mut commands = Commands::default();
        for key in keys {
            commands.add(&[b"DUMP", key]);
            commands.add(&[b"PEXPIRETIME", key]);
        }
        self.send(&commands)?;
        for key in keys {
            let (payload, at) = match (self.reply_for(key)?, self.reply_for(key)?) {
                (Reply::Nil, _) | (_, Reply::Integer(-2)) => continue,
                (Reply::Bulk(payload), Reply::Integer(at)) => (payload, at.try_into().ok()),
                (Reply::Bulk(_), other) | (other, _) => return Err(self.unexpected(other)),
            };
            self.take_file(&payload)
                .and_then(|it| self.file.insert(it).payload(&database.qualify(key), &payload, at))
                .map_err(at_path(self.path))?;
        }
        Ok(())
    }

    fn take_file(&mut self, payload: &[u8]) -> io::Result<Writer<File>> {
        let create = || Writer::for_payloads_like(File::create(self.path)?, payload);
        self.file.take().map_or_else(create, Ok)
    }

    fn ask(&mut self, words: &[&[u8]]) -> Result<Reply> {
        self.server.ask(words).map_err(|error| failed(self.addr, error))
    }

    fn send(&mut self, commands: &Commands) -> Result<()> {
        self.server.send(commands.bytes()).map_err(|error| failed(self.addr, error))
    }

    fn reply_for(&mut self, key: &[u8]) -> Result<Reply> {
        self.server
            .hear()
            .map_err(|error| failed(self.addr, format!("key {}: {error}", quote(key))))
    }

    fn unexpected(&self, reply: Reply) -> ImportError {
        text_of(reply, self.addr).err().unwrap_or_else(|| failed(self.addr, "malformed reply"))
    }
}
