//! The node's script cache, which maps SHA-1 digests to scripts. It is not stored.
//!
//! Nodes share their scripts by node messages: [`TAG`], then a [`Message`] in postcard's format.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use engine::NodeId;
use flaredb_lua::Script;
use serde::{Deserialize, Serialize};

use super::Server;

pub(super) const TAG: u8 = 4;
/// EVAL does not send its script to the peers while a queue of node messages is longer than this.
const BACKLOG_BYTES_MAX: usize = 1 << 20;
/// The size of the cache, in bytes. Clients send a script again after `NOSCRIPT`.
const BYTES_MAX: usize = 64 << 20;
/// The memory of a cached script besides its source.
const OVERHEAD_BYTES: usize = 256;

type Sha = [u8; 40];

#[derive(Debug, Deserialize, Serialize)]
enum Message<'a> {
    /// A script that a client has given to the sender, and that compiles.
    Add { source: &'a [u8], is_loaded: bool },
    /// Asks for the scripts with these digests.
    Fetch(BTreeSet<&'a [u8]>),
    /// One script in reply to `Fetch`, with the time of the sender's last flush.
    Found { source: &'a [u8], is_loaded: bool, flushed_at: u64 },
    /// Empties the cache. The time identifies the flush.
    Flush { at: u64 },
}

impl Message<'_> {
    fn encode(&self) -> Bytes {
        // Writing to a vector cannot fail.
        postcard::to_extend(self, vec![TAG]).unwrap_or_default().into()
    }
}

/// Cached scripts. Those from EVAL are evicted before those from SCRIPT LOAD, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ScriptCache {
    scripts: RwLock<Scripts>,
    is_untimed: AtomicBool,
    copies_only_parts: AtomicBool,
}

#[derive(Debug, Default)]
struct Scripts {
    /// Each with whether it was loaded explicitly.
    by_sha: BTreeMap<Sha, (Script, bool)>,
    /// For the cached scripts that have run, whether any run has written.
    has_written: BTreeMap<Sha, bool>,
    /// In the order of insertion. May name scripts that were loaded explicitly later.
    evaluated: VecDeque<Sha>,
    loaded: VecDeque<Sha>,
    bytes: usize,
    /// The time of the latest flush that this node has seen, in Unix microseconds.
    flushed_at: u64,
}

impl Server {
    pub(crate) fn scripts(&self) -> &ScriptCache {
        &self.scripts
    }

    /// Makes the results of scripts independent of how long they take, for deterministic
    /// simulation. A slow script can then stall its shard.
    pub fn disable_script_time_limits(&self) {
        self.scripts.is_untimed.store(true, Ordering::Relaxed);
    }

    /// Sends a script that compiles to the peers. `is_loaded` is true for SCRIPT LOAD.
    pub(crate) fn share_script(&self, script: &Script, is_loaded: bool) {
        if is_loaded || self.messenger.backlog_bytes() <= BACKLOG_BYTES_MAX {
            self.messenger.broadcast(&Message::Add { source: script.source(), is_loaded }.encode());
        }
    }

    /// Asks the peers for the scripts that are not cached. Returns whether there are any.
    pub(crate) fn fetch_scripts<'a>(&self, shas: impl Iterator<Item = &'a [u8]>) -> bool {
        let is_missing =
            |sha: &&[u8]| sha.len() == size_of::<Sha>() && self.scripts.get(sha).is_none();
        let missing = BTreeSet::from_iter(shas.filter(is_missing));
        let is_any = !missing.is_empty();
        if is_any {
            self.messenger.broadcast(&Message::Fetch(missing).encode());
        }
        is_any
    }

    /// Empties the caches of this node and its peers.
    pub(crate) fn flush_scripts(&self, unix_micros: u64) {
        let at = unix_micros.max(self.scripts.read().flushed_at.saturating_add(1));
        self.scripts.flush(at);
        self.messenger.broadcast(&Message::Flush { at }.encode());
    }

    /// Handles a peer's message, without its tag.
    pub(super) fn receive_scripts(&self, from: NodeId, message: &[u8]) {
        let script = |source| Script::new(Bytes::copy_from_slice(source));
        match postcard::from_bytes(message) {
            Ok(Message::Add { source, is_loaded }) => {
                self.scripts.insert(&script(source), is_loaded);
            }
            Ok(Message::Fetch(shas)) => {
                for reply in shas.into_iter().filter_map(|sha| self.scripts.found(sha)) {
                    if !self.messenger.send(from, reply) {
                        break;
                    }
                }
            }
            Ok(Message::Found { source, is_loaded, flushed_at }) => {
                let (script, mut scripts) = (script(source), self.scripts.write());
                // A peer that has not seen the last flush must not undo it.
                if flushed_at >= scripts.flushed_at {
                    scripts.insert(&script, is_loaded);
                }
            }
            Ok(Message::Flush { at }) => self.scripts.flush(at),
            Err(error) => tracing::debug!(%from, %error, "malformed script message ignored"),
        }
    }

    /// Makes scripts across groups treat every value like a large one, for simulation. They then
    /// take more round trips.
    pub fn disable_small_script_copies(&self) {
        self.scripts.copies_only_parts.store(true, Ordering::Relaxed);
    }
}

impl ScriptCache {
    /// Whether scripts have time limits.
    pub(crate) fn is_timed(&self) -> bool {
        !self.is_untimed.load(Ordering::Relaxed)
    }

    /// Whether a script across groups gets the whole of each small value.
    pub(crate) fn copies_small_values(&self) -> bool {
        !self.copies_only_parts.load(Ordering::Relaxed)
    }

    /// Returns the script with this digest, in hexadecimal digits of either case.
    pub(crate) fn get(&self, sha: &[u8]) -> Option<Script> {
        self.read().get(sha).map(|(script, _)| script.clone())
    }

    /// Adds a script that compiles. `is_loaded` is true for SCRIPT LOAD.
    pub(crate) fn insert(&self, script: &Script, is_loaded: bool) {
        self.write().insert(script, is_loaded);
    }

    /// Whether this script has run, and has never written.
    pub(crate) fn has_only_read(&self, sha: &[u8]) -> bool {
        self.read().has_written.get(sha) == Some(&false)
    }

    pub(crate) fn note_run(&self, sha: &[u8], has_written: bool) {
        let Ok(sha) = Sha::try_from(sha) else { return };
        let is_new = |scripts: &Scripts| {
            scripts.has_written.get(&sha).is_none_or(|known| has_written && !*known)
                && scripts.by_sha.contains_key(&sha)
        };
        if !is_new(&self.read()) {
            return;
        }
        let mut scripts = self.write();
        if is_new(&scripts) {
            scripts.has_written.insert(sha, has_written);
        }
    }

    /// Returns the number of cached scripts.
    pub(crate) fn count(&self) -> usize {
        self.read().by_sha.len()
    }

    /// Empties the cache of this node only.
    pub(crate) fn clear(&self) {
        self.flush(0);
    }

    fn flush(&self, at: u64) {
        let mut scripts = self.write();
        *scripts = Scripts { flushed_at: scripts.flushed_at.max(at), ..Scripts::default() };
    }

    /// Returns the reply to a peer that asks for this script, if it is cached.
    fn found(&self, sha: &[u8]) -> Option<Bytes> {
        let scripts = self.read();
        let (&(ref script, is_loaded), flushed_at) = (scripts.get(sha)?, scripts.flushed_at);
        Some(Message::Found { source: script.source(), is_loaded, flushed_at }.encode())
    }

    fn read(&self) -> RwLockReadGuard<'_, Scripts> {
        self.scripts.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Scripts> {
        self.scripts.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Scripts {
    fn get(&self, sha: &[u8]) -> Option<&(Script, bool)> {
        let mut sha = Sha::try_from(sha).ok()?;
        sha.make_ascii_lowercase();
        self.by_sha.get(&sha)
    }

    fn insert(&mut self, script: &Script, is_loaded: bool) {
        let sha = *script.sha();
        match self.by_sha.get(&sha) {
            Some((_, was_loaded)) if *was_loaded || !is_loaded => return,
            Some(_) => {}
            None => {
                self.bytes += size(script);
                while self.bytes > BYTES_MAX && self.evict() {}
            }
        }
        self.by_sha.insert(sha, (script.clone(), is_loaded));
        if is_loaded { &mut self.loaded } else { &mut self.evaluated }.push_back(sha);
    }

    /// Returns `false` if the cache is empty.
    fn evict(&mut self) -> bool {
        let sha = match self.evaluated.pop_front() {
            Some(sha) if self.by_sha.get(&sha).is_some_and(|(_, loaded)| *loaded) => return true,
            oldest => oldest.or_else(|| self.loaded.pop_front()),
        };
        let Some(sha) = sha else { return false };
        self.has_written.remove(&sha);
        self.bytes -= self.by_sha.remove(&sha).map_or(0, |(script, _)| size(&script));
        true
    }
}

fn size(script: &Script) -> usize {
    script.source().len() + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::Settings;

    #[test]
    fn the_message_format_is_fixed() {
        let (source, is_loaded) = (&b"s"[..], true);
        assert_eq!(Message::Add { source, is_loaded }.encode()[..], [4, 0, 1, b's', 1]);
        assert_eq!(Message::Fetch([source].into()).encode()[..], [4, 1, 1, 1, b's']);
        let found = Message::Found { source, is_loaded, flushed_at: 7 };
        assert_eq!(found.encode()[..], [4, 2, 1, b's', 1, 7]);
        assert_eq!(Message::Flush { at: 300 }.encode()[..], [4, 3, 0xac, 2]);
    }

    #[test]
    fn a_peer_that_missed_a_flush_does_not_undo_it() {
        let [asker, holder] = [(); 2].map(|()| Server::new(Settings::for_tests()));
        let (peer, script) = (NodeId(1), Script::new(Bytes::from_static(b"return 1")));
        let deliver = |from: &Server, to: &Server| {
            while let Some(message) = from.messenger.take(peer) {
                to.receive_from_node(peer, &message[..message.len() - 1]);
                to.receive_from_node(peer, &message);
            }
        };
        let is_fetched = || {
            holder.scripts.insert(&script, true);
            assert!(asker.fetch_scripts([&script.sha()[..]].into_iter()));
            deliver(&asker, &holder);
            deliver(&holder, &asker);
            asker.scripts.get(script.sha()).is_some()
        };
        asker.messenger.connect(peer);
        holder.messenger.connect(peer);
        assert!(is_fetched());
        // The second flush has a clock that was set back.
        for unix_micros in [100, 50] {
            asker.flush_scripts(unix_micros);
            let delayed = asker.messenger.take(peer).unwrap();
            assert!(!is_fetched());
            holder.receive_from_node(peer, &delayed);
            assert_eq!(holder.scripts.count(), 0);
            assert!(is_fetched());
        }
    }

    #[test]
    fn a_script_counts_as_read_only_from_its_first_run_until_its_first_write() {
        let (cache, script) = (ScriptCache::default(), Script::new(Bytes::from("return 1")));
        cache.insert(&script, false);
        assert!(!cache.has_only_read(script.sha()));
        for (has_written, expected) in [(false, true), (true, false), (false, false)] {
            cache.note_run(script.sha(), has_written);
            assert_eq!(cache.has_only_read(script.sha()), expected);
        }
    }

    #[test]
    fn the_oldest_script_is_evicted_above_64_mib() {
        let [old, new] = ["return 1", "return 2"].map(|source| Script::new(Bytes::from(source)));
        for excess in [0, 1] {
            // Other scripts are only counted, because hashing them would take seconds.
            let bytes = (64 << 20) - size(&old) - size(&new) + excess;
            let mut scripts = Scripts { bytes, ..Scripts::default() };
            scripts.insert(&old, true);
            scripts.insert(&new, true);
            assert_eq!([&old, &new].map(|it| scripts.get(it.sha()).is_some()), [excess == 0, true]);
        }
    }
}
