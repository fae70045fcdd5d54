//! Bulk loading with pipelined SETs, as fast as the server accepts them.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use super::resp::{Connection, Reply, command};
use super::slots::slot;
use crate::error::BenchError;

/// SETs in flight per connection.
const BATCH: usize = 64;
/// How long one batch may take, including retries.
const TIMEOUT: Duration = Duration::from_secs(60);

fn key(number: u64) -> String {
    format!("large:{number}")
}

/// Returns the slot of the bulk key with this number.
pub(crate) fn bulk_slot(number: u64) -> usize {
    slot(key(number).as_bytes())
}

/// Writes `value` to the bulk keys with these numbers, which must belong to one group. Starts at
/// the node `at`, follows redirects and retries temporary errors.
pub(crate) fn bulk_write(at: SocketAddr, numbers: &[u64], value: &[u8]) -> Result<(), BenchError> {
    let mut connection = Connection::open(at, TIMEOUT)?;
    let mut batch = Vec::new();
    for numbers in numbers.chunks(BATCH) {
        batch.clear();
        for &number in numbers {
            command(&[b"SET", key(number).as_bytes(), value], &mut batch);
        }
        let started = Instant::now();
        while let Some(error) =
            Reply::List(connection.pipeline(&batch, numbers.len())?).into_error()
        {
            let words: Vec<&str> = error.split(' ').collect();
            match words[..] {
                _ if started.elapsed() > TIMEOUT => return Err(BenchError::Reply(error)),
                ["MOVED", _, address] => {
                    let leader = address.parse().map_err(|_| BenchError::Reply(error.clone()))?;
                    connection = Connection::open(leader, TIMEOUT)?;
                }
                ["OVERLOADED" | "CLUSTERDOWN" | "UNCERTAIN", ..] => {
                    thread::sleep(Duration::from_millis(5));
                }
                _ => return Err(BenchError::Reply(error)),
            }
        }
    }
    Ok(())
}
