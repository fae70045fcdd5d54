//! Builds a store from another database's history. Such a store is only fit to be snapshotted
//! or measured.

use super::auth::Auth;
use super::keys::Change;
use super::{LeaseTerms, Store, StoreError};
use crate::api::KeyValue;

impl Store {
    pub(crate) fn import_lease(&mut self, lease: &LeaseTerms) -> Result<(), StoreError> {
        self.leases.grant(lease.id, lease.ttl, 0)
    }

    pub(crate) fn import_auth(&mut self, auth: Auth) {
        self.auth = auth;
    }

    /// Adds a version of a key, or its deletion. Call it in revision order.
    pub(crate) fn import_change(&mut self, revision: i64, kv: KeyValue, is_deletion: bool) {
        let KeyValue { key, create_revision: created, version, lease, value, .. } = kv;
        let changes = self.keys.changes.entry(key).or_default();
        // Only the last change of a key within a transaction is ever readable.
        if changes.last().is_some_and(|last| last.revision == revision) {
            changes.pop();
        }
        let value = (!is_deletion).then_some(value);
        changes.push(Change { revision, created, version, lease, value });
        self.keys.revision = self.keys.revision.max(revision);
    }

    /// Sets the compaction revision. Compaction may have removed every trace of the last revision.
    pub(crate) fn import_compaction(&mut self, compacted: i64) {
        self.keys.compacted = compacted;
        self.keys.revision = self.keys.revision.max(compacted);
    }
}
