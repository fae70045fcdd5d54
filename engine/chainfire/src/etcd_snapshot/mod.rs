//! Converts a file saved by `etcdctl snapshot save` from etcd into a ChainFire snapshot.
//!
//! The file is a bbolt database followed by its SHA-256. The `key` bucket maps revisions to key
//! versions, `lease` holds the leases, `meta` the compaction revision, and `auth`, `authUsers` and
//! `authRoles` the authentication state.

mod bolt;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use raft_core::{ConfState, GroupId, Index, LogId, NodeId, SnapshotMeta, Term};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use wal::snapshot::FileWriter;

use crate::api::KeyValue;
use crate::store::auth::Auth;
use crate::store::{LeaseTerms, REVISION_END, Store};
use bolt::Database;

/// Size of the snapshot's chunks, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// The file cannot be imported. Nothing was written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "the etcd snapshot has no SHA-256 trailer: it is truncated, or was copied from a data \
         directory; save it with `etcdctl snapshot save`"
    )]
    NoDigest,
    #[error("the etcd snapshot is corrupt: {0}; save it again")]
    Corrupt(&'static str),
    #[error("the etcd snapshot has bbolt format version {0}, but this release reads version 2")]
    Version(u64),
}

/// A converted snapshot.
pub(crate) struct Imported {
    /// The contents of a snapshot file.
    pub(crate) snapshot: Vec<u8>,
    /// A summary of the users and roles, if there are any, and a line for each permission that
    /// was removed.
    pub(crate) users: Option<String>,
}

/// Validates and converts the file. Returns `None` if it is not a snapshot of etcd.
pub(crate) fn import(path: &Path) -> Result<Option<Imported>, ImportError> {
    let file = File::open(path)?;
    if !bolt::has_magic(&file) {
        return Ok(None);
    }
    let database = Database::open(&file, verify_digest(&file)?)?;
    let mut store = load(&database)?;
    let mut auth = load_auth(&database)?;
    let removed = auth.remove_invalid_permissions().into_iter().map(|(role, permission)| {
        let [key, end] = [&permission.key, &permission.range_end].map(|it| it.escape_ascii());
        format!(
            "\nremoved from role {role:?}: the invalid permission for [\"{key}\", \"{end}\"), \
             which matches no key in etcd"
        )
    });
    let removed = String::from_iter(removed);
    let users = (!auth.is_empty()).then(|| {
        let (users, roles) = (auth.users().len(), auth.roles().len());
        let state = if auth.is_enabled() { "enabled" } else { "disabled" };
        format!("imported users: {users}, roles: {roles}; authentication is {state}{removed}")
    });
    store.import_auth(auth);
    let revision = store.revision();
    // Restoring replaces the membership.
    let last = LogId::new(Term(1), Index(revision as u64));
    let meta = SnapshotMeta { last, conf: ConfState::of_voters([NodeId(1)]) };
    let mut writer = FileWriter::new(Vec::new(), GroupId(1), &meta)?;
    store.begin_snapshot();
    let (mut chunk, mut more) = (Vec::new(), true);
    while more {
        chunk.clear();
        more = store.snapshot_chunk(CHUNK_BYTES, &mut chunk);
        writer.piece(&chunk)?;
    }
    Ok(Some(Imported { snapshot: writer.finish()?, users }))
}

/// Verifies the trailer and returns the size of the database before it.
fn verify_digest(file: &File) -> Result<u64, ImportError> {
    let (length, mut expected) = (file.metadata()?.len(), [0; SHA256_OUTPUT_LEN]);
    if length % 512 != SHA256_OUTPUT_LEN as u64 {
        return Err(ImportError::NoDigest);
    }
    let bytes = length - SHA256_OUTPUT_LEN as u64;
    file.read_exact_at(&mut expected, bytes)?;
    let mut reader = BufReader::with_capacity(CHUNK_BYTES, file.take(bytes));
    let mut digest = Context::new(&SHA256);
    while !reader.fill_buf()?.is_empty() {
        digest.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }
    if digest.finish().as_ref() != expected {
        return Err(ImportError::Corrupt("its SHA-256 does not match"));
    }
    Ok(bytes)
}

/// Parses a big-endian revision, `_` and a sequence number. A final `t` marks a deletion.
fn parse_revision(bytes: &[u8]) -> Result<(i64, bool), ImportError> {
    match bytes.split_first_chunk().map(|(main, rest)| (i64::from_be_bytes(*main), rest)) {
        Some((revision @ 0..REVISION_END, [b'_', rest @ ..]))
            if matches!(rest.get(8..), Some([] | [b't'])) =>
        {
            Ok((revision, rest.len() > 8))
        }
        _ => Err(ImportError::Corrupt("a revision is invalid")),
    }
}

/// Reads a bucket of users or roles.
fn records<R: Message + Default>(
    database: &Database<'_>,
    bucket: &str,
) -> Result<BTreeMap<String, R>, ImportError> {
    let mut all = BTreeMap::new();
    database.scan(bucket, |name, value| {
        let record = String::from_utf8(name.into()).ok().zip(R::decode(value).ok());
        all.extend([record.ok_or(ImportError::Corrupt("a user or role is invalid"))?]);
        Ok(())
    })?;
    Ok(all)
}

fn load_auth(database: &Database<'_>) -> Result<Auth, ImportError> {
    let (mut enabled, mut revision) = (false, 0);
    database.scan("auth", |key, value| {
        match &key[..] {
            b"authEnabled" => enabled = value[..] == [1],
            b"authRevision" => revision = value.first_chunk().map_or(0, |n| u64::from_be_bytes(*n)),
            _ => {}
        }
        Ok(())
    })?;
    let (users, roles) = (records(database, "authUsers")?, records(database, "authRoles")?);
    Auth::import(enabled, revision, users, roles)
        .ok_or(ImportError::Corrupt("authentication is enabled, but there is no root user"))
}

fn load(database: &Database<'_>) -> Result<Store, ImportError> {
    let (mut store, mut compacted) = (Store::default(), 0);
    database.scan("meta", |key, value| {
        // etcd completes an interrupted compaction when it starts.
        if key == "finishedCompactRev" || key == "scheduledCompactRev" {
            compacted = compacted.max(parse_revision(&value)?.0);
        }
        Ok(())
    })?;
    database.scan("lease", |_, value: Bytes| {
        // etcd's lease record starts with the same two fields.
        let lease = LeaseTerms::decode(value).ok().filter(|lease| lease.id != 0);
        let imported = lease.is_some_and(|lease| store.import_lease(&lease).is_ok());
        imported.then_some(()).ok_or(ImportError::Corrupt("a lease is invalid"))
    })?;
    let has_keys = database.scan("key", |key, value| {
        let (revision, is_deletion) = parse_revision(&key)?;
        let is_valid =
            |kv: &KeyValue| !kv.key.is_empty() && (is_deletion || kv.mod_revision == revision);
        let kv = KeyValue::decode(value).ok().filter(is_valid);
        store.import_change(
            revision,
            kv.ok_or(ImportError::Corrupt("a key is invalid"))?,
            is_deletion,
        );
        Ok(())
    })?;
    if !has_keys {
        return Err(ImportError::Corrupt("it has no `key` bucket"));
    }
    store.import_compaction(compacted);
    Ok(store)
}
