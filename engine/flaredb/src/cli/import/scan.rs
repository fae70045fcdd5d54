//! Builds a snapshot with `SCAN` and `DUMP`, for a source that refuses `PSYNC`.
//!
//! Such a source has no stream, so only a second scan can show that it has taken writes.

use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;

use super::commands::Commands;
use super::error::{Result, at_path};
use super::source::{failed, text_of};
use crate::cli::backup::Progress;
use crate::cli::dial::Dialed;
use crate::database::Database;
use crate::rdb::Writer;
use crate::resp::reply::Reply;

/// The source buffers the values of a whole page.
const PAGE_KEYS: &[u8] = b"256";

/// Writes the keys of the server at `addr` to the RDB file `path`. Fails once `must_stop`.
pub(super) fn save(
    mut server: Dialed,
    addr: SocketAddr,
    path: &Path,
    must_stop: impl Fn() -> bool,
) -> Result<()> {
    let broken = |error| failed(addr, error);
    let unexpected =
        |reply| text_of(reply, addr).err().unwrap_or_else(|| failed(addr, "malformed reply"));
    let create = |payload: &[u8]| Writer::for_payloads_like(File::create(path)?, payload);
    let info = text_of(server.ask(&[b"INFO", b"keyspace"]).map_err(broken)?, addr)?;
    let used = info.lines().filter_map(|it| it.strip_prefix("db")?.split_once(':')?.0.parse().ok());
    let (mut file, mut progress) = (None, Progress::new());
    for number in BTreeSet::from_iter(used.chain([0])) {
        let database = Database::new(number);
        let database =
            database.ok_or_else(|| failed(addr, format!("database {number} is out of range")))?;
        if number > 0 {
            server.tell(&[b"SELECT", number.to_string().as_bytes()]).map_err(broken)?;
        }
        let (mut cursor, mut seen) = (Some(b"0".to_vec()), HashSet::<Box<[u8]>>::new());
        while let Some(from) = cursor {
            if must_stop() {
                return Err(failed(addr, "the scan was stopped"));
            }
            let reply = server.ask(&[b"SCAN", &from, b"COUNT", PAGE_KEYS]).map_err(broken)?;
            let page = if let Reply::Array(page) = &reply { &page[..] } else { &[] };
            let [Reply::Bulk(next), Reply::Array(keys)] = page else {
                return Err(unexpected(reply));
            };
            cursor = (next != b"0").then(|| next.clone());
            // SCAN may return a key twice.
            let keys = keys.iter().filter_map(Reply::as_bytes);
            let keys = Vec::from_iter(keys.filter(|key| seen.insert((*key).into())));
            let mut commands = Commands::default();
            for key in &keys {
                commands.add(&[b"DUMP", key]);
                commands.add(&[b"PEXPIRETIME", key]);
            }
            server.send(commands.bytes()).map_err(broken)?;
            for key in keys {
                let (payload, at) =
                    match (server.hear().map_err(broken)?, server.hear().map_err(broken)?) {
                        (Reply::Nil, _) | (_, Reply::Integer(-2)) => continue,
                        (Reply::Bulk(payload), Reply::Integer(at)) => (payload, at.try_into().ok()),
                        (Reply::Bulk(_), other) | (other, _) => return Err(unexpected(other)),
                    };
                let open = file.take().map_or_else(|| create(&payload), Ok);
                open.and_then(|it| file.insert(it).payload(&database.qualify(key), &payload, at))
                    .map_err(at_path(path))?;
            }
            progress
                .print(|| format!("scanned {} keys in database {number} of {addr}", seen.len()));
        }
    }
    file.map_or_else(|| create(&[]), Ok).and_then(Writer::finish).map(drop).map_err(at_path(path))
}
