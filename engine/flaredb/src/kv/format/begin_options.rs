//! The options of an *extended* begin entry, which has command version 14.
//!
//! They precede the operands of a plain begin entry: a zero byte, with which no plain one starts,
//! and [`BeginOptions`] in the postcard format. The order of the fields is a part of the format.
//!
//! In command version 15, the zero byte may be followed by the byte 2 and a script's ID (8 bytes,
//! little-endian). The other options start with 0 or 1.

use serde::{Deserialize, Serialize};

use super::codec::{Reader, put_value};

const MARK: u8 = 0;
const SCRIPT: u8 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BeginOptions<'a> {
    /// The leader asks for the locks when it proposes the entry.
    pub(crate) locks_early: bool,
    /// The coordinator replies at its decision if it can.
    pub(crate) replies_early: bool,
    /// Instead of waiting for a lock, it aborts with the reply `Changed`, which is not cached.
    pub(crate) yields: bool,
    /// Replaces the first key as the one that locates the coordinator and the session.
    #[serde(borrow)]
    pub(crate) locator: Option<&'a [u8]>,
    /// The first requests of a batch, which other nodes have delegated.
    #[serde(borrow)]
    pub(crate) delegates: Vec<Delegate<&'a [u8]>>,
    /// In the coordinator's state only: its clock when the transaction began to wait for a lock.
    pub(crate) waiting_since: Option<u64>,
    /// It has the higher size limits.
    pub(crate) is_large: bool,
    /// The ID of the script for which it keeps its locks if a watched key has changed.
    #[serde(skip)]
    pub(crate) script: Option<u64>,
}

/// A request in a batch whose reply is cached in a session of its own node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delegate<K> {
    /// Locates the session. It is in the coordinator's group, and is locked like the others.
    pub(crate) key: K,
    pub(crate) sequence: Sequence,
    /// The number of its steps, if it is a transaction.
    pub(crate) block: Option<usize>,
}

/// Identifies a write by its session and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Sequence {
    pub(crate) session: u64,
    pub(crate) write: u64,
    /// The lowest write whose reply is still needed.
    pub(crate) first: u64,
}

impl<'a> BeginOptions<'a> {
    /// Separates the options, if there are any, from the other operands.
    pub(in crate::kv) fn split(operands: &'a [u8]) -> (Option<Self>, &'a [u8]) {
        let script = Self::script_of(operands);
        let options = match script {
            Some(_) => operands.get(2 + size_of::<u64>()..),
            None => operands.strip_prefix(&[MARK]),
        };
        match options.and_then(|it| postcard::take_from_bytes(it).ok()) {
            Some((options, rest)) => (Some(Self { script, ..options }), rest),
            None => (None, operands),
        }
    }

    /// Decodes only [`BeginOptions::script`].
    pub(in crate::kv) fn script_of(operands: &[u8]) -> Option<u64> {
        Reader(operands.strip_prefix(&[MARK, SCRIPT])?).u64()
    }

    pub(in crate::kv) fn encode(&self, out: &mut Vec<u8>) {
        out.push(MARK);
        if let Some(id) = self.script {
            out.push(SCRIPT);
            out.extend_from_slice(&id.to_le_bytes());
        }
        put_value(out, self);
    }

    /// The keys that the transaction locks besides those of its request.
    pub(in crate::kv) fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.locator.into_iter().chain(self.delegates.iter().map(|it| it.key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_does_not_change() {
        let sequence = Sequence { session: 300, write: 5, first: 4 };
        let options = BeginOptions {
            locks_early: true,
            replies_early: false,
            yields: true,
            locator: Some(b"k"),
            delegates: vec![Delegate { key: b"d", sequence, block: Some(2) }],
            waiting_since: Some(9),
            is_large: true,
            script: None,
        };
        let mut bytes = Vec::new();
        options.encode(&mut bytes);
        assert_eq!(hex::encode(&bytes), "0001000101016b010164ac0205040102010901");
        bytes.push(7);
        assert_eq!(BeginOptions::split(&bytes), (Some(options), &[7][..]));
        assert_eq!(BeginOptions::split(&[1, 7]), (None, &[1, 7][..]));

        let (options, mut bytes) = (BeginOptions { script: Some(9), ..Default::default() }, vec![]);
        options.encode(&mut bytes);
        assert_eq!(hex::encode(&bytes), "0002090000000000000000000000000000");
        assert_eq!(BeginOptions::split(&bytes), (Some(options), &[][..]));
    }
}
