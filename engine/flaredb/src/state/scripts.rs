//! The node's script cache, which maps SHA-1 digests to scripts. It is not replicated or stored.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock};

use flaredb_lua::Script;

use super::Server;

/// The size of the cache, in bytes. Clients send a script again after `NOSCRIPT`.
const BYTES_MAX: usize = 64 << 20;
/// The memory of a cached script besides its source.
const OVERHEAD_BYTES: usize = 256;

type Sha = [u8; 40];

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
    /// In the order of insertion. May name scripts that were loaded explicitly later.
    evaluated: VecDeque<Sha>,
    loaded: VecDeque<Sha>,
    bytes: usize,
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
        let mut sha = Sha::try_from(sha).ok()?;
        sha.make_ascii_lowercase();
        let scripts = self.scripts.read().unwrap_or_else(PoisonError::into_inner);
        scripts.by_sha.get(&sha).map(|(script, _)| script.clone())
    }

    /// Adds a script that compiles. `is_loaded` is true for SCRIPT LOAD.
    pub(crate) fn insert(&self, script: &Script, is_loaded: bool) {
        let mut scripts = self.scripts.write().unwrap_or_else(PoisonError::into_inner);
        let sha = *script.sha();
        match scripts.by_sha.get(&sha) {
            Some((_, was_loaded)) if *was_loaded || !is_loaded => return,
            Some(_) => {}
            None => {
                scripts.bytes += size(script);
                while scripts.bytes > BYTES_MAX && scripts.evict() {}
            }
        }
        scripts.by_sha.insert(sha, (script.clone(), is_loaded));
        if is_loaded { &mut scripts.loaded } else { &mut scripts.evaluated }.push_back(sha);
    }

    /// Returns the number of cached scripts.
    pub(crate) fn count(&self) -> usize {
        self.scripts.read().unwrap_or_else(PoisonError::into_inner).by_sha.len()
    }

    pub(crate) fn clear(&self) {
        *self.scripts.write().unwrap_or_else(PoisonError::into_inner) = Scripts::default();
    }
}

impl Scripts {
    /// Returns `false` if the cache is empty.
    fn evict(&mut self) -> bool {
        let sha = match self.evaluated.pop_front() {
            Some(sha) if self.by_sha.get(&sha).is_some_and(|(_, loaded)| *loaded) => return true,
            oldest => oldest.or_else(|| self.loaded.pop_front()),
        };
        let Some(sha) = sha else { return false };
        self.bytes -= self.by_sha.remove(&sha).map_or(0, |(script, _)| size(&script));
        true
    }
}

fn size(script: &Script) -> usize {
    script.source().len() + OVERHEAD_BYTES
}
