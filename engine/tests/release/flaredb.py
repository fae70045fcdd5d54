"""Record FlareDB's fixtures."""

import contextlib
import json
import re
import shlex
import socket
import sys
import time
from functools import partial
from pathlib import Path

from harness import (
    EARLY_RELEASES,
    FIRST_RELEASE,
    NODES,
    RELEASES_BEFORE_VERSION_14,
    RELEASES_BEFORE_VERSION_15,
    RELEASES_BEFORE_VERSION_16,
    http,
    run,
    wait_for,
    write_lines,
)

YEAR_2100_MS = 4_102_444_800_000
CENTURY_SECONDS = 100 * 365 * 86_400

# Run once before the snapshots and once after them. `@` is a key prefix with a hash tag.
FLAREDB_WRITES = f"""
SET @string value
SET @empty ''
SET @long {"0123456789" * 30}
SET @deleted value
DEL @deleted
SET @taken value
GETDEL @taken
SET @compared value
DELIFEQ @compared value
INCRBY @integer -42
INCRBYFLOAT @float 1.5
MSET @appended a @patched abcdef @source moved
APPEND @appended b
SETRANGE @patched 8 xy
RENAME @source @renamed
COPY @renamed @copied
SET @ttl value PXAT {YEAR_2100_MS + 1}
SET @relative-ttl value EX {CENTURY_SECONDS}
SET @expired value EX 86400
SET @persisted value EX 86400
PERSIST @persisted
GETEX @copied PXAT {YEAR_2100_MS + 2}
HSET @hash plain 1 deleted 2 ttl 3 expired 4
HDEL @hash deleted
HINCRBY @hash integer 7
HINCRBYFLOAT @hash float 0.25
HPEXPIREAT @hash {YEAR_2100_MS + 3} FIELDS 1 ttl
HEXPIRE @hash 86400 FIELDS 1 expired
HSETEX @hash PXAT {YEAR_2100_MS + 4} FIELDS 1 set-with-ttl 5
PEXPIREAT @hash {YEAR_2100_MS + 5}
HSET @large-hash {" ".join(f"f{n} {n}" for n in range(150))}
MULTI; INCR @transaction; INCR @transaction; EXEC
"""


# Command versions 3 and 5, written in the same way. Each large collection takes several pages.
FLAREDB_LATER_WRITES = f"""
RPUSH @list a b c
LMOVE @list @moved LEFT RIGHT
RPUSH @large-list {" ".join(f"{n:040}" for n in range(300))}
LREM @large-list 0 {7:040}
SADD @integers 3 1 2
SADD @set a b c d
SPOP @set
SADD @large-set {" ".join(f"{n:x>40}" for n in range(300))}
ZADD @sorted-set 1.5 a -inf b 2 c
ZADD @large-sorted-set {" ".join(f"{n % 7} {n:x>40}" for n in range(300))}
ZPOPMIN @large-sorted-set
XADD @stream 1-1 field value
XADD @stream * a 1 b 2
XADD @empty-stream MAXLEN 0 5-5 field value
PEXPIREAT @list {YEAR_2100_MS + 6}
EVAL "redis.call('SET', KEYS[1], 1) redis.call('SADD', KEYS[2], 2)" 2 @script @script-set
EVAL "redis.call('SET', KEYS[1], 1) redis.call('RPUSH', KEYS[2], 2)" 2 {{a}}@script {{b}}@script
MSET {{a}}@across 1 {{b}}@across 2 {{c}}@across 3
RPOPLPUSH @list {{a}}@across-list
"""

# Command versions 6 to 13, on the standalone port. The hash tag `c` is in another group than `@`.
# Binary strings are in database 2, because content.jsonl has database 0 as text.
STANDALONE_WRITES = f"""
HSET @ordered z 1 deleted 2 m 3; HDEL @ordered deleted; HINCRBY @ordered a 4
COPY @ordered {{c}}@ordered
SUNIONSTORE {{c}}@union @integers @set
EVAL "redis.call('SET', KEYS[1], redis.call('LLEN', KEYS[2]))" 2 {{c}}@length @large-list
MULTI; INCR @checked; GET @long; GET {{c}}@length; EXEC
MULTI; INCR @metered; LRANGE @list 0 -1; EXEC
MULTI; INCR {{c}}@metered; HGETALL @ordered; EXEC
MULTI; INCR {{c}}@metered; SINTERSTORE @bulk @integers @integers; EXEC
MULTI; HSET {{c}}@ordered b 5; HGETALL @ordered; EXEC
{"; ".join(f"XADD @jobs {n}-1 job {n}" for n in range(1, 8))}
XGROUP CREATE @jobs workers 0; XGROUP CREATECONSUMER @jobs workers idle
XGROUP CREATE @jobs destroyed $; XGROUP DESTROY @jobs destroyed
XGROUP CREATE {{c}}@jobs workers $ MKSTREAM; XADD {{c}}@jobs 1-1 job 1
XREADGROUP GROUP workers first COUNT 5 STREAMS @jobs {{c}}@jobs > >
XACK @jobs workers 1-1; XACKDEL @jobs workers IDS 1 2-1; XDELEX @jobs IDS 1 7-1
XCLAIM @jobs workers second 0 4-1; XAUTOCLAIM @jobs workers third 0 0 COUNT 1
GEOADD @places 139.69 35.69 tokyo 135.5 34.69 osaka
GEOSEARCHSTORE @near @places FROMMEMBER tokyo BYRADIUS 100 km
SORT @integers DESC STORE @sorted
MSETEX 2 @first 1 {{c}}@second 2 PXAT {YEAR_2100_MS + 7}
SELECT 1; SET @string other PXAT {YEAR_2100_MS + 8}; RPUSH @list x y; MOVE @list 15
COPY @ordered @ordered DB 1
SELECT 2; SETBIT @bits 0 1; BITFIELD @bits SET u8 8 200; BITOP NOT {{c}}@bits @bits
SELECT 2; PFADD @sparse a b c; PFADD @dense c d; PFDEBUG TODENSE @dense; PFMERGE @dense @sparse
SELECT 2; PFCOUNT @sparse; PFCOUNT @dense
SELECT 3; SET @flushed 1; FLUSHDB; SET @kept 1
"""

# Words that stand for values which shlex would take minutes to split. A write of over 2 MiB is
# staged in parts.
LONG_VALUES = {"STAGED_VALUE": "0123456789" * 210_000}
# Above 32 MiB, a value's snapshot chunk is divided into fragments.
FRAGMENTED_BYTES = 33 << 20

# Command version 14, on the standalone port. The writes above also use it, for transactions across
# groups, COPY and bit commands. A watched key stays registered after its connection has closed.
VERSION_14_WRITES = f"""
SELECT 4; SET @staged STAGED_VALUE
SELECT 4; WATCH @watched {{c}}@watched; MULTI; INCR @watched; INCR {{c}}@watched; EXEC
SELECT 4; SET {{c}}@equal 1; WATCH {{c}}@equal; COPY @watched {{c}}@equal REPLACE
SELECT 4; WATCH {" ".join(f"registered-{n}" for n in range(16))}
"""
VERSION_14_READS = {
    4: [
        "DBSIZE",
        "STRLEN @staged",
        "BITCOUNT @staged",
        "GETRANGE @staged -15 -1",
        "MGET @watched {c}@watched {c}@equal",
    ],
}

# Command version 15. The long string has a summed fingerprint, and the script may keep its locks.
VERSION_15_WRITES = """
SELECT 5; SETRANGE @summed 70000 end
SELECT 5; WATCH @summed; MULTI; SETRANGE @summed 1020 two-chunks; EXEC; WATCH @summed
SELECT 5; EVAL "return redis.call('INCRBY', KEYS[2], redis.call('STRLEN', KEYS[1]))" 2 @summed {c}@n
"""
VERSION_15_READS = {5: ["DBSIZE", "BITCOUNT @summed", "GETRANGE @summed 1020 1029", "GET {c}@n"]}

# Command version 16: over 64 edits of one string, in one group, across groups and in a script.
EDITS = "; ".join(f"SETRANGE @edited {n} {n % 10}" for n in range(65))
VERSION_16_WRITES = f"""
SELECT 6; MULTI; {EDITS}; INCR @count; EXEC
SELECT 6; MULTI; {EDITS.replace("@edited", "@across")}; INCR {{c}}@count; EXEC
SELECT 6; EVAL "for n = 1, 65 do redis.call('SETRANGE', KEYS[1], n, n % 10) end" 1 @scripted
"""
VERSION_16_READS = {6: ["DBSIZE", "MGET @edited @across @count {c}@count", "BITCOUNT @scripted"]}

SHA1 = "EVAL_RO return(redis.sha1hex(redis.call('GET',KEYS[1]))) 1"

# The reads for replies.jsonl, by database. They cover the state that content.jsonl omits.
STANDALONE_READS = {
    0: [
        "ACL LIST",
        "HKEYS @ordered",
        "HKEYS {c}@ordered",
        "HKEYS @hash",
        "XINFO STREAM @jobs FULL",
        "XINFO STREAM {c}@jobs FULL",
        "GEOHASH @places tokyo osaka",
    ],
    1: ["DBSIZE", "GET @string", "PEXPIRETIME @string", "HGETALL @ordered"],
    2: [
        "DBSIZE",
        "PFCOUNT @sparse @dense",
        *(f"{SHA1} {key}" for key in ("@bits", "{c}@bits", "@sparse", "@dense")),
    ],
    3: ["KEYS *"],
    15: ["DBSIZE", "LRANGE @list 0 -1"],
}

# The command that reads a whole collection, by type.
READ_COLLECTION = {
    "list": "LRANGE {} 0 -1",
    "set": "SMEMBERS {}",
    "zset": "ZRANGE {} 0 -1 WITHSCORES",
    "stream": "XRANGE {} - +",
}


def read_resp(stream):
    line = stream.readline().decode().rstrip()
    kind, rest = line[0], line[1:]
    if kind == "-":
        # These errors guarantee that the command was not applied.
        retry = rest.startswith(("MOVED", "CLUSTERDOWN", "LOADING", "TRYAGAIN"))
        raise (ConnectionRefusedError if retry else RuntimeError)(rest)
    if kind == "$":
        return None if rest == "-1" else stream.read(int(rest) + 2)[:-2].decode()
    if kind == "*":
        if rest == "-1":
            return None
        return [read_resp(stream) for _ in range(int(rest))]
    return int(rest) if kind == ":" else rest


def redis(address, commands):
    """Send commands separated by semicolons on one connection and return the last reply."""
    with socket.create_connection(address.split(":")) as connection:
        stream = connection.makefile("rb")
        for words in map(shlex.split, commands.split(";")):
            args = [LONG_VALUES.get(word, word) for word in words]
            parts = "".join(f"${len(arg)}\r\n{arg}\r\n" for arg in args)
            connection.sendall(f"*{len(args)}\r\n{parts}".encode())
            reply = read_resp(stream)
        return reply


def record_flaredb(cluster, commit, out):
    is_first = commit == FIRST_RELEASE
    is_early = commit in EARLY_RELEASES
    has_version_14 = commit not in RELEASES_BEFORE_VERSION_14
    has_version_15 = commit not in RELEASES_BEFORE_VERSION_15
    has_version_16 = commit not in RELEASES_BEFORE_VERSION_16

    def start(node, env=None):
        settings = "cores = 2\npin = false\ngroups = 4\nsegment_bytes = 8388608\n"
        settings += f'http = "{cluster.http[node]}"\njoin = {json.dumps(node not in NODES)}\n'
        if not is_early:
            settings += f'standalone = "{cluster.standalone[node]}"\n'
        if has_version_14:
            settings += f"value_bytes_max = {FRAGMENTED_BYTES}\n"
        cluster.start(node, sorted({*NODES, node}), settings, env)
        wait_for(lambda: http(cluster.http[node], "/livez"))

    def start_all(env=None):
        for node in NODES:
            start(node, env)
        wait_for(lambda: all(http(cluster.http[node], "/readyz") for node in NODES))

    def call(commands):
        def on_leader():
            for node in NODES:
                with contextlib.suppress(ConnectionRefusedError):
                    return [redis(cluster.client[node], commands)]

        return wait_for(on_leader)[0]

    def admin(args):
        run(cluster.program, "admin", "--at", cluster.client[1], *args.split())

    def snapshot(count):
        """Request snapshots until every replica has `count` of them."""

        def taken(node, group, index):
            redis(cluster.client[node], f"FLARE.ADMIN SNAPSHOT {group} {index}")
            files = cluster.directory.glob(f"node-{node}/*/snapshots/{int(group):016x}-*.snap")
            return len(list(files)) >= count

        for node in NODES:
            groups = redis(cluster.client[node], "FLARE.ADMIN GROUPS")
            for group, last in re.findall(r"group=(\d+) .*? last=(\d+)", groups):
                wait_for(partial(taken, node, group, last))

    def write_to_all_groups(phase):
        for n in range(16):
            call(f"APPEND spread-{n} {phase},")

    def write(phase, session):
        writes = FLAREDB_WRITES + ("" if is_first else FLAREDB_LATER_WRITES)
        for line in filter(None, writes.splitlines()):
            call(line.replace("@", f"{{{phase}}}"))
        if not is_early:
            writes = STANDALONE_WRITES + (VERSION_14_WRITES if has_version_14 else "")
            writes += VERSION_15_WRITES if has_version_15 else ""
            writes += VERSION_16_WRITES if has_version_16 else ""
            for line in filter(None, writes.splitlines()):
                redis(cluster.standalone[1], line.replace("@", f"{{{phase}}}"))
            rules = f"%R~{{{phase}}}* &news +@read -keys +client|id (~other +set)"
            call(f"ACL SETUSER {phase} on >{phase}-password {rules}")
            call(f"ACL SETUSER deleted-{phase} on nopass")
        write_to_all_groups(phase)
        # An idle session is kept as long as the timestamp in its ID is in the future.
        session += YEAR_2100_MS << 22
        call(f"FLARE.ONCE {session} 1 1 INCRBY once-{phase} 5")

    def leave_work_open():
        """Stop group 2 in the middle of a transaction and a handoff. Node 1 snapshots both."""

        def info(node, field):
            return int(re.search(rf"{field}:(\d+)", redis(cluster.client[node], "INFO"))[1])

        admin("group transfer 4 1")
        cluster.kill(3)
        # Group 4 has the first key and coordinates. Group 2 has the second.
        connection = socket.create_connection(cluster.client[1].split(":"))
        connection.sendall(b"MSET {a}open 1 {c}open 1\r\n")
        wait_for(lambda: info(1, "transactions_open") and info(1, "locked_keys"))
        call(f"FLARE.ADMIN HANDOFF 4 {12288 if is_early else 12000} 14000 2")

        def files() -> set[Path]:
            return set(cluster.directory.glob(f"node-1/*/snapshots/{4:016x}-*.snap"))

        before = files()
        last = re.search(r" last=(\d+)", call("FLARE.ADMIN STATUS 4"))[1]
        redis(cluster.client[1], f"FLARE.ADMIN SNAPSHOT 4 {last}")
        wait_for(lambda: files() - before)
        assert info(1, "transactions_open") and info(2, "locked_keys")
        print("open handoff:", call("FLARE.ADMIN OWNERSHIP 4"), file=sys.stderr)

    # Entries carry timestamps. With a date in the past, the short TTLs have always expired and no
    # test host sees its clock go backwards.
    past = {"LD_PRELOAD": run("faketime", "now", "printenv", "LD_PRELOAD").strip()}
    past |= {"FAKETIME": f"-{int(time.time()) - 1_700_000_000}", "DONT_FAKE_MONOTONIC": "1"}
    start_all(past)
    write("snapshot", 1)
    call("MSET {x}deleted-in-tail 1 {x}replaced-in-tail old")
    if has_version_14:
        # Only group 1's snapshots have this key. Its zeros become holes in the archive.
        call(f"SETBIT {{b}}fragmented {8 * FRAGMENTED_BYTES - 1} 1")
    if not is_first:
        admin("autopilot on --grace 7m")
        admin("autopilot off")
        admin("group split 3")
    if not is_early:
        # Each move leaves a partition, so that the later handoffs from group 4 combine two.
        for slots in ("11000-11499", "11500-11999", "12000-12287"):
            admin(f"slots move {slots} 4")
    # `admin node add` would store the addresses of all nodes, and stored addresses override the
    # configuration file. Only node 4 gets a record, and it is removed before the end.
    start(4, past)
    for address in cluster.client.values():
        redis(address, f"FLARE.ADMIN NODE 4 1 {cluster.peer[4]} {cluster.client[4]}")
    admin("group add-replica 2 4")
    admin("group remove-replica 1 3")
    # The WAL is truncated up to the older of two snapshots.
    snapshot(1)
    write_to_all_groups("between")
    snapshot(2)
    write("tail", 2)
    call("DEL {x}deleted-in-tail")
    if has_version_14:
        assert call("DEL {b}fragmented") == 1
    if not is_first:
        admin("slots move 2000-4095 5")
    if not is_early:
        admin("slots move 11000-11999 3")
        call("ACL DELUSER deleted-snapshot deleted-tail")
    call("SET {x}replaced-in-tail new")
    admin("group remove-replica 2 4")
    admin("node remove 4")
    cluster.kill(4)
    admin("group remove-replica 2 1")
    if not is_first:
        leave_work_open()

    cluster.capture()
    start_all()
    if not is_first:
        # Either outcome of the open transaction is correct, so the content omits its keys.
        call("DEL {c}open {a}open")
    run(cluster.program, "backup", "--at", cluster.client[1], cluster.fixture / "backup.rdb")
    cluster.archive(out / "data.tar.gz")

    def describe(key):
        kind = call(f"TYPE {key}")
        if kind == "string":
            value = call(f"GET {key}")
        elif kind in READ_COLLECTION:
            value = call(READ_COLLECTION[kind].format(key))
            value = [kind, sorted(value) if kind == "set" else value]
        else:
            value = {
                field: [call(f"HGET {key} {field}"), *call(f"HPEXPIRETIME {key} FIELDS 1 {field}")]
                for field in sorted(call(f"HKEYS {key}"))
            }
        return json.dumps([key, call(f"PEXPIRETIME {key}"), value])

    def exchange(database: int, query: str) -> str:
        reply = redis(cluster.standalone[1], f"SELECT {database}; {shlex.join(query.split())}")
        return json.dumps([database, query, reply])

    if not is_early:
        by_database = STANDALONE_READS | (VERSION_14_READS if has_version_14 else {})
        by_database |= VERSION_15_READS if has_version_15 else {}
        by_database |= VERSION_16_READS if has_version_16 else {}
        reads = {
            (database, query.replace("@", tag))
            for database, queries in by_database.items()
            for query in queries
            for tag in ("{snapshot}", "{tail}")
        }
        write_lines(out / "replies.jsonl", (exchange(*read) for read in sorted(reads)))
    keys = {key for node in NODES for key in redis(cluster.client[node], "KEYS *")}
    write_lines(out / "content.jsonl", map(describe, sorted(keys)))
