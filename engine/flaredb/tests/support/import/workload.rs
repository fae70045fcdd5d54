//! Keys of all types, and writes that are not idempotent or that the source rewrites.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use test_support::resp::{Connection, Redis};

use crate::support::background::Background;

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
pub(crate) fn fill(source: &Redis, keys: usize) -> usize {
    let (numbers, template) = (keys.div_ceil(KEYS.len()), KEYS.join(",") + ",");
    for numbers in Vec::from_iter(0..numbers).chunks(500) {
        source
            .run(&String::from_iter(numbers.iter().map(|n| template.replace('#', &n.to_string()))));
    }
    numbers
}

/// Starts a client that writes to the source and counts its commands.
pub(crate) fn start_writer(address: SocketAddr, numbers: usize) -> Background<usize> {
    // A cut-over may pause the source for this long.
    let mut connection = Connection::open(address, Duration::from_secs(3600)).unwrap();
    // A small import runs on a debug build, and must keep up on a loaded machine.
    let mut batches = WRITES.chunks(if numbers > 10_000 { WRITES.len() } else { 1 }).cycle();
    Background::start(move |count, round| {
        let [one, other] = [7919, 104_729].map(|it| (round * it % numbers as u64).to_string());
        let lines = batches.next().unwrap().join(",").replace('#', &one).replace('%', &other);
        *count += connection.pipeline(&Vec::from_iter(lines.split(','))).len();
        thread::sleep(Duration::from_millis(20));
    })
}
