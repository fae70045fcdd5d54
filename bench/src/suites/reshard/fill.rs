//! Loads the source with pipelined SETs, as fast as it accepts them.

use std::net::SocketAddr;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use super::MOVING;
use crate::error::BenchError;
use crate::load::{Conversation, Reply, command, slot};
use crate::random::incompressible;

const CONNECTIONS: u64 = 8;
/// SETs in flight per connection.
const BATCH: u64 = 64;
/// How long one batch may take, including retries.
const TIMEOUT: Duration = Duration::from_secs(60);

fn key(number: u64) -> String {
    format!("large:{number}")
}

/// Returns how many of the first `keys` keys are in the moving range.
pub(super) fn moving_keys(keys: u64) -> u64 {
    (0..keys).filter(|&n| (MOVING.0..=MOVING.1).contains(&slot(key(n).as_bytes()))).count() as u64
}

/// Writes `keys` keys, starting at the node `at`, and returns the time that took.
pub(super) fn fill(at: SocketAddr, keys: u64, value_bytes: u64) -> Result<Duration, BenchError> {
    let value = incompressible(value_bytes as usize);
    let started = Instant::now();
    thread::scope(|scope| {
        let writer = |n| {
            let (share, value) = (keys * n / CONNECTIONS..keys * (n + 1) / CONNECTIONS, &value);
            scope.spawn(move || write(at, share, value))
        };
        let writers: Vec<_> = (0..CONNECTIONS).map(writer).collect();
        writers.into_iter().try_for_each(|writer| {
            writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })?;
    Ok(started.elapsed())
}

fn write(at: SocketAddr, keys: Range<u64>, value: &[u8]) -> Result<(), BenchError> {
    let mut connection = Conversation::open(at, TIMEOUT)?;
    let mut batch = Vec::new();
    for first in keys.clone().step_by(BATCH as usize) {
        let count = BATCH.min(keys.end - first);
        batch.clear();
        for number in first..first + count {
            command(&[b"SET", key(number).as_bytes(), value], &mut batch);
        }
        let started = Instant::now();
        while let Some(error) = first_error(connection.ask_all(&batch, count as usize)?) {
            let words: Vec<&str> = error.split(' ').collect();
            match words[..] {
                _ if started.elapsed() > TIMEOUT => return Err(BenchError::Answer(error)),
                ["MOVED", _, address] => {
                    let leader = address.parse().map_err(|_| BenchError::Answer(error.clone()))?;
                    connection = Conversation::open(leader, TIMEOUT)?;
                }
                ["OVERLOADED" | "CLUSTERDOWN" | "UNCERTAIN", ..] => {
                    thread::sleep(Duration::from_millis(5));
                }
                _ => return Err(BenchError::Answer(error)),
            }
        }
    }
    Ok(())
}

fn first_error(replies: Vec<Reply>) -> Option<String> {
    replies.into_iter().find_map(|reply| match reply {
        Reply::Error(text) => Some(text),
        _ => None,
    })
}
