//! Finds the acknowledged users for a backup.
//!
//! They are the table in the home group's state, which the backup reads like any other. A node's
//! copy may be stale, so copies count only if no table is found.

use engine::{GroupId, StateMachine};

use super::users::UserList;
use super::{BackupError, failed, is_retryable};
use crate::acl::{Standing, Users};
use crate::cli::admin::remote::{AskError, Cluster};
use crate::kv::users::Table;
use crate::kv::{Answer, Kv};
use crate::register::{FIRST_HOME, SECOND_HOME, may_be_home};

/// Returns the table of a home group, if it has one.
pub(super) fn table_of(group: GroupId, kv: &mut Kv) -> Option<Table> {
    if !may_be_home(group) {
        return None;
    }
    let mut reply = Vec::new();
    kv.read(&Table::query(), &mut reply);
    let Answer::Bulk(bytes) = Answer::decode(&reply)? else { return None };
    postcard::from_bytes(bytes).ok().filter(|table: &Table| table.version().is_set())
}

/// What one backup has learned about the users.
#[derive(Default)]
pub(super) struct UserSource {
    is_skipped: bool,
    /// Whether the keys are saved even if the users are unknown.
    is_optional: bool,
    table: Option<Table>,
    /// The confirmed copies of the nodes that replied.
    copies: Vec<UserList>,
    /// A node that did not reply may have acknowledged a change.
    may_miss_changes: bool,
}

impl UserSource {
    /// Starts with the copies of all reachable nodes, unless the users are to be skipped.
    pub(super) fn of_cluster(cluster: &mut Cluster, is_skipped: bool) -> Result<Self, BackupError> {
        let (nodes, mut copies, mut refusal) = (cluster.nodes(), Vec::new(), None);
        for &node in nodes.iter().filter(|_| !is_skipped) {
            match cluster.command(node, &[b"ACL", b"LIST"]) {
                Ok(reply) => copies.push(UserList::of_reply(&reply)),
                Err(AskError::Refused(text)) if is_retryable(text.as_bytes()) => {}
                Err(AskError::Unreachable { .. }) => {}
                Err(error) => refusal = Some(error),
            }
        }
        // A node that is cut off may not know the permissions of the tool's user.
        if let Some(error) = refusal.filter(|_| copies.is_empty()) {
            return Err(failed(format!("backup failed: cannot read the users: {error}")));
        }
        let may_miss_changes = copies.len() < nodes.len();
        Ok(Self { is_skipped, may_miss_changes, copies, ..Self::default() })
    }

    /// Starts a scheduled backup with the local node's copy.
    pub(super) fn of_node(users: &Users) -> Self {
        Self {
            is_optional: true,
            copies: Vec::from_iter(users.is_confirmed().then(|| UserList::of(users))),
            may_miss_changes: true,
            ..Self::default()
        }
    }

    /// Notes that the backup reads every group, so that it cannot miss a home group.
    pub(super) fn expect_all_groups(&mut self) {
        self.may_miss_changes = false;
    }

    /// Takes the table from a state with every write that was acknowledged before the backup.
    pub(super) fn add_group(&mut self, group: GroupId, kv: &mut Kv) {
        // A second home may have superseded a later generation of group 1.
        if group == FIRST_HOME || group.number() == SECOND_HOME.number() {
            let tables = self.table.take().into_iter().chain(table_of(group, kv));
            self.table = tables.max_by_key(Table::version);
        }
    }

    /// Returns the users to save. Fails if they are required and could be out of date.
    pub(super) fn users(&self) -> Result<UserList, BackupError> {
        match self.acknowledged() {
            Err(_) if self.is_optional => Ok(UserList::default()),
            result => result.map_err(|why| {
                failed(format!(
                    "cannot read the users from their home group, and {why}; reconnect the nodes, \
                     or run `flaredb backup --skip-users`"
                ))
            }),
        }
    }

    /// Returns the acknowledged users, or why the nodes' copies cannot replace the home group.
    pub(super) fn acknowledged(&self) -> Result<UserList, &'static str> {
        let why = match (&self.table, &self.copies[..]) {
            _ if self.is_skipped => return Ok(UserList::default()),
            (Some(table), _) => {
                let users = Users::new(None).with_table(table, Standing::Unconfirmed, false);
                return Ok(UserList::of(&users));
            }
            (None, []) => "no node has confirmed its copy",
            (None, [first, rest @ ..]) if rest.iter().any(|copy| copy != first) => {
                "the copies of the nodes differ"
            }
            // The first change needs every node, so a cluster without users needs no home group.
            (None, [first, ..]) if first.len() == 0 || !self.may_miss_changes => {
                return Ok(first.clone());
            }
            (None, _) => "another node may have a later copy",
        };
        Err(why)
    }
}
