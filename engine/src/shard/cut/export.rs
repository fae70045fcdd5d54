//! Serves the snapshot and the log from which a caller rebuilds a group's state at a cut.
//!
//! Any replica can do so, because committed entries are the same everywhere. `Busy` means that the
//! request will succeed here soon, and `Replaying` that it will once an on-disk state is exported.
//! After any other error, the caller must try another replica.

use std::time::Duration;

use raft_core::{EntryKind, GroupId, Index, Storage, StorageError};

use crate::api::cut::{encode, put_words};
use crate::api::request::{Outcome, RequestError};
use crate::shard::{Context, Effects, Shard};

/// The payload of one reply, unless a single entry is larger or the reader asks for more.
const REPLY_BYTES: usize = 256 << 10;
const NOT_YET: RequestError = RequestError::Busy { retry_after: Duration::from_millis(1) };

impl<S: Storage> Shard<S> {
    /// Replies with the index of the newest snapshot that is not after `last`.
    pub(in crate::shard) fn export_base(
        &mut self,
        group: GroupId,
        last: Index,
        io: &mut impl Effects,
    ) -> Outcome {
        check_applied(&self.ctx, group, last)?;
        if self.ctx.is_on_disk {
            return self.export_for_cut(group, last, io).map(|base| encode([base.0]));
        }
        let newest = self.ctx.replicas.get(group).map(|replica| replica.snapshot);
        let older = self.cuts.older_snapshots.get(&group).copied();
        let base = newest.into_iter().chain(older).find(|snapshot| *snapshot <= last);
        if base.is_some_and(|base| self.snapshots.is_corrupt(group, base)) {
            // An earlier attempt to replace it may have failed.
            self.snapshots.want(group);
            return Err(NOT_YET);
        }
        base.map(|base| encode([base.0])).ok_or(RequestError::Stopped)
    }
}

impl<S: Storage> Context<S> {
    /// Replies with the index of the last entry that it covers, then with the term, index, length
    /// and bytes of each command.
    pub(in crate::shard) fn export_log(
        &self,
        group: GroupId,
        first: Index,
        last: Index,
        bytes: Option<usize>,
        io: &mut impl Effects,
    ) -> Outcome {
        check_applied(self, group, last)?;
        let core = self.raft.replica(group).filter(|_| Index(0) < first && first <= last);
        let core = core.ok_or(RequestError::Stopped)?;
        // An applied entry may not be durable here yet.
        let (last, mut entries) = (last.min(core.storage().last_index()), Vec::new());
        if first > last {
            return Err(NOT_YET);
        }
        let bytes = bytes.unwrap_or(0).max(REPLY_BYTES);
        match core.storage().entries(first, last.next(), bytes, &mut entries) {
            Ok(()) => {}
            Err(StorageError::Pending) => {
                // A reader that asks for more is paced by the time that its requests take.
                match bytes > REPLY_BYTES {
                    true => io.fetch(group, first, last),
                    false => io.fetch_for_follower(group, first, last),
                };
                return Err(NOT_YET);
            }
            Err(_) => return Err(RequestError::Stopped),
        }
        // The durable log may still end with entries that the applied ones replace.
        let end = entries.last().map(|entry| entry.id);
        let end = end.filter(|end| core.term_at(end.index) == Some(end.term)).ok_or(NOT_YET)?;
        let mut reply = Vec::new();
        put_words(&mut reply, [end.index.0]);
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Normal) {
            put_words(&mut reply, [entry.id.term.0, entry.id.index.0, entry.data.len() as u64]);
            reply.extend_from_slice(&entry.data);
        }
        Ok(reply.into())
    }
}

/// Fails unless a running replica has applied `last`.
fn check_applied(
    ctx: &Context<impl Storage>,
    group: GroupId,
    last: Index,
) -> Result<(), RequestError> {
    let replica = ctx.replicas.get(group).filter(|replica| !replica.stopped);
    let applied = replica.ok_or(RequestError::UnknownGroup(group))?.applied;
    if applied.index < last { Err(NOT_YET) } else { Ok(()) }
}
