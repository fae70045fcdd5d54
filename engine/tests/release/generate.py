#!/usr/bin/env python3
"""Record the data formats and interfaces of a release for the `compat` tests.

Usage: generate.py COMMIT BIN_DIR

BIN_DIR contains flaredb, chainfire, bench and sim built from COMMIT. Output goes to
tests/compat/COMMIT/ in each of the four crates. The config.toml files there are inputs: this script
checks that they set every key of the release. Needs Python 3.11, GNU tar, fallocate and faketime.
"""

import base64
import contextlib
import json
import os
import re
import shlex
import socket
import subprocess
import sys
import tempfile
import time
import tomllib
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
FIRST_RELEASE = "3f9d942"
NODES = (1, 2, 3)
YEAR_2100_MS = 4_102_444_800_000
CENTURY_SECONDS = 100 * 365 * 86_400


def run(*args, **options):
    done = subprocess.run(args, check=True, stdout=subprocess.PIPE, text=True, **options)
    return done.stdout


def wait_for(condition):
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := condition():
                return result
        time.sleep(0.05)
    raise TimeoutError("condition not met within 60 s")


def write_lines(path, lines):
    path.write_text("".join(f"{line}\n" for line in lines))


def http(address, path, body=None):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}{path}", body, timeout=30) as reply:
        return reply.read().decode()


class Cluster(contextlib.AbstractContextManager):
    """Up to four nodes on free loopback ports, with data in a temporary directory."""

    def __init__(self, program):
        self.program, self.processes = program, {}
        self.temporary = tempfile.TemporaryDirectory(dir="/var/tmp")
        self.directory = Path(self.temporary.name)
        self.fixture = self.directory / "fixture"
        sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(12)]
        free = ["%s:%d" % each.getsockname() for each in sockets]
        for each in sockets:
            each.close()
        self.peer, self.client, self.http = (dict(enumerate(free[n::3], 1)) for n in range(3))

    def __exit__(self, *_):
        self.kill(*self.processes)
        self.temporary.cleanup()

    def start(self, node, members, settings="", env=None):
        text = f'node = {node}\ncluster = "release"\ndata = "node-{node}"\nlog = "error"\n'
        text += settings
        for n in members:
            text += f'[[nodes]]\nid = {n}\npeer = "{self.peer[n]}"\nclient = "{self.client[n]}"\n'
        (self.directory / f"{node}.toml").write_text(text)
        args = [self.program, "start", "--config", f"{node}.toml"]
        self.processes[node] = subprocess.Popen(
            args, cwd=self.directory, env=env, stdout=subprocess.DEVNULL
        )

    def kill(self, *nodes):
        for node in nodes:
            self.processes[node].kill()
        for node in nodes:
            self.processes.pop(node).wait()

    def capture(self):
        """Kill the nodes and copy their directories, before a backup snapshots the WAL tail."""
        self.kill(*self.processes)
        self.fixture.mkdir()
        run("cp", "-a", *(f"node-{node}" for node in NODES), self.fixture, cwd=self.directory)

    def archive(self, path):
        """Pack the fixture directory. Preallocated WAL space becomes holes."""
        for file in self.fixture.rglob("*"):
            if file.is_file() and file.stat().st_size > 4096:
                run("fallocate", "--dig-holes", file)
        options = "--sparse --sort=name --owner=0 --group=0 --numeric-owner --mtime=@86400".split()
        run("tar", *options, "-czf", path, *sorted(os.listdir(self.fixture)), cwd=self.fixture)


# Interfaces.

# Tried in order until the program accepts one. Earlier values are accepted by fewer types.
SAMPLE_VALUES = ["text", "127.0.0.1:1,127.0.0.1:2", "127.0.0.1:1", "0..2", "2s", "1,2", "0.5", "2"]
SAMPLE_VALUES += ["true", "6", "65536"]
HIDDEN_SUBCOMMANDS = {"bench": ["node", "wal-open", "core-bare"]}


def command_lines(program, path=()):
    """Yield a command line for every subcommand, flag, positional argument and named value."""

    def accepted(args):
        return subprocess.run([program, *args, "--help"], capture_output=True).returncode == 0

    def examples(before, prefix, description):
        named = re.search(r"\[possible values: (.*?)]", description)
        values = named[1].split(", ") if named else SAMPLE_VALUES
        if (program.name, path) == ("flaredb", ("start",)):
            values = FLAREDB_VALUES.get(prefix.strip("-=").replace("-", "_"), values)
        elif named:
            values.append(",".join(values[:2]))
        lines = [args for value in values if accepted(args := [*before, prefix + value])]
        assert lines, f"no sample value fits {before} {prefix}"
        return lines if named else lines[:1]

    text = run(program, *path, "-h", env={**os.environ, "COLUMNS": "1000"})
    sections = dict(re.findall(r"^(\w+):\n((?: .*\n)+)", text, re.M))

    def entries(section):
        parts = re.split(r"^ {2,6}(?=\S)", sections.get(section, ""), flags=re.M)
        return [" ".join(part.split()) for part in parts[1:]]

    lines = [list(path)]
    for entry in entries("Arguments"):
        for _ in range(2 if entry.split()[0].endswith("...") else 1):
            lines = examples(lines[0], "", entry)
    yield from filter(None, lines)
    for entry in entries("Options"):
        short, long, value = re.match(r"(?:(-\w), )?(--[\w-]+)( <)?", entry).groups()
        if long != "--help" or not path:
            for flag in filter(None, (short, long)):
                yield from examples(path, f"{flag}=", entry) if value else [[*path, flag]]
    hidden = [] if path else HIDDEN_SUBCOMMANDS.get(program.name, [])
    for name in [entry.split()[0] for entry in entries("Commands")] + hidden:
        if name != "help":
            yield from command_lines(program, (*path, name))


def check_config_is_complete(program, path):
    """Compare each table with the keys that the program lists when it rejects an unknown key."""

    def tables(file):
        config = tomllib.loads(file.read_text())
        named = {f"[{key}]": config[key] for key in ("tls", "client_tls", "limits") if key in config}
        return {"": config, "[[nodes]]": config["nodes"][0]} | named

    # A file cannot set both a key and its alias, so the first release's file has the aliases.
    own, first = tables(path), tables(path.parents[1] / FIRST_RELEASE / path.name)
    for header, table in own.items():
        with tempfile.NamedTemporaryFile("w") as file:
            print(f"{header}\nx = 1", file=file, flush=True)
            args = [program, "start", "--config", file.name]
            done = subprocess.run(args, capture_output=True, text=True)
        missing = set(re.findall(r"`(\w+)`", done.stderr.split("expected")[1]))
        missing -= {*table, *first[header]}
        assert not missing, f"{path} {header} lacks {missing}"
    return own[""]


def metric_lines(page):
    for name, kind in sorted(re.findall(r"^# TYPE (\S+) (\S+)", page, re.M)):
        samples = "".join(re.findall(rf"^{name}(?:_bucket)?{{.*}}", page, re.M))
        yield " ".join([name, kind, *sorted(set(re.findall(r'(\w+)="', samples)))])


def json_paths(value, path=""):
    if isinstance(value, list):
        for item in value:
            yield from json_paths(item, path)
    elif isinstance(value, dict):
        for key, item in value.items():
            if not key.isdigit():
                yield f"{path}.{key}"
                yield from json_paths(item, f"{path}.{key}")


def source_matches(commit, directory, pattern):
    """The servers do not list their routes, so those are read from the released source."""
    return run("git", "grep", "-hoP", pattern, commit, "--", directory, cwd=ROOT).split()


# FlareDB.

# Settings whose values are checked by the configuration loader, not by the argument parser.
FLAREDB_VALUES = {
    "cores": ["auto", "2"],
    "log_sync": ["auto", "dsync", "flush", "blocking"],
    "on_log_damage": ["fail", "isolate"],
    "on_wal_corruption": ["fail", "isolate", "repair"],
    "client_endpoint": ["node", "core"],
    "nodes": ["1=127.0.0.1:1/127.0.0.1:2,2=127.0.0.2:1/127.0.0.2:2"],
}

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
        for args in map(shlex.split, commands.split(";")):
            parts = "".join(f"${len(arg)}\r\n{arg}\r\n" for arg in args)
            connection.sendall(f"*{len(args)}\r\n{parts}".encode())
            reply = read_resp(stream)
        return reply


def record_flaredb(cluster, commit, out):
    is_first = commit == FIRST_RELEASE

    def start(node, env=None):
        settings = "cores = 2\npin = false\ngroups = 4\nsegment_bytes = 8388608\n"
        settings += f'http = "{cluster.http[node]}"\njoin = {json.dumps(node not in NODES)}\n'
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
                wait_for(lambda: taken(node, group, last))

    def write_to_all_groups(phase):
        for n in range(16):
            call(f"APPEND spread-{n} {phase},")

    def write(phase, session):
        writes = FLAREDB_WRITES + ("" if is_first else FLAREDB_LATER_WRITES)
        for line in filter(None, writes.splitlines()):
            call(line.replace("@", f"{{{phase}}}"))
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
        call("FLARE.ADMIN HANDOFF 4 12288 14000 2")
        files = lambda: set(cluster.directory.glob(f"node-1/*/snapshots/{4:016x}-*.snap"))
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
    if not is_first:
        admin("autopilot on --grace 7m")
        admin("autopilot off")
        admin("group split 3")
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
    if not is_first:
        admin("slots move 2000-4095 5")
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

    keys = {key for node in NODES for key in redis(cluster.client[node], "KEYS *")}
    write_lines(out / "content.jsonl", map(describe, sorted(keys)))
    write_lines(out / "commands.txt", sorted(command[0] for command in call("COMMAND")))
    if not is_first:
        names = (out / "commands.txt").read_text().split()
        queries = [f"COMMAND {part} {name}" for name in names for part in ("INFO", "DOCS")]
        write_lines(out / "command-replies.jsonl", (json.dumps([q, call(q)]) for q in queries))
    write_lines(out / "metrics.txt", metric_lines(http(cluster.http[1], "/metrics")))
    state = json.loads(http(cluster.http[1], "/v1/state"))
    write_lines(out / "state.txt", sorted(set(json_paths(state))))
    routes = source_matches(commit, "engine/flaredb/src", r'\.route\("\K[^"]+')
    write_lines(out / "routes.txt", (f"GET {route}" for route in routes))

    settings = []
    for key, value in check_config_is_complete(cluster.program, out / "config.toml").items():
        if not isinstance(value, dict):
            for text in FLAREDB_VALUES.get(key, [json.dumps(value).strip('"')]):
                settings.append(f"FLAREDB_{key.upper()}={text}")
                if key != "password":
                    flag = "--" + key.replace("_", "-")
                    settings.append(flag if key == "join" else f"{flag}={text}")
    write_lines(out / "settings.txt", sorted(settings))


# ChainFire.


def record_chainfire(cluster, commit, out):
    def post(path, body, node=1):
        text = json.dumps(body, default=lambda data: base64.b64encode(data).decode())
        reply = http(cluster.client[node], f"/v3/{path}", text.encode())
        return [json.loads(line) for line in reply.splitlines()]

    def call(path, node=1, **body):
        return post(path, body, node)[0]

    def snapshot(node):
        chunks = post("maintenance/snapshot", {}, node)
        return b"".join(base64.b64decode(chunk["result"]["blob"]) for chunk in chunks)

    def write(phase, lease):
        """Return the revision of the first write."""
        first = call("kv/put", key=b"history", value=phase + b"-1")["header"]["revision"]
        call("kv/put", key=b"history", value=phase + b"-2")
        call("kv/put", key=phase + b"/binary\0\xff", value=b"\0\xff\r\n")
        for offset, name in enumerate([b"/leased", b"/revoked", b"/expired"]):
            call("lease/grant", ID=lease + offset, TTL=3 if name == b"/expired" else 86_400)
            call("kv/put", key=phase + name, value=b"value", lease=lease + offset)
        call("lease/keepalive", ID=lease)
        call("lease/revoke", ID=lease + 1)
        wait_for(lambda: "kvs" not in call("kv/range", key=phase + b"/expired"))
        puts = [{"request_put": {"key": phase + b"/txn/%d" % n}} for n in range(3)]
        call("kv/txn", compare=[{"key": b"absent", "target": "VERSION"}], success=puts)
        call("kv/deleterange", key=phase + b"/txn/1", range_end=phase + b"/txn/3")
        return int(first)

    def start_all(nodes):
        for node in nodes:
            cluster.start(node, nodes)
        wait_for(lambda: all(call("kv/range", node, key=b"x") for node in nodes))

    start_all((*NODES, 4))
    wait_for(lambda: all("name" in member for member in call("cluster/member/list")["members"]))
    call("cluster/member/remove", ID=4)
    cluster.kill(4)
    wait_for(lambda: call("kv/range", key=b"x"))
    # Nodes dial stored peer addresses as well as configured ones. Nothing can listen on port 0.
    for node in NODES:
        call("cluster/member/update", ID=node, peerURLs=[f"http://127.0.0.{node}:0"])
    first = write(b"snapshot", 10)
    call("kv/compaction", revision=first)
    # The WAL is truncated up to the older of two snapshots.
    for node in NODES * 2:
        call("lease/keepalive", node, ID=10)
        snapshot(node)
    write(b"tail", 20)
    call("kv/compaction", revision=first + 1)
    call("cluster/member/add", peerURLs=["http://127.0.0.5:0"], isLearner=True)
    last = max(int(call("kv/range", node, key=b"x")["header"]["revision"]) for node in NODES)

    def exchange(path, **body):
        try:
            (reply,) = post(path, body)
        except urllib.error.HTTPError as error:
            reply = json.load(error)
        # These depend on the node and on the time.
        for key in ("header", "TTL"):
            reply.pop(key, None)
        return json.dumps([f"/v3/{path}", body, reply])

    # From the last compacted revision to the first future one; both ends are errors.
    revisions = range(first, last + 2)
    lines = [exchange("kv/range", key="AA==", range_end="AA==", revision=n) for n in revisions]
    lines += [exchange("lease/timetolive", ID=lease, keys=True) for lease in (10, 20)]
    write_lines(out / "content.jsonl", [*lines, exchange("lease/leases")])
    write_lines(out / "metrics.txt", metric_lines(http(cluster.client[1], "/metrics")))
    cluster.capture()
    start_all(NODES)
    (cluster.fixture / "backup.db").write_bytes(snapshot(1))
    cluster.archive(out / "data.tar.gz")

    def matches(pattern):
        return sorted(set(source_matches(commit, "engine/chainfire/src", pattern)))

    routes = [f"GET {path}" for path in matches(r'^ +"\K/\w+(?=" =>)')]
    for path in matches(r'^    (call|stream)\("\K[^"]+'):
        routes += [f"POST /v3/{path}", f"POST /v3beta/{path}"]
    routes += [f"GRPC {path}" for path in matches(r'"\K/(etcdserverpb|grpc)\.[\w.]+/\w+')]
    write_lines(out / "routes.txt", routes)
    check_config_is_complete(cluster.program, out / "config.toml")


def main(commit, binaries):
    servers = {"flaredb": record_flaredb, "chainfire": record_chainfire}
    for crate in map(ROOT.joinpath, ("engine/flaredb", "engine/chainfire", "engine/sim", "bench")):
        program, out = Path(binaries).resolve() / crate.name, crate / "tests/compat" / commit
        out.mkdir(exist_ok=True)
        if crate.name in servers:
            with Cluster(program) as cluster:
                servers[crate.name](cluster, commit, out)
        write_lines(out / "cli.txt", map(" ".join, command_lines(program)))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
