//! Scripts, their limits, and the interface through which they run commands.

use std::time::Duration;

use bytes::Bytes;

/// The version of Redis that scripts and clients see. Clients choose their commands by it. From 8
/// on, they would also expect search, JSON and the other former modules.
pub const REDIS_VERSION: &str = "7.4.0";

/// Executes the commands of a script.
pub trait Host {
    /// Executes `args`, which is never empty, and appends one RESP reply, also for an error.
    fn call(&mut self, args: &[&[u8]], resp3: bool, reply: &mut Vec<u8>);

    /// Answers `redis.acl_check_cmd`: whether the client may execute `args`, or `None` if the
    /// command is unknown.
    fn is_permitted(&mut self, args: &[&[u8]]) -> Option<bool>;
}

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The script returned or raised an error. As in Redis, its writes stay in both cases.
    Finished,
    /// The script exceeded a limit. The caller must discard all of its effects.
    Aborted,
}

/// The resources of one run, including compilation and the time spent in [`Host::call`].
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Lua VM instructions.
    pub instructions: u64,
    /// Elapsed time. A script that is short of CPU time gets up to half as much again.
    pub time: Duration,
    /// Bytes on the Lua heap, of which one value may take a quarter. The arguments of all commands
    /// together have the same limit.
    pub memory: usize,
    /// Bytes of the script's reply.
    pub reply_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            instructions: 50_000_000,
            time: Duration::from_millis(200),
            memory: 64 << 20,
            reply_bytes: 32 << 20,
        }
    }
}

/// The flags of a first line such as `#!lua flags=no-writes,allow-oom`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// The script has a shebang. Without one, Redis decides about each command when it is called.
    pub declared: bool,
    /// The script may not call a command that writes.
    pub no_writes: bool,
    /// The script may write although the node is over its memory limit.
    pub allow_oom: bool,
}

/// The source of a script and its digest.
#[derive(Clone, Debug)]
pub struct Script {
    source: Bytes,
    sha: [u8; 40],
}

impl Script {
    /// Computes the digest of `source`, without compiling it.
    pub fn new(source: Bytes) -> Self {
        Self { sha: sha1_hex(&source), source }
    }

    /// Returns the SHA-1 of the source in lower-case hexadecimal.
    pub fn sha(&self) -> &[u8; 40] {
        &self.sha
    }

    /// Returns the source, including any shebang.
    pub fn source(&self) -> &Bytes {
        &self.source
    }

    /// Parses the shebang. An error is the text of the error reply.
    pub fn flags(&self) -> Result<Flags, String> {
        let (shebang, body) = self.split();
        let mut flags = Flags { declared: !shebang.is_empty(), ..Flags::default() };
        if !flags.declared {
            return Ok(flags);
        }
        if body.is_empty() {
            return Err("ERR Invalid script shebang".into());
        }
        let shebang = String::from_utf8_lossy(shebang);
        let mut words = shebang.split_ascii_whitespace();
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            return Err(format!("ERR Unexpected engine in script shebang: {engine:.128}"));
        }
        for word in words {
            let Some(names) = word.strip_prefix("flags=") else {
                return Err(format!("ERR Unknown lua shebang option: {word:.128}"));
            };
            for name in names.split(',').filter(|_| !names.is_empty()) {
                match name {
                    "no-writes" => flags.no_writes = true,
                    "allow-oom" => flags.allow_oom = true,
                    // These have no effect.
                    "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                    _ => return Err(format!("ERR Unexpected flag in script shebang: {name:.128}")),
                }
            }
        }
        Ok(flags)
    }

    /// Returns the shebang and the body. The body keeps the line break, and so its line numbers.
    pub(super) fn split(&self) -> (&[u8], &[u8]) {
        let source = self.source();
        if !source.starts_with(b"#!") {
            return (&[], source);
        }
        source.split_at(source.iter().position(|&byte| byte == b'\n').unwrap_or(source.len()))
    }
}

fn sha1_hex(bytes: &[u8]) -> [u8; 40] {
    hex_digest(&sha1_smol::Sha1::from(bytes))
}

/// Returns the digest in lower-case hexadecimal.
pub(super) fn hex_digest(hasher: &sha1_smol::Sha1) -> [u8; 40] {
    let digest = hasher.digest().bytes();
    std::array::from_fn(|i| {
        let shift = if i % 2 == 0 { 4 } else { 0 };
        b"0123456789abcdef"[usize::from((digest[i / 2] >> shift) & 15)]
    })
}
