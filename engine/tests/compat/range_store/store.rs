//! Keeps one group in one redb file.

use std::iter::from_fn;
use std::path::Path;

use engine::{
    ApplyBatch, DiskStateMachine, GroupId, Index, MachineResult, Mailbox, ReadView, Sessions,
    SnapshotChunks,
};
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, Table, TableDefinition, TableError,
};
use serde::{Deserialize, Serialize};

use super::range::{Keys, Pairs, Range, Reply, take_batch};

const KEYS: TableDefinition<'_, &str, &str> = TableDefinition::new("keys");
/// One row: the applied index, the checksum of the keys, the range and the mailbox.
const STATE: TableDefinition<'_, (), &[u8]> = TableDefinition::new("state");
const SESSIONS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("sessions");
/// No command starts with these bytes.
const MAIL_PREFIX: &[u8] = &[0xff];
pub(crate) const SESSION_PREFIX: &[u8] = &[0xfe];
const CACHE_BYTES: usize = 4 << 20;
/// redb reuses freed pages only after a durable commit.
const COMMITS_PER_SYNC: u64 = 256;

#[derive(Serialize, Deserialize)]
enum Chunk {
    State(Vec<u8>),
    Sessions(Vec<u8>),
    Keys(Pairs),
}

pub(crate) struct Store {
    db: Database,
    applied: u64,
    checksum: u64,
    range: Range,
    mailbox: Mailbox,
    sessions: Sessions,
    unsynced_commits: u64,
}

impl Store {
    pub(crate) fn open(group: GroupId, dir: &Path) -> MachineResult<Self> {
        let db = Database::builder().set_cache_size(CACHE_BYTES).create(dir.join("range.redb"))?;
        let (range, mailbox) = (Range::new(group), Mailbox::new(group, MAIL_PREFIX));
        let sessions = Sessions::new(SESSION_PREFIX);
        let mut store =
            Self { db, applied: 0, checksum: 0, range, mailbox, sessions, unsynced_commits: 0 };
        match store.db.begin_read()?.open_table(STATE) {
            Err(TableError::TableDoesNotExist(_)) => store.commit(|_, _, _| Ok(()))?,
            table => store.load_state(table?.get(())?.ok_or("the state is missing")?.value())?,
        }
        for row in store.db.begin_read()?.open_table(SESSIONS)?.iter()? {
            let (id, record) = row?;
            store.sessions.load(id.value(), record.value())?;
        }
        Ok(store)
    }

    fn state(&self) -> MachineResult<Vec<u8>> {
        let mut state = postcard::to_stdvec(&(self.applied, self.checksum, &self.range))?;
        self.mailbox.encode(&mut state);
        Ok(state)
    }

    fn load_state(&mut self, state: &[u8]) -> MachineResult {
        let mailbox;
        ((self.applied, self.checksum, self.range), mailbox) = postcard::take_from_bytes(state)?;
        Ok(self.mailbox.restore(mailbox).map(drop)?)
    }

    /// Pins the keys and the range. A query is a key.
    fn view(&self) -> MachineResult<ReadView> {
        let (keys, range) = (self.db.begin_read()?.open_table(KEYS)?, self.range.clone());
        Ok(Box::new(move |query: &[u8], out: &mut Vec<u8>| -> MachineResult {
            let key = &*String::from_utf8_lossy(query);
            let reply = match range.refusal(key) {
                Some(refusal) => refusal,
                None => Reply::Value(keys.get(key)?.map(|value| value.value().to_owned())),
            };
            Ok(postcard::to_io(&reply, out).map(drop)?)
        }))
    }

    /// Stores the changes of `change` and the applied index in one transaction.
    fn commit(
        &mut self,
        change: impl FnOnce(&mut Self, &mut Keys<'_>, &mut Table<'_, u64, &[u8]>) -> MachineResult,
    ) -> MachineResult {
        let mut transaction = self.db.begin_write()?;
        // The Raft log is durable already.
        transaction.set_durability(Durability::None)?;
        let mut keys = Keys { table: transaction.open_table(KEYS)?, checksum: self.checksum };
        change(self, &mut keys, &mut transaction.open_table(SESSIONS)?)?;
        self.checksum = keys.checksum;
        drop(keys);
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
        self.commit(|Self { applied, range, mailbox, sessions, .. }, keys, records| {
            while let Some((id, entry, out)) = batch.next_entry() {
                *applied = id.index.0;
                if let Some(mut mail) = mailbox.receive(entry, out) {
                    mail.try_for_each(|(from, it)| range.receive((from, &it), keys, mailbox))?;
                    continue;
                }
                let write = |command: &[u8], out: &mut Vec<u8>| -> MachineResult {
                    let reply = match postcard::from_bytes(command) {
                        Ok(command) => range.write(command, keys, mailbox)?,
                        Err(error) => Reply::Invalid(error.to_string()),
                    };
                    Ok(postcard::to_io(&reply, out).map(drop)?)
                };
                sessions.apply(id, entry, out, write).transpose()?;
                for (session, record) in sessions.changes() {
                    match record {
                        Some(record) => records.insert(session, record)?,
                        None => records.remove(session)?,
                    };
                }
            }
            Ok(())
        })
    }

    fn read(&mut self, query: &[u8], out: &mut Vec<u8>) -> MachineResult {
        self.view()?(query, out)
    }

    fn read_view(&mut self) -> MachineResult<Option<ReadView>> {
        self.view().map(Some)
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
        let mut rows =
            self.db.begin_read()?.open_table(KEYS)?.range_owned(..)?.map(|row| {
                row.map(|(key, value)| (key.value().to_owned(), value.value().to_owned()))
            });
        let keys = from_fn(move || match take_batch(&mut rows) {
            Ok(batch) if batch.is_empty() => None,
            batch => Some(batch.map(Chunk::Keys)),
        });
        let mut sessions = Vec::new();
        self.sessions.encode(&mut sessions);
        let chunks = keys.chain([Ok(Chunk::Sessions(sessions)), self.state().map(Chunk::State)]);
        Ok(Box::new(chunks.map(|chunk| Ok(postcard::to_stdvec(&chunk?)?))))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        self.commit(|store, keys, records| match postcard::from_bytes(chunk)? {
            Chunk::State(state) => store.load_state(&state),
            Chunk::Sessions(table) => {
                store.sessions.restore(&table)?;
                let mut all = store.sessions.records();
                Ok(all.try_for_each(|(session, it)| records.insert(session, it).map(drop))?)
            }
            Chunk::Keys(batch) => keys.insert_batch(&batch),
        })
    }

    fn digest(&mut self) -> MachineResult<Option<u64>> {
        let state = u64::from(crc32c::crc32c(&self.state()?));
        Ok(Some(state << 32 ^ self.sessions.digest()))
    }

    /// Keeps reads working on a full disk. No command deletes, so none may use the reserve.
    fn reserve_filter() -> Option<fn(&[u8]) -> bool> {
        Some(|_| false)
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        Some(&self.mailbox)
    }
}
