//! Loads collections into a single server.

use std::net::SocketAddr;
use std::time::Duration;

use crate::error::BenchError;
use crate::load::{Connection, Elements, Reply, command, key};

/// How long a reply or an admin operation may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
/// Elements per command, and commands per pipeline.
const BATCH: u64 = 100;

/// A type of collection.
#[derive(Clone, Copy)]
pub(super) struct Type {
    pub(super) name: &'static str,
    add: &'static str,
    len: &'static str,
}

pub(super) const TYPES: [Type; 3] = [
    Type { name: "list", add: "RPUSH", len: "LLEN" },
    Type { name: "set", add: "SADD", len: "SCARD" },
    Type { name: "sorted set", add: "ZADD", len: "ZCARD" },
];

impl Type {
    /// Creates the first `keys` keys, each with `len` elements of `bytes` bytes.
    pub(super) fn fill(
        self,
        server: SocketAddr,
        keys: u64,
        len: u64,
        bytes: usize,
    ) -> Result<(), BenchError> {
        let mut connection = Connection::open(server, TIMEOUT)?;
        let (mut elements, mut pipeline, mut commands) = (Elements::new(bytes, 0), Vec::new(), 0);
        for number in 0..keys {
            for first in (0..len).step_by(BATCH as usize) {
                let mut words = vec![self.add.as_bytes().to_vec(), key(number).to_vec()];
                for _ in first..len.min(first + BATCH) {
                    let (score, member) = elements.next();
                    words.extend((self.add == "ZADD").then(|| score.to_vec()));
                    words.push(member.to_vec());
                }
                command(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut pipeline);
                commands += 1;
                if commands == BATCH as usize || (number + 1 == keys && first + BATCH >= len) {
                    let replies = connection.pipeline(&pipeline, commands)?;
                    if let Some(wrong) = replies.iter().find(|r| !matches!(r, Reply::Integer(_))) {
                        return Err(BenchError::Reply(format!("{}: {wrong:?}", self.add)));
                    }
                    pipeline.clear();
                    commands = 0;
                }
            }
        }
        self.check_len(&mut connection, keys - 1, len)
    }

    /// Fails unless the key with this number has `len` elements.
    pub(super) fn check_len(
        self,
        connection: &mut Connection,
        number: u64,
        len: u64,
    ) -> Result<(), BenchError> {
        match connection.request(&[self.len.as_bytes(), &key(number)])? {
            Reply::Integer(found) if found as u64 == len => Ok(()),
            other => Err(BenchError::Reply(format!("{}: expected {len}: {other:?}", self.len))),
        }
    }
}
