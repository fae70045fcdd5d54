//! The large values that fill the cluster.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use test_support::settings::{Rng, scaled, seed};

use super::connection::Connection;

pub(super) const VALUE_BYTES: u64 = 16 << 10;
/// A request covers one batch of adjacent keys. The deletion leaves the first key of each.
pub(super) const BATCH_KEYS: u64 = 16;
const CONNECTIONS_PER_NODE: usize = 4;
/// Values are slices of a random pool, which far exceeds the window of a database's compression.
const POOL_BYTES: u64 = 8 << 20;
/// A prime, so that multiplying by it permutes the numbers below a smaller modulus.
const STRIDE: u64 = 2_654_435_761;

pub(super) fn key_count() -> u64 {
    scaled(1024)
}

pub(super) fn key(number: u64) -> String {
    format!("{number:08}")
}

pub(super) struct Bulk {
    pool: Vec<u8>,
}

impl Bulk {
    pub(super) fn new() -> Self {
        let (mut rng, mut pool) = (Rng::new(seed(0)), Vec::new());
        while (pool.len() as u64) < POOL_BYTES + VALUE_BYTES {
            let bytes = rng.next_u64().to_le_bytes();
            let is_separator = |byte| matches!(byte, b' ' | b'\r' | b'\n');
            if !bytes.into_iter().any(is_separator) {
                pool.extend_from_slice(&bytes);
            }
        }
        Self { pool }
    }

    pub(super) fn value(&self, number: u64) -> &[u8] {
        &self.pool[(number * STRIDE % POOL_BYTES) as usize..][..VALUE_BYTES as usize]
    }

    pub(super) fn load(&self, nodes: &[SocketAddr]) {
        for_each_batch(nodes, |connection, batch| {
            let mut request = b"put".to_vec();
            for number in batch {
                request.extend_from_slice(format!(" {} ", key(number)).as_bytes());
                request.extend_from_slice(self.value(number));
            }
            connection.call(request).unwrap();
        });
    }

    pub(super) fn delete_most(&self, nodes: &[SocketAddr]) {
        for_each_batch(nodes, |connection, batch| {
            let keys = Vec::from_iter(batch.skip(1).map(key));
            connection.call(format!("delete {}", keys.join(" "))).unwrap();
        });
    }

    pub(super) fn assert_complete(&self, nodes: &[SocketAddr]) {
        self.assert_batches(nodes, BATCH_KEYS);
    }

    pub(super) fn assert_mostly_deleted(&self, nodes: &[SocketAddr]) {
        self.assert_batches(nodes, 1);
    }

    /// Scans every batch, and expects exactly its first `kept` keys with their values.
    fn assert_batches(&self, nodes: &[SocketAddr], kept: u64) {
        for_each_batch(nodes, |connection, batch| {
            let request = format!("scan {} {} 1000", key(batch.start), key(batch.end));
            let mut pairs = connection.pairs(request).unwrap();
            // The workload's lists lie between these keys.
            pairs.retain(|(key, _)| !key.contains('/'));
            let expected = Vec::from_iter(batch.clone().take(kept as usize).map(key));
            assert_eq!(Vec::from_iter(pairs.iter().map(|(key, _)| key.as_str())), expected);
            for (number, (key, value)) in batch.zip(&pairs) {
                assert!(value == self.value(number), "{key} has a wrong value");
            }
        });
    }
}

/// Visits the batches in a scattered order, through all nodes.
fn for_each_batch(nodes: &[SocketAddr], visit: impl Fn(&mut Connection, Range<u64>) + Sync) {
    let (count, next) = (key_count() / BATCH_KEYS, AtomicU64::new(0));
    let take = || Some(next.fetch_add(1, Relaxed)).filter(|&index| index < count);
    thread::scope(|scope| {
        for address in nodes.iter().flat_map(|node| [node; CONNECTIONS_PER_NODE]) {
            scope.spawn(|| {
                let mut connection = Connection::open(*address);
                while let Some(index) = take() {
                    let first = index * STRIDE % count * BATCH_KEYS;
                    visit(&mut connection, first..first + BATCH_KEYS);
                }
            });
        }
    });
}
