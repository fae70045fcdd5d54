//! The user table in its home group. The state machine does not interpret the rules.
//!
//! The log entry is an [`Update`]. The reply to the query and snapshot chunk 15 are a [`Table`].
//! Both use the postcard format, so the order of their fields is fixed.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::GroupId;
use serde::{Deserialize, Serialize};

use super::Kv;
use crate::kv::format::answer::{bulk, error, status};
use crate::kv::format::codec::{encode, put_value, start};
use crate::kv::format::{entry, hash, query};
use crate::sync::lock;

/// Orders the states of the table. Those of a later home group follow all of an earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Version {
    /// The number and the full ID of the group that has applied the last update.
    home: (u64, u64),
    number: u64,
}

impl Version {
    /// Whether there has been any update.
    pub(crate) fn is_set(self) -> bool {
        self.number > 0
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Row {
    /// Distinguishes the user from a deleted one of the same name.
    pub(crate) id: u64,
    /// The arguments of ACL SETUSER that create the user, separated by spaces.
    pub(crate) rules: Vec<u8>,
}

/// The users by name. The default user has no row until it is changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Table {
    version: Version,
    /// The ID of each node's last applied update.
    writers: BTreeMap<u64, u64>,
    /// The highest user ID so far.
    pub(crate) last_id: u64,
    pub(crate) rows: BTreeMap<Vec<u8>, Row>,
}

/// A compare-and-set of some rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Update {
    base: Version,
    number: u64,
    /// The sending node, and its ID for this update.
    writer: (u64, u64),
    last_id: u64,
    /// `None` deletes a row.
    rows: Vec<(Vec<u8>, Option<Row>)>,
}

impl Table {
    pub(crate) fn version(&self) -> Version {
        self.version
    }

    /// Encodes the query for a group's table.
    pub(crate) fn query() -> Bytes {
        encode(query::USERS, 0, &[])
    }

    /// Returns the update that gives this table the rows of `new`, an edited copy of the latest
    /// known table. The two differ in more than the edits if the home group has been replaced.
    pub(crate) fn update_to(&self, new: &Self, writer: (u64, u64)) -> Update {
        let deleted = self.rows.keys().filter(|name| !new.rows.contains_key(*name));
        let changed = new.rows.iter().filter(|(name, row)| self.rows.get(*name) != Some(row));
        let rows = (deleted.map(|name| (name.clone(), None)))
            .chain(changed.map(|(name, row)| (name.clone(), Some(row.clone()))));
        let number = self.version.number.max(new.version.number) + 1;
        Update { base: self.version, number, writer, last_id: new.last_id, rows: rows.collect() }
    }

    /// Whether `update` can still be applied.
    pub(crate) fn accepts(&self, update: &Update) -> bool {
        update.base == self.version
    }

    /// Whether `update` was applied, provided that its node has sent no later one.
    pub(crate) fn includes(&self, update: &Update) -> bool {
        self.writers.get(&update.writer.0) == Some(&update.writer.1)
    }

    /// Applies an update in the group `home`, unless the table has changed since it was planned.
    pub(crate) fn apply(&mut self, update: Update, home: GroupId) {
        if !self.accepts(&update) {
            return;
        }
        self.version = Version { home: (home.number(), home.0), number: update.number };
        self.writers.insert(update.writer.0, update.writer.1);
        self.last_id = update.last_id;
        for (name, row) in update.rows {
            match row {
                Some(row) => self.rows.insert(name, row),
                None => self.rows.remove(&name),
            };
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_value(&mut bytes, self);
        bytes
    }

    pub(super) fn digest(&self) -> u64 {
        hash(self.version.number, &self.encode())
    }
}

impl Update {
    /// Encodes the log entry. Its reply is `OK` even after a conflict; the table tells the result.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = start(entry::USERS, 0, 256);
        put_value(&mut out, self);
        out.into()
    }
}

impl Kv {
    pub(super) fn apply_users(&mut self, update: Update, reply: &mut Vec<u8>) {
        if self.ownership().retiring {
            return error(reply, "it is being merged into another group");
        }
        self.users.get_or_insert_default().apply(update, self.group);
        // A group whose register is set never retires. An empty value is the autopilot's default.
        self.register.version = self.register.version.max(1);
        self.publish_register();
        self.publish_users();
        status(reply, "OK");
    }

    pub(super) fn publish_users(&self) {
        if let (Some(node), Some(table)) = (&self.node, &self.users) {
            let known = &mut *lock(&node.users_version);
            *known = table.version.max(*known);
        }
    }

    pub(super) fn answer_users(&self, reply: &mut Vec<u8>) {
        bulk(reply, &self.users.as_deref().unwrap_or(&Table::default()).encode());
    }
}

#[cfg(test)]
mod tests {
    use engine::StateMachine;

    use super::*;
    use crate::kv::format::Answer;
    use crate::kv::format::codec::take_value;
    use crate::slots::SlotMap;

    /// The entry, the query and the snapshot chunk of command version 11 must never change.
    #[test]
    fn the_formats_are_fixed_and_a_snapshot_keeps_the_table() {
        let create = || Kv::for_group(GroupId(1), SlotMap::new(1), 7);
        let rows = [(b"u".to_vec(), Row { id: 3, rules: b"on".to_vec() })].into();
        let update =
            Table::default().update_to(&Table { last_id: 3, rows, ..Table::default() }, (2, 9));
        let entry = update.encode();
        assert_eq!(hex::encode(&entry), "012c0000000000000000000000010209030101750103026f6e");
        assert_eq!(hex::encode(Table::query()), "01210000000000000000");

        let (mut kv, mut restored, mut reply) = (create(), create(), Vec::new());
        assert_eq!(kv.command_version(&entry), 11);
        let before = kv.digest();
        (0..2).for_each(|_| kv.execute(&entry, &mut Vec::new()));
        assert!(kv.begin_snapshot());
        let mut chunks = Vec::new();
        while chunks.last().is_none_or(|(_, has_more)| *has_more) {
            let mut chunk = Vec::new();
            let has_more = kv.snapshot_chunk(1000, &mut chunk);
            restored.restore_chunk(&chunk).unwrap();
            chunks.push((hex::encode(chunk), has_more));
        }
        assert_eq!([&chunks[0].0, &chunks[1].0], ["0a0100", "0f0101010102090301017503026f6e"]);
        assert!(restored.digest() == kv.digest() && kv.digest() != before);

        restored.read(&Table::query(), &mut reply);
        let Some(Answer::Bulk(bytes)) = Answer::decode(&reply) else { panic!("{reply:?}") };
        let (table, _): (Table, _) = take_value(bytes).unwrap();
        assert!(table.includes(&update) && !table.accepts(&update));
    }
}
