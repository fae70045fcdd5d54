//! The keys of a load.

use std::sync::Arc;

/// Returns the key with this number.
pub(crate) fn key(mut number: u64) -> [u8; 16] {
    let mut key = *b"key:000000000000";
    for digit in key[4..].iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
    key
}

/// The key numbers that operations use. Two-key workloads need pairs. No list may be empty.
#[derive(Clone, Debug)]
pub(crate) enum Keys {
    /// All numbers below this one.
    First(u64),
    /// Only these.
    Listed(Arc<[u64]>),
    /// Pairs that all clients choose from.
    SharedPairs(Arc<[[u64; 2]]>),
    /// Pairs that are divided among the clients, at least one each. A client uses its own in turn.
    PrivatePairs(Arc<[[u64; 2]]>),
}

/// Identifies one operation of one client.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpId {
    pub(super) client: usize,
    pub(super) clients: usize,
    /// The number of earlier operations of this client.
    pub(super) sequence: usize,
}

impl Keys {
    /// Returns the number of keys or pairs.
    pub(super) fn count(&self) -> u64 {
        match self {
            Self::First(count) => *count,
            Self::Listed(keys) => keys.len() as u64,
            Self::SharedPairs(pairs) | Self::PrivatePairs(pairs) => pairs.len() as u64,
        }
    }

    /// Returns the key, and the second key of a pair, for the index that the workload chose.
    pub(super) fn pick(&self, index: u64, op_id: OpId) -> (u64, Option<u64>) {
        let [first, second] = match self {
            Self::First(_) => return (index, None),
            Self::Listed(keys) => return (keys[index as usize], None),
            Self::SharedPairs(pairs) => pairs[index as usize],
            Self::PrivatePairs(pairs) => {
                let share = pairs.len() / op_id.clients;
                pairs[op_id.client * share + op_id.sequence % share]
            }
        };
        (first, Some(second))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_fill_the_key() {
        assert_eq!(&key(1203), b"key:000000001203");
    }

    #[test]
    fn clients_do_not_share_private_pairs() {
        let keys = Keys::PrivatePairs((0..7).map(|n| [n, n + 100]).collect());
        let used = |client| {
            [0, 1, 2].map(|sequence| keys.pick(0, OpId { client, clients: 3, sequence }).0)
        };
        assert_eq!([0, 1, 2].map(used), [[0, 1, 0], [2, 3, 2], [4, 5, 4]]);
    }
}
