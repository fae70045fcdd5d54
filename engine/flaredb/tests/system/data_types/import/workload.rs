//! Keys of all types, and writes that are not idempotent or that the source rewrites.

use std::net::SocketAddr;
use std::sync::mpsc::{RecvTimeoutError::Timeout, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::harness::{Source, connect, send};

/// `#` stands for the number of a key. Each line creates one key.
const KEYS: [&str; 8] = [
    "SET n# #",
    "SET t# text-# EX 900000",
    "HSET h# a 1 b # c three",
    "RPUSH l# a b # d",
    "SADD s# 1 2 x#",
    "ZADD z# 1 a 2.5 b # c",
    "XADD x# 1-1 f #,XADD x# 2-1 f v g w,XGROUP CREATE x# g 0,XCLAIM x# g c 0 1-1 FORCE",
    "RPUSH e# a #,EXPIRE e# 800000",
];

/// `%` stands for another number. A source replies with errors to the commands that it lacks.
const WRITES: &[&str] = &[
    "INCR n#,INCRBY total %,INCRBYFLOAT f# 0.5",
    "MULTI,DECRBY n# 3,INCRBY n% 3,EXEC",
    "APPEND t# +,SETRANGE t% 2 xy,GETEX t% EX 700000",
    "SET t# v% EX 900000 GET,SETEX t% 900000 w,PERSIST t#",
    "MSET m# 1 m% 2,GETDEL m#,GETSET g# %,SETNX g% 1",
    "HINCRBY h# a 1,HINCRBYFLOAT h# d 1.5,HDEL h% c,HSET h% e #",
    "RPUSH l# %,LPOP l%,LINSERT l# BEFORE b i,LREM l% 1 d",
    "LPUSH l# p,BLMOVE l# l% LEFT RIGHT 0,RPUSH log #,LTRIM log -200 -1",
    "RPUSH e# q r,LMPOP 1 e# LEFT COUNT 1,EXPIRE e# 850000 GT",
    "SADD s# % y,SPOP s#,SMOVE s# s% 2,SUNIONSTORE u# s# s%",
    "ZINCRBY z# 0.5 a,ZADD z% # m#,ZPOPMIN z%,ZRANGESTORE r# z% 0 1",
    "XADD x# * f %,XDEL x# 1-1,XADD events MAXLEN ~ 150 LIMIT 500 * k #,XTRIM x% MINID ~ 2",
    "XREADGROUP GROUP g c% COUNT 2 STREAMS x# >,XACK x% g 2-1,XAUTOCLAIM x% g d 0 0 COUNT 1",
    "XGROUP CREATE x# h $,XGROUP DELCONSUMER x% g c,XREADGROUP GROUP h c NOACK STREAMS x% >",
    "COPY h# c# REPLACE,RENAME c# c%,UNLINK c#",
    "EVAL redis.call(unpack(ARGV)) 0 INCR n#,PUBLISH channel #",
    "SET short# v PX 20,SADD brief# a,PEXPIRE brief# 20",
    "HEXPIRE h# 900000 FIELDS 2 a b,HINCRBY h# a 1,HINCRBYFLOAT h# b 0.5,HPERSIST h% FIELDS 1 a",
    "HSETEX h# PX 20 FIELDS 1 brief v,HSETEX h% FNX EX 900000 FIELDS 1 k v,HGETDEL h% FIELDS 1 e",
    "HGETEX h# EX 950000 FIELDS 1 b,HEXPIRE h# 920000 GT FIELDS 2 a b,HGETEX h% PERSIST FIELDS 1 b",
    "MSETEX 2 p# 1 q% 2 EX 900000,SET p# 3 IFEQ 1,DELEX q% IFEQ 2,DELIFEQ p% 3",
    "XDELEX x# DELREF IDS 1 2-1,XACKDEL x% g ACKED IDS 1 1-1,INCREX i# EX 900000",
];

/// Creates at least `keys` keys, and returns the count of their numbers.
pub(super) fn fill(source: &Source, keys: usize) -> usize {
    let (numbers, template) = (keys.div_ceil(KEYS.len()), KEYS.join(",") + ",");
    for numbers in Vec::from_iter(0..numbers).chunks(500) {
        source
            .run(&String::from_iter(numbers.iter().map(|n| template.replace('#', &n.to_string()))));
    }
    numbers
}

/// A client that writes until it is stopped.
pub(super) struct Writer(Sender<()>, JoinHandle<usize>);

impl Writer {
    pub(super) fn start(address: SocketAddr, numbers: usize) -> Self {
        let (stop, stopped) = channel();
        let write = move || {
            let (mut connection, mut count) = (connect(address), 0);
            // A small import runs on a debug build, and must keep up on a loaded machine.
            let lines = if numbers > 10_000 { WRITES.len() } else { 1 };
            for (round, lines) in WRITES.chunks(lines).cycle().enumerate() {
                if stopped.recv_timeout(Duration::from_millis(20)) != Err(Timeout) {
                    break;
                }
                let [one, other] = [7919, 104_729].map(|it| (round * it % numbers).to_string());
                let commands = lines.join(",").replace('#', &one).replace('%', &other);
                count += send(&mut connection, &commands).len();
            }
            count
        };
        Self(stop, thread::spawn(write))
    }

    /// Returns the number of commands sent.
    pub(super) fn stop(self) -> usize {
        drop(self.0);
        self.1.join().unwrap()
    }
}
