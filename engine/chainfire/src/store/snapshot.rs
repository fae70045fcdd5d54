//! The store in pieces: each a message of its own, so that a snapshot is drawn and restored without
//! ever being in memory twice.

use std::ops::Bound;

use bytes::Bytes;
use prost::Message;

use super::Store;
use super::keys::{Change, Keys, weight};
use super::lease::Lease;
use crate::api::Member;
use crate::node::RestoreError;

const INVALID_CHUNK: &str = "it is no piece of a store";

/// How far the drawing of a snapshot has come.
#[derive(Clone, Debug)]
pub(super) struct SnapshotCursor {
    /// What is not keys, as it was.
    head: Option<Chunk>,
    revision: i64,
    /// The last key that was drawn, and how many of its changes were.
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
    /// Nothing follows.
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
    heard: u64,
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
    /// Begins a snapshot of the store as it is now. Until it is drawn, or given up, nothing is
    /// dropped, so that every change it needs is there.
    pub(crate) fn begin_snapshot(&mut self) {
        let lease = |(id, lease): (&i64, &Lease)| LeaseRecord {
            id: *id,
            ttl: lease.ttl,
            renewals: lease.renewals,
            heard: lease.heard,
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
        self.cursor = Some(SnapshotCursor { head: Some(head), revision, place: None });
    }

    /// Nobody wants the rest of the snapshot.
    pub(crate) fn end_snapshot(&mut self) {
        self.cursor = None;
    }

    /// The next piece, of about so many bytes. Whether there is more.
    pub(crate) fn snapshot_piece(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let Some(cursor) = &mut self.cursor else { return false };
        let mut piece = cursor.head.take().unwrap_or_default();
        let place = cursor.place.take();
        let from = place.as_ref().map_or(Bound::Unbounded, |(key, _)| Bound::Included(key));
        let mut bytes = 0;
        for (key, changes) in self.keys.changes.range::<Bytes, _>((from, Bound::Unbounded)) {
            if bytes >= bytes_max {
                break;
            }
            // One key may have more changes than a piece may hold.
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

    /// Takes in a piece: on an empty store, all of them in order.
    pub(crate) fn restore_piece(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        let piece = Chunk::decode(piece).map_err(|_| RestoreError(INVALID_CHUNK))?;
        if piece.revision > 0 {
            (self.keys.revision, self.keys.compacted) = (piece.revision, piece.compacted);
        }
        for LeaseRecord { id, ttl, renewals, heard } in piece.leases {
            self.leases.all.insert(id, Lease { ttl, renewals, heard, ..Lease::default() });
        }
        self.members.extend(piece.members.into_iter().map(|member| (member.id, member)));
        for KeyRecord { key, changes } in piece.keys {
            let lease = |keys: &Keys| keys.get(&key).map_or(0, |kv| kv.lease);
            let before = lease(&self.keys);
            if !self.keys.restore(&key, changes.into_iter().map(change).collect()) {
                return Err(RestoreError("the changes of a key are out of order"));
            }
            self.leases.bind(&key, before, lease(&self.keys));
        }
        if piece.last {
            self.keys.restored(self.keys.revision, self.keys.compacted);
        }
        Ok(())
    }
}

/// Takes out of a piece who the members were.
pub(crate) fn forget_members(piece: &mut Vec<u8>) -> Result<(), RestoreError> {
    let mut read = Chunk::decode(&piece[..]).map_err(|_| RestoreError(INVALID_CHUNK))?;
    if !read.members.is_empty() {
        read.members.clear();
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
