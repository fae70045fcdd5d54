//! Store snapshots. Each chunk is a separate protobuf message, so taking or restoring a snapshot
//! never needs a second copy of the store in memory.

use std::ops::Bound;

use bytes::Bytes;
use prost::Message;

use super::Store;
use super::auth::Auth;
use super::keys::{Change, Keys, weight};
use super::lease::Lease;
use crate::api::Member;
use crate::node::RestoreError;

const INVALID_CHUNK: &str = "invalid store snapshot chunk";
/// Precedes the chunk of users and roles. No protobuf message starts with it, so versions without
/// authentication reject the snapshot instead of serving its keys to everyone.
const AUTH_MARKER: u8 = 0;

/// The position of a snapshot in progress.
#[derive(Clone, Debug)]
pub(super) struct SnapshotCursor {
    /// Users and roles as of the start, if there are any. They are sent first.
    auth: Option<Auth>,
    /// Revisions, leases and members as of the start, sent with the first keys.
    head: Option<Chunk>,
    revision: i64,
    /// The last key written, and how many of its changes were written.
    place: Option<(Bytes, usize)>,
}

#[derive(Clone, PartialEq, Message)]
struct Chunk {
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(int64, tag = "2")]
    compacted: i64,
    #[prost(message, repeated, tag = "3")]
    leases: Vec<LeaseRecord>,
    #[prost(message, repeated, tag = "4")]
    members: Vec<Member>,
    #[prost(message, repeated, tag = "5")]
    keys: Vec<KeyRecord>,
    /// Marks the final chunk.
    #[prost(bool, tag = "6")]
    last: bool,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseRecord {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl: i64,
    #[prost(uint64, tag = "3")]
    renewals: u64,
    #[prost(uint64, tag = "4")]
    renewal_index: u64,
}

#[derive(Clone, PartialEq, Message)]
struct KeyRecord {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(message, repeated, tag = "2")]
    changes: Vec<ChangeRecord>,
}

#[derive(Clone, PartialEq, Message)]
struct ChangeRecord {
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(int64, tag = "2")]
    created: i64,
    #[prost(int64, tag = "3")]
    version: i64,
    #[prost(int64, tag = "4")]
    lease: i64,
    #[prost(bytes = "bytes", optional, tag = "5")]
    value: Option<Bytes>,
}

impl Store {
    /// Begins a snapshot of the current state. Sweeping pauses until it completes or is aborted.
    pub(crate) fn begin_snapshot(&mut self) {
        let lease = |(id, lease): (&i64, &Lease)| LeaseRecord {
            id: *id,
            ttl: lease.ttl,
            renewals: lease.renewals,
            renewal_index: lease.renewal_index,
        };
        let revision = self.keys.revision;
        let head = Chunk {
            revision,
            compacted: self.keys.compacted,
            leases: self.leases.all.iter().map(lease).collect(),
            members: self.members.values().cloned().collect(),
            keys: Vec::new(),
            last: false,
        };
        let auth = (!self.auth.is_empty()).then(|| self.auth.clone());
        self.cursor = Some(SnapshotCursor { auth, head: Some(head), revision, place: None });
    }

    /// Aborts the snapshot in progress.
    pub(crate) fn end_snapshot(&mut self) {
        self.cursor = None;
    }

    /// Appends a chunk of about `bytes_max` bytes. Returns whether more follow.
    pub(crate) fn snapshot_chunk(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let Some(cursor) = &mut self.cursor else { return false };
        if let Some(auth) = cursor.auth.take() {
            out.push(AUTH_MARKER);
            out.extend_from_slice(&auth.encode_to_vec());
            return true;
        }
        let mut piece = cursor.head.take().unwrap_or_default();
        let place = cursor.place.take();
        let from = place.as_ref().map_or(Bound::Unbounded, |(key, _)| Bound::Included(key));
        let mut bytes = 0;
        for (key, changes) in self.keys.changes.range::<Bytes, _>((from, Bound::Unbounded)) {
            if bytes >= bytes_max {
                break;
            }
            // One key's history may span several chunks.
            let drawn = place.as_ref().filter(|(last, _)| last == key).map_or(0, |(_, n)| *n);
            let due = changes[drawn..].iter().take_while(|change| {
                let is_due = change.revision <= cursor.revision && bytes < bytes_max;
                bytes += if is_due { weight(key, change) } else { 0 };
                is_due
            });
            let due: Vec<_> = due.cloned().map(record).collect();
            cursor.place = Some((key.clone(), drawn + due.len()));
            if !due.is_empty() {
                piece.keys.push(KeyRecord { key: key.clone(), changes: due });
            }
        }
        piece.last = piece.keys.is_empty() && bytes < bytes_max;
        out.extend_from_slice(&piece.encode_to_vec());
        if piece.last {
            self.cursor = None;
        }
        !piece.last
    }

    /// Restores a chunk. Call it on an empty store with every chunk in order.
    pub(crate) fn restore_chunk(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        if let [AUTH_MARKER, auth @ ..] = piece {
            self.auth = Auth::decode(auth).map_err(|_| RestoreError(INVALID_CHUNK))?;
            return Ok(());
        }
        let piece = Chunk::decode(piece).map_err(|_| RestoreError(INVALID_CHUNK))?;
        if piece.revision > 0 {
            (self.keys.revision, self.keys.compacted) = (piece.revision, piece.compacted);
        }
        for LeaseRecord { id, ttl, renewals, renewal_index } in piece.leases {
            self.leases.all.insert(id, Lease { ttl, renewals, renewal_index, ..Lease::default() });
        }
        self.members.extend(piece.members.into_iter().map(|member| (member.id, member)));
        for KeyRecord { key, changes } in piece.keys {
            let lease = |keys: &Keys| keys.get(&key).map_or(0, |kv| kv.lease);
            let before = lease(&self.keys);
            if !self.keys.restore(&key, changes.into_iter().map(change).collect()) {
                return Err(RestoreError("the revisions of a key are out of order"));
            }
            self.leases.bind(&key, before, lease(&self.keys));
        }
        if piece.last {
            self.keys.restored(self.keys.revision, self.keys.compacted);
        }
        Ok(())
    }
}

/// Removes the member records from a chunk. With `compacted_at`, which must not be below the
/// snapshot's revision, the store is at that revision and has no earlier history.
pub(crate) fn edit_for_restore(
    piece: &mut Vec<u8>,
    compacted_at: Option<i64>,
) -> Result<(), RestoreError> {
    if piece.first() == Some(&AUTH_MARKER) {
        return Ok(());
    }
    let mut read = Chunk::decode(&piece[..]).map_err(|_| RestoreError(INVALID_CHUNK))?;
    // Only the first chunk of keys has the revisions and the members.
    if read.revision > 0 {
        read.members.clear();
        if let Some(revision) = compacted_at {
            (read.revision, read.compacted) = (revision, revision);
        }
        *piece = read.encode_to_vec();
    }
    Ok(())
}

fn record(change: Change) -> ChangeRecord {
    let Change { revision, created, version, lease, value } = change;
    ChangeRecord { revision, created, version, lease, value }
}

fn change(record: ChangeRecord) -> Change {
    let ChangeRecord { revision, created, version, lease, value } = record;
    Change { revision, created, version, lease, value }
}
