"""Record the fixtures of the released on-disk example, `engine/tests/compat/range_store`."""

import contextlib
import re
import socket
import subprocess
from pathlib import Path
from typing import TextIO

from harness import NODES, Cluster, wait_for, write_lines

# A group takes a checkpoint after 8 MiB of log. Zeros become holes in the archive.
PADDING = "\0" * (256 << 10)


def call(stream: TextIO, request: str) -> str:
    print(request, file=stream, flush=True)
    reply = stream.readline().strip()
    assert reply.startswith(("ok", "value ")), reply
    return reply.removeprefix("value ")


def record_range_store(cluster: Cluster, out: Path) -> None:
    # Closing a connection would close its session.
    connections = contextlib.ExitStack()
    keys: list[str] = []
    entries: list[str] = []

    def start(node: int) -> None:
        peers = [cluster.peer[n] for n in NODES]
        args = [cluster.program, str(node), f"node-{node}", cluster.client[node], *peers]
        with (cluster.directory / f"{node}.log").open("w") as log:
            cluster.processes[node] = subprocess.Popen(
                args, cwd=cluster.directory, env={"RUST_LOG": "info"}, stdout=log
            )

    def connect() -> TextIO:
        with wait_for(lambda: socket.create_connection(cluster.client[1].split(":"), 60)) as peer:
            return connections.enter_context(peer.makefile("rw"))

    def find_increment(key: str) -> bytes | None:
        """Read a session's `add KEY 5` from the WAL, because its nonce is random."""
        pattern = b"\xfe\x01\x02.{24}" + re.escape(bytes([1, 10, len(key)]) + key.encode())
        for file in cluster.directory.glob("node-1/*/wal/*"):
            if found := re.search(pattern, file.read_bytes(), re.DOTALL):
                return found[0]
        return None

    def write(phase: str, split: str) -> None:
        stream, counter = connect(), f"count-{phase}"
        for key in (f"{letter}-{phase}" for letter in "ahz"):
            call(stream, f"put {key} {key.upper()}")
            keys.append(key)
        call(stream, f"put both {phase}")
        call(stream, f"split {split}")
        call(stream, f"add {counter} 5")
        keys.append(counter)
        entries.append(wait_for(lambda: find_increment(counter)).hex())

    def checkpoint() -> bytes:
        return b"".join(map(Path.read_bytes, cluster.directory.glob("node-1/state/*1/CHECKPOINT")))

    with connections:
        for node in NODES:
            start(node)
        write("snapshot", "m")
        stream = connect()
        call(stream, "get z-snapshot")
        cluster.kill(3)
        # The log is truncated up to the older of two checkpoints, so node 3 needs a snapshot.
        for _ in range(2):
            before = checkpoint()
            assert before
            while checkpoint() == before:
                call(stream, f"put both {PADDING}")
        call(stream, "put both between")
        start(3)
        wait_for(lambda: "snapshot installed" in (cluster.directory / "3.log").read_text())
        write("tail", "f")
        content = [f"{key} {call(stream, f'get {key}')}" for key in sorted([*keys, "both"])]
        call(stream, "check")
        # Without the snapshot file, only node 3's database has the restored state.
        wait_for(lambda: not any(cluster.directory.glob("node-3/*/snapshots/*")))
        cluster.capture()
    cluster.archive(out / "data.tar.gz")
    write_lines(out / "content.txt", content)
    write_lines(out / "session-entries.txt", entries)
