//! Keeps one group in one redb file.

use std::iter::{from_fn, once};
use std::path::Path;

use engine::{
    ApplyBatch, DiskStateMachine, GroupId, Index, MachineResult, Mailbox, SnapshotChunks,
};
use redb::{Database, Durability, TableDefinition, TableError};
use serde::{Deserialize, Serialize};

use super::range::{Keys, Pairs, Range, Reply, insert_batch, take_batch};

const KEYS: TableDefinition<'_, &str, &str> = TableDefinition::new("keys");
/// One row: the applied index, the range and the mailbox.
const STATE: TableDefinition<'_, (), &[u8]> = TableDefinition::new("state");
/// No command starts with this byte.
const MAIL: &[u8] = &[0xff];
const CACHE_BYTES: usize = 4 << 20;
/// redb reuses freed pages only after a durable commit.
const COMMITS_PER_SYNC: u64 = 256;

#[derive(Serialize, Deserialize)]
enum Chunk {
    State(Vec<u8>),
    Keys(Pairs),
}

pub(crate) struct Store {
    db: Database,
    applied: u64,
    range: Range,
    mailbox: Mailbox,
    unsynced_commits: u64,
}

impl Store {
    pub(crate) fn open(group: GroupId, dir: &Path) -> MachineResult<Self> {
        let db = Database::builder().set_cache_size(CACHE_BYTES).create(dir.join("range.redb"))?;
        let (range, mailbox) = (Range::new(group), Mailbox::new(group, MAIL));
        let mut store = Self { db, applied: 0, range, mailbox, unsynced_commits: 0 };
        match store.db.begin_read()?.open_table(STATE) {
            Err(TableError::TableDoesNotExist(_)) => store.commit(|_, _| Ok(()))?,
            table => store.load_state(table?.get(())?.ok_or("the state is missing")?.value())?,
        }
        Ok(store)
    }

    fn state(&self) -> MachineResult<Vec<u8>> {
        let mut state = postcard::to_stdvec(&(self.applied, &self.range))?;
        self.mailbox.encode(&mut state);
        Ok(state)
    }

    fn load_state(&mut self, state: &[u8]) -> MachineResult {
        let mailbox;
        ((self.applied, self.range), mailbox) = postcard::take_from_bytes(state)?;
        Ok(self.mailbox.restore(mailbox).map(drop)?)
    }

    /// Stores the changes of `change` and the applied index in one transaction.
    fn commit(
        &mut self,
        change: impl FnOnce(&mut Self, &mut Keys<'_>) -> MachineResult,
    ) -> MachineResult {
        let mut transaction = self.db.begin_write()?;
        // The Raft log is durable already.
        transaction.set_durability(Durability::None);
        change(self, &mut transaction.open_table(KEYS)?)?;
        transaction.open_table(STATE)?.insert((), &*self.state()?)?;
        transaction.commit()?;
        self.unsynced_commits += 1;
        if self.unsynced_commits < COMMITS_PER_SYNC { Ok(()) } else { self.sync() }
    }
}

impl DiskStateMachine for Store {
    fn applied_index(&self) -> Index {
        Index(self.applied)
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        self.commit(|Self { applied, range, mailbox, .. }, keys| {
            while let Some((id, entry, out)) = batch.next_entry() {
                *applied = id.index.0;
                if let Some(mut mail) = mailbox.receive(entry, out) {
                    mail.try_for_each(|(from, it)| range.receive((from, &it), keys, mailbox))?;
                    continue;
                }
                let reply = match postcard::from_bytes(entry) {
                    Ok(command) => range.write(command, keys, mailbox)?,
                    Err(error) => Reply::Invalid(error.to_string()),
                };
                postcard::to_io(&reply, out)?;
            }
            Ok(())
        })
    }

    /// The query is a key.
    fn read(&mut self, query: &[u8], out: &mut Vec<u8>) -> MachineResult {
        let key = &*String::from_utf8_lossy(query);
        let reply = match self.range.refusal(key) {
            Some(refusal) => refusal,
            None => {
                let value = self.db.begin_read()?.open_table(KEYS)?.get(key)?;
                Reply::Value(value.map(|value| value.value().to_owned()))
            }
        };
        Ok(postcard::to_io(&reply, out).map(drop)?)
    }

    fn sync(&mut self) -> MachineResult {
        let mut transaction = self.db.begin_write()?;
        // Without this, redb reads the whole file after a crash.
        transaction.set_quick_repair(true);
        self.unsynced_commits = 0;
        Ok(transaction.commit()?)
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        // A read transaction does not see later commits.
        let mut rows = self.db.begin_read()?.open_table(KEYS)?.range::<&str>(..)?;
        let keys = from_fn(move || match take_batch(&mut rows) {
            Ok(batch) if batch.is_empty() => None,
            batch => Some(batch.map(Chunk::Keys)),
        });
        let chunks = keys.chain(once(self.state().map(Chunk::State)));
        Ok(Box::new(chunks.map(|chunk| Ok(postcard::to_stdvec(&chunk?)?))))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        self.commit(|store, keys| match postcard::from_bytes(chunk)? {
            Chunk::State(state) => store.load_state(&state),
            Chunk::Keys(batch) => insert_batch(keys, &batch),
        })
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        Some(&self.mailbox)
    }
}
