//! The locks that a leader's unapplied entries will ask for. They are not replicated.

use hashbrown::HashTable;
use raft_core::Index;

use super::Scope;
use super::key_hash::{hash_of, shrink_if_sparse};

/// Each claim has the last entry that made it.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// By the hash of the key. A collision only makes a request expect a wait.
    keys: HashTable<(u64, Index)>,
    /// It takes no key, but other requests for the whole group wait for it.
    earlier: Option<Index>,
    all: Option<Index>,
}

impl Claims {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.earlier.is_none() && self.all.is_none()
    }

    pub(super) fn add(&mut self, entry: Index, scope: Scope<'_>) {
        match scope {
            Scope::Keys(keys) => {
                self.keys.reserve(keys.len(), |it| it.0);
                for key in keys {
                    let hash = hash_of(key);
                    self.keys.entry(hash, |it| it.0 == hash, |it| it.0).insert((hash, entry));
                }
            }
            Scope::Earlier => self.earlier = Some(entry),
            Scope::All => self.all = Some(entry),
        }
    }

    /// Whether a request for `scope` may have to wait for a claim.
    pub(super) fn conflicts_with(&self, scope: Scope<'_>) -> bool {
        match scope {
            _ if self.is_empty() => false,
            Scope::Keys(keys) if self.all.is_none() => keys.iter().any(|key| {
                let hash = hash_of(key);
                self.keys.find(hash, |it| it.0 == hash).is_some()
            }),
            _ => true,
        }
    }

    /// Drops the claims of the entries up to `applied`.
    pub(super) fn remove_applied(&mut self, applied: Index) {
        self.earlier = self.earlier.filter(|entry| *entry > applied);
        self.all = self.all.filter(|entry| *entry > applied);
        if !self.keys.is_empty() {
            self.keys.retain(|it| it.1 > applied);
            shrink_if_sparse(&mut self.keys, |it| it.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_lasts_until_its_last_entry_is_applied() {
        let keys: [&[u8]; 3] = [b"a long key 1", b"a long key 2", b""];
        let mut claims = Claims::default();
        claims.add(Index(1), Scope::All);
        claims.add(Index(2), Scope::Keys(&keys[..2]));
        claims.add(Index(3), Scope::Keys(&keys[..1]));
        claims.add(Index(4), Scope::Earlier);
        let expected = [[true; 3], [true, true, false], [true, false, false], [false; 3]];
        for (applied, expected) in (1..).zip(expected) {
            assert_eq!(keys.map(|key| claims.conflicts_with(Scope::Keys(&[key]))), expected);
            assert!(claims.conflicts_with(Scope::All));
            claims.remove_applied(Index(applied));
        }
        assert!(claims.is_empty());
        assert_eq!(claims.keys.capacity(), 0);
    }
}
